//! What a server's memory budget still has room for. The server reports it as a tag, which earlier
//! releases ignore.

use alloc::format;
use alloc::string::String;

use super::servers::Server;
use crate::ledger::{Ledger, Part};

const PREFIX: &str = "_jetwake.budget:";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Headroom {
    /// The most that all streams in memory can reserve, and what they can reserve now.
    pub(crate) max_reserved: u64,
    pub(crate) messages: u64,
    /// Whether the server takes further replicas.
    pub(crate) takes_streams: bool,
    pub(crate) takes_consumers: bool,
}

impl Headroom {
    pub(crate) fn of(ledger: &Ledger) -> Option<Self> {
        ledger.budget()?;
        let held = ledger.held();
        let of_floor = ledger.floor().saturating_sub(held[Part::Messages] + held[Part::Reserved]);
        let max_reserved = ledger.max_data().saturating_sub(held[Part::Process]);
        Some(Self {
            max_reserved: max_reserved.max(ledger.floor()),
            // A small change is not worth a report.
            messages: ledger.room_for_data().max(of_floor) / ledger.step() * ledger.step(),
            takes_streams: !ledger.is_over(Part::Streams),
            takes_consumers: !ledger.is_over(Part::Consumers),
        })
    }

    pub(crate) fn tag(self) -> String {
        let Self { max_reserved, messages, takes_streams, takes_consumers } = self;
        format!("{PREFIX}{max_reserved}:{messages}:{takes_streams}:{takes_consumers}")
    }

    /// That of a server with a budget.
    pub(crate) fn reported_by(server: &Server) -> Option<Self> {
        let tag = server.tags.iter().rev().find_map(|tag| tag.strip_prefix(PREFIX))?;
        let mut fields = tag.split(':');
        Some(Self {
            max_reserved: fields.next()?.parse().ok()?,
            messages: fields.next()?.parse().ok()?,
            takes_streams: fields.next()?.parse().ok()?,
            takes_consumers: fields.next()?.parse().ok()?,
        })
    }
}
