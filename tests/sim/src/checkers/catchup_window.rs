//! A stream catchup has at most its window of unacknowledged bytes, so that one dead follower
//! cannot exhaust the node's budget.
//!
//! Between jetwake nodes, an ack subject names all bytes of its catchup so far.

use std::collections::BTreeMap;

use bytes::Bytes;
use jetwake::command::Command;
use jetwake::limits::Limits;

use super::{Rule, Scene, Seen, Sight};
use crate::network::Machine;

/// The prefix of ack subjects. A token and the number of bytes follow it.
const ACKS: &[u8] = b"$JSC.ACK.";
/// The maximum excess over the window: a message that is larger than a read, and the delete ranges
/// between the messages of one read.
const SLACK: u64 = 24 * 1024;

/// The acknowledged bytes of each catchup.
#[derive(Debug)]
pub(super) struct CatchupWindow {
    most: u64,
    acked: BTreeMap<Bytes, u64>,
}

impl CatchupWindow {
    pub(super) fn new(limits: &Limits) -> Self {
        // One read is always sent, even if it exceeds the window.
        let (share, read) = (limits.stream_catchup_bytes.get(), limits.load.get());
        let share = share.max(read);
        let most = share.saturating_add(read.min(2 * SLACK) + SLACK);
        Self { most, acked: BTreeMap::new() }
    }
}

impl Rule for CatchupWindow {
    const NAME: &str = "a catchup stays within its window";
    const SIGHTS: &[Sight] = &[Sight::Sends];

    fn see(&mut self, machine: Machine, seen: &Seen<'_>, _: &Scene<'_>) -> Result<(), String> {
        let Seen::Commanded(Command::Send { subject, reply, .. }) = seen else { return Ok(()) };
        if let Some((token, bytes)) = ack(subject.as_bytes()) {
            // The ack counts whether or not it arrives.
            let acked = self.acked.entry(token).or_default();
            *acked = bytes.max(*acked);
        }
        let Some((token, bytes)) = reply.as_ref().and_then(|reply| ack(reply.as_bytes())) else {
            return Ok(());
        };
        let waiting = bytes.saturating_sub(self.acked.get(&token).copied().unwrap_or(0));
        let most = self.most;
        if waiting > most {
            return Err(format!(
                "{machine} has {waiting} bytes of one catchup in flight, of {most}"
            ));
        }
        Ok(())
    }
}

/// The token and the number of bytes in an ack subject.
fn ack(subject: &Bytes) -> Option<(Bytes, u64)> {
    let rest = subject.strip_prefix(ACKS)?;
    let dot = rest.iter().position(|byte| *byte == b'.')?;
    let bytes = core::str::from_utf8(&rest[dot + 1..]).ok()?.parse().ok()?;
    Some((subject.slice_ref(&rest[..dot]), bytes))
}

#[cfg(test)]
mod tests {
    use super::super::stage::{Stage, message_to};
    use super::*;
    use jetwake::ids::ByteCount;

    #[test]
    fn a_catchup_that_does_not_wait_for_acks_is_found() {
        let limits = Limits {
            stream_catchup_bytes: ByteCount::new(1_000),
            load: ByteCount::new(1_000),
            ..Limits::default()
        };
        let mut stage = Stage::new();
        let mut checker = CatchupWindow::new(&limits);
        let part = message_to("$JSC.R.inbox", Some("$JSC.ACK.token.20000"));
        assert_eq!(stage.commanded(&mut checker, 0, &part), Ok(()));
        let other = message_to("$JSC.R.inbox", Some("$JSC.ACK.other.20000"));
        assert_eq!(stage.commanded(&mut checker, 0, &other), Ok(()));
        let ack = message_to("$JSC.ACK.token.20000", None);
        assert_eq!(stage.commanded(&mut checker, 1, &ack), Ok(()));
        let part = message_to("$JSC.R.inbox", Some("$JSC.ACK.token.40000"));
        assert_eq!(stage.commanded(&mut checker, 0, &part), Ok(()));
        let part = message_to("$JSC.R.inbox", Some("$JSC.ACK.token.60000"));
        let found = stage.commanded(&mut checker, 0, &part);
        assert!(found.unwrap_err().contains("n1 has 40000 bytes of one catchup in flight"));
    }
}
