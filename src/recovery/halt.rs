//! Decides how a halted replica comes back into service.

use super::facts::Findings;
use super::{Facts, Kind};
use crate::time::Duration;
use crate::wire::control::recovery::{Condition, Replica};

/// The reopenings after which inconsistent data counts as permanent.
const ATTEMPTS: u8 = 2;
/// The pause before a reopening doubles this many times, from one heartbeat interval.
const DOUBLINGS: u8 = 6;

/// The reason for a halt. Of several, the greatest counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// The replica cannot use what it has read, or an application's state machine has failed.
    #[default]
    Data,
    /// A read has failed, or a page of the index is corrupt.
    Read,
    /// A write has failed, so nobody knows what the disk holds.
    Write,
}

/// What has been tried since the replica last ran for a long time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Attempts {
    pub(crate) reopenings: u8,
    pub(crate) has_rebuilt: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Revival {
    Wait,
    /// Start again from the disk, as after a restart of the server.
    Reopen,
    /// Set the data aside, and copy that of the peers.
    Rebuild,
}

/// Whether only a restart of its server brings a replica back.
pub(crate) fn needs_restart(facts: &Facts<'_>, cause: Cause) -> bool {
    // A configured group's state machine outlives the replica, and a failed one needs its owner.
    let is_of_application =
        facts.kind == Kind::Plain && (facts.assignment.is_none() || cause == Cause::Data);
    !facts.cluster.keeps_generations || cause == Cause::Write || is_of_application
}

/// Decides whether a successor takes over.
///
/// | cause | the server |
/// |---|---|
/// | A read has failed, or a page of the index is corrupt | opens the replica again from its disk. It does so at once, and then after pauses that double up to 64 heartbeats. |
/// | The replica cannot use its data | does the same twice. It then sets the data aside and copies the peers', if each quorum has a sound member that has committed as much. It does that once, unless the replica then runs for ten minutes. |
/// | The same in the meta group, without such peers | leaves the replica halted, because opening it again would close the server's streams. |
/// | A write has failed | needs a restart. After a failed fsync, only a start finds out what the disk holds. |
/// | An application's state machine has failed, or the group is a configured plain one | needs a restart, because the state machine belongs to the application. |
pub(crate) fn after_halt(
    facts: &Facts<'_>,
    found: &Findings<'_>,
    cause: Cause,
    tried: Attempts,
    halted_for: Duration,
) -> Revival {
    let is_permanent = cause == Cause::Data && tried.reopenings >= ATTEMPTS;
    let pause = found.timers.heartbeat * (1 << tried.reopenings.min(DOUBLINGS));
    let may_rebuild = !tried.has_rebuilt && peers_have_everything(facts, found);
    if is_permanent && may_rebuild {
        Revival::Rebuild
    } else if facts.kind == Kind::Meta && cause == Cause::Data && !may_rebuild {
        // Its successor closes the server's streams, and might halt before it opens them again.
        Revival::Wait
    } else if tried.reopenings == 0 || halted_for >= pause {
        Revival::Reopen
    } else {
        Revival::Wait
    }
}

/// Whether each quorum has a sound member that has come at least as far as this replica.
fn peers_have_everything(facts: &Facts<'_>, found: &Findings<'_>) -> bool {
    let Some(own) = found.replicas.get(&facts.me) else { return false };
    let is_sound = |it: &&Replica| {
        it.condition == Condition::Intact && it.is_complete && it.commit >= own.commit
    };
    let sound = found.replicas.values().filter(is_sound);
    sound.max_by_key(|it| (it.last_term, it.last_index)).is_some_and(|best| {
        [&best.members, &best.previous_members].into_iter().all(|members| {
            let others =
                members.iter().filter(|it| found.replicas.get(it).filter(is_sound).is_none());
            others.count() * 2 <= members.len()
        })
    })
}
