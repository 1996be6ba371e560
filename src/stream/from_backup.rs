//! The configuration of a stream while it is being restored from a backup.
//!
//! Its assignment has the final configuration, with a mark in the metadata. Its replicas run with
//! one under which only the restore adds messages, and they stay as they are.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::Stream;
use crate::ids::{PeerId, Sequence};
use crate::internal::sorted::sort_by_key;
use crate::time::Time;
use crate::wire::{GoTime, StreamConfig, StreamInfoState};

/// The metadata key of the mark, whose value identifies the restore. Clients cannot set it.
pub(crate) const RESTORE_MARK: &str = "_jetwake.restore";
/// The metadata key under which a restore may state when its stream, or a consumer, was created.
/// Sources identify their origins by that time.
pub const RESTORE_CREATED: &str = "_jetwake.restore.created";
/// The metadata key under which a restore may state the stream's positions in its sources, as one
/// `Nats-Stream-Source` a line. They replace those that its messages name.
pub const RESTORE_POSITIONS: &str = "_jetwake.restore.positions";
/// The metadata key under which a restore may state when the stream's schedules fire next.
pub(crate) const RESTORE_SCHEDULES: &str = "_jetwake.restore.schedules";
/// The metadata key under which a restore may list peer IDs, separated by spaces. The stream goes to
/// these servers if they suit it. During an import it goes there anyway, and the first one leads.
pub const RESTORE_PEERS: &str = "_jetwake.restore.peers";
/// The metadata key of the last sequence that an interest stream keeps while no consumer's filter
/// matches it. An import sets it for the consumers that nats-server had only in memory.
pub const UNCLAIMED_THROUGH: &str = "_jetwake.unclaimed_through";
/// The metadata key that lists the streams from whose backups this one descends, the latest last. A line
/// has such a stream's identity and the last sequence of the backup. Clients cannot set it.
pub(crate) const ANCESTORS: &str = "_jetwake.ancestors";
/// Maximum lines of that list.
const MAX_ANCESTORS: usize = 16;
/// The metadata key of a stream whose backup stated no positions. It has the time of the backup's last
/// sequence in nanoseconds, and then the names of the origins, separated by spaces. Clients cannot set it.
pub(crate) const COPIED_UNTIL: &str = "_jetwake.copied_until";

/// Adds the state that the stream's messages may no longer show to the configuration of its backup. Returns the
/// further lines of its schedules, which the archive carries.
pub(crate) fn add_state_for_backup(
    stream: &Stream,
    now: Time,
    config: &mut StreamConfig,
) -> Vec<String> {
    let mut schedules =
        stream.contents.schedules.for_backup(stream.index(), now.as_timestamp()).into_iter();
    // An empty list says that the sources have copied nothing.
    let none = || (!stream.config().sources.is_empty()).then(String::new);
    let positions = stream.origins.for_backup().or_else(none);
    for (key, value) in [(RESTORE_POSITIONS, positions), (RESTORE_SCHEDULES, schedules.next())] {
        config.metadata.extend(value.map(|value| (key.into(), value)));
    }
    schedules.collect()
}

impl StreamConfig {
    /// The value of [`UNCLAIMED_THROUGH`].
    pub(crate) fn unclaimed_through(&self) -> Option<Sequence> {
        self.metadata.get(UNCLAIMED_THROUGH)?.parse().ok().map(Sequence::new)
    }

    /// Sets [`COPIED_UNTIL`] for the restore of a backup that may have lost a position with its removed messages.
    pub(crate) fn note_copied_until(&mut self, state: &StreamInfoState) {
        let is_in_doubt = !self.sources.is_empty()
            && !self.metadata.contains_key(RESTORE_POSITIONS)
            && state.messages < state.last_seq.saturating_sub(self.first_seq.saturating_sub(1));
        if let Some(time) = state.last_ts.unix_nanos().filter(|time| is_in_doubt && *time > 0) {
            let origins: Vec<_> = self.sources.iter().map(|it| it.name.as_str()).collect();
            self.metadata.insert(COPIED_UNTIL.into(), format!("{time} {}", origins.join(" ")));
        }
    }

    /// The time from which a source without a position copies an origin, if [`COPIED_UNTIL`] names that.
    pub(crate) fn resumes_at(&self, origin: &str) -> Option<GoTime> {
        let mut words = self.metadata.get(COPIED_UNTIL)?.split(' ');
        let time = words.next()?.parse::<i64>().ok()?.checked_add(1)?;
        words.any(|name| name == origin).then(|| GoTime::from_unix_nanos(time))
    }

    /// Inherits the keys that an import or a restore has left. An application declares its stream without them.
    pub(crate) fn inherit_metadata(&mut self, before: &Self) {
        for key in [UNCLAIMED_THROUGH, ANCESTORS, COPIED_UNTIL] {
            if let Some(value) = before.metadata.get(key) {
                self.metadata.entry(key.into()).or_insert_with(|| value.clone());
            }
        }
    }

    /// Removes [`RESTORE_PEERS`], and returns those that are among the `members`.
    pub(crate) fn take_former_peers(&mut self, members: &[PeerId]) -> Vec<PeerId> {
        let listed = self.metadata.remove(RESTORE_PEERS).unwrap_or_default();
        let mut peers = members.to_vec();
        let position = |peer: &PeerId| listed.find(&format!("{peer}"));
        peers.retain(|peer| position(peer).is_some());
        sort_by_key(&mut peers, position);
        peers
    }

    /// The value of [`ANCESTORS`] for a backup of this stream that ends at `last`.
    pub(crate) fn ancestors_and(&self, identity: &str, last: u64) -> String {
        let own = format!("{identity} {last}");
        let earlier = self.metadata.get(ANCESTORS).into_iter().flat_map(|it| it.lines());
        let mut lines: Vec<&str> = earlier.chain([own.as_str()]).collect();
        lines.drain(..lines.len().saturating_sub(MAX_ANCESTORS));
        lines.join("\n")
    }

    /// Each ancestor's identity, with the last sequence that this stream shares with it. The latest comes first.
    pub(crate) fn ancestors(&self) -> impl Iterator<Item = (&str, Sequence)> {
        let lines = self.metadata.get(ANCESTORS).into_iter().flat_map(|it| it.lines().rev());
        lines.filter_map(|line| line.split_once(' ')).scan(u64::MAX, |shared, (identity, last)| {
            *shared = last.parse().unwrap_or(0).min(*shared);
            Some((identity, Sequence::new(*shared)))
        })
    }

    /// The id of the stream's restore, until that is complete.
    pub(crate) fn restore_id(&self) -> Option<&str> {
        self.metadata.get(RESTORE_MARK).map(String::as_str)
    }

    /// The configuration that the replicas of a stream with this assigned one run with.
    pub(crate) fn for_replicas(&self) -> Self {
        if self.restore_id().is_none() {
            return self.clone();
        }
        Self {
            sealed: true,
            subjects: Vec::new(),
            allow_direct: false,
            mirror_direct: false,
            mirror: None,
            sources: Vec::new(),
            republish: None,
            subject_transform: None,
            max_age: 0,
            allow_msg_ttl: false,
            subject_delete_marker_ttl: 0,
            ..self.clone()
        }
    }
}
