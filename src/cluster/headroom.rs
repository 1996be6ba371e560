//! What a server's memory budget still has room for. The server reports it as a tag, which earlier
//! releases ignore.

use alloc::format;
use alloc::string::String;

use super::servers::Server;
use crate::ids::PeerId;
use crate::ledger::{Ledger, Part};
use crate::stream::costs::reservation;
use crate::wire::StreamAssignment;

const PREFIX: &str = "_jetwake.budget:";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Headroom {
    /// The most that the streams in memory can reserve beside the other data, those that exist included.
    /// A report that is a little old therefore still holds after a creation or a deletion.
    max_reserved: u64,
    /// Whether the server takes further replicas.
    pub(crate) takes_streams: bool,
    pub(crate) takes_consumers: bool,
}

impl Headroom {
    /// That of a server whose open streams have reserved `promised` bytes.
    pub(crate) fn of(ledger: &Ledger, promised: u64) -> Option<Self> {
        ledger.budget()?;
        let held = ledger.held();
        let of_floor = ledger.floor().saturating_sub(held[Part::Messages] + held[Part::Reserved]);
        // A small change is not worth a report.
        let room = ledger.room_for_data().max(of_floor) / ledger.step() * ledger.step();
        let max = ledger.max_data().saturating_sub(held[Part::Process]).max(ledger.floor());
        Some(Self {
            max_reserved: room.saturating_add(promised).min(max),
            takes_streams: !ledger.is_over(Part::Streams),
            takes_consumers: !ledger.is_over(Part::Consumers),
        })
    }

    /// Whether the server can reserve `needed` more bytes, beside those of its streams among these.
    pub(crate) fn can_reserve<'a>(
        self,
        needed: u64,
        peer: &PeerId,
        streams: impl Iterator<Item = &'a StreamAssignment>,
    ) -> bool {
        let hosted = streams.filter(|stream| stream.group.peers.contains(peer));
        let reserved = hosted.map(|stream| reservation(&stream.config));
        needed == 0 || reserved.fold(needed, u64::saturating_add) <= self.max_reserved
    }

    pub(crate) fn tag(self) -> String {
        let Self { max_reserved, takes_streams, takes_consumers } = self;
        format!("{PREFIX}{max_reserved}:{takes_streams}:{takes_consumers}")
    }

    /// That of a server with a budget.
    pub(crate) fn reported_by(server: &Server) -> Option<Self> {
        let tag = server.tags.iter().rev().find_map(|tag| tag.strip_prefix(PREFIX))?;
        let mut fields = tag.split(':');
        Some(Self {
            max_reserved: fields.next()?.parse().ok()?,
            takes_streams: fields.next()?.parse().ok()?,
            takes_consumers: fields.next()?.parse().ok()?,
        })
    }
}
