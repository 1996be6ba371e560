//! All replicas store the same message at each sequence, and apply the same entries at each index.

use bytes::Bytes;
use hashbrown::HashMap;
use jetwake::command::{Command, StoreChange};
use jetwake::ids::{GroupId, Index, Sequence};
use rustc_hash::FxBuildHasher;

use super::{Rule, Scene, Seen, Sight};
use crate::known::Known;
use crate::network::Machine;
use crate::trace::digest;
use crate::{plain, records};

/// The first machine that stored each message or applied each record, with a digest.
#[derive(Debug, Default)]
pub(super) struct AppliedIdentical {
    messages: HashMap<(GroupId, Sequence), (Machine, u64), FxBuildHasher>,
    entries: HashMap<(GroupId, Index), (Machine, u64), FxBuildHasher>,
    /// A cache, because the machines share the bytes of their messages.
    digests: Known<u64>,
}

impl Rule for AppliedIdentical {
    const NAME: &str = "replicas apply the same";
    const SIGHTS: &[Sight] = &[Sight::Applies];

    fn see(&mut self, machine: Machine, seen: &Seen<'_>, _: &Scene<'_>) -> Result<(), String> {
        match seen {
            Seen::Commanded(Command::Store { group, change, .. }) => {
                let messages = match change {
                    StoreChange::Mend(repair) => Some((&repair.block, &repair.places[..])),
                    _ => records::appended(change),
                };
                let Some((block, places)) = messages else { return Ok(()) };
                for place in places {
                    let Some(record) = records::at_place(block, place) else { continue };
                    self.message(machine, *group, place.sequence, &record)?;
                }
                Ok(())
            }
            Seen::Commanded(Command::Apply { group, index, entries }) => {
                let now = (machine, entries.iter().map(plain::digest).fold(0, plain::fold));
                let before = *self.entries.entry((*group, *index)).or_insert(now);
                same(before, now).map_err(|other| {
                    format!("{machine} applies other entries of {index} in {group} than {other}")
                })
            }
            _ => Ok(()),
        }
    }
}

impl AppliedIdentical {
    fn message(
        &mut self,
        machine: Machine,
        group: GroupId,
        sequence: Sequence,
        record: &Bytes,
    ) -> Result<(), String> {
        let Some(digest) = self.digests.of(record, digest_of_message).copied() else {
            return Err(format!("{machine} stores message {sequence}, which cannot be read"));
        };
        let now = (machine, digest);
        let before = *self.messages.entry((group, sequence)).or_insert(now);
        same(before, now).map_err(|other| {
            let message = records::stream_message(record);
            format!("{machine} stores {message:?} as {sequence} of {group}, unlike {other}")
        })
    }
}

fn digest_of_message(record: &Bytes) -> Option<u64> {
    let message = records::stream_message(record)?;
    let timestamp = message.timestamp.to_le_bytes();
    Some(digest(&[&timestamp, &message.subject, &message.header, &message.payload]))
}

fn same(before: (Machine, u64), now: (Machine, u64)) -> Result<(), Machine> {
    if before.1 == now.1 { Ok(()) } else { Err(before.0) }
}

#[cfg(test)]
mod tests {
    use super::super::stage::{Stage, store_message};
    use super::*;

    #[test]
    fn another_message_of_the_same_sequence_is_found() {
        let mut stage = Stage::new();
        let mut checker = AppliedIdentical::default();
        let mut see = |machine, payload: &[u8]| {
            stage.commanded(&mut checker, machine, &store_message(1, "id", payload))
        };
        assert_eq!((see(0, b"one"), see(1, b"one")), (Ok(()), Ok(())));
        assert!(see(2, b"two").unwrap_err().contains("unlike n1"));
    }
}
