//! Whether a member is up to date with its group and, if not, why.
//!
//! Upstream: `Healthy` and `isCurrent` in `server/raft.go`, which sleep for up to ten milliseconds
//! to see whether the state machine makes progress. Here the caller learns how much is left to
//! apply, and can ask again.

use alloc::string::String;
use core::fmt;

use super::{AwaitedCommand, Raft, State, view};
use crate::ids::Sequence;
use crate::time::{Duration, Time};

/// The health of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Health {
    /// The member is a leader in contact with a quorum, or a follower that has applied every
    /// committed record.
    Healthy,
    /// The member is reading its disk.
    Opening,
    /// The member has halted, for the given reason.
    Aside(String),
    /// The member may have lost votes or acknowledged records, and counts towards no quorum until
    /// it has recovered. The text describes what it is waiting for.
    Impaired(String),
    /// The node is not a member yet and has no data of the group. The text describes what it is
    /// waiting for.
    New(String),
    /// The log names only other peers: the node's server was renamed or removed, or its addition has
    /// ended early. No leader is known.
    NotAMember,
    /// No leader is known.
    NoLeader {
        /// The time since a leader was last known.
        silent: Duration,
    },
    /// The follower has missed two heartbeats.
    LeaderSilent {
        /// The time since the last contact with the leader.
        silent: Duration,
    },
    /// The member is the leader, but no quorum responds.
    NoQuorum {
        /// The time since the last contact with a quorum.
        silent: Duration,
    },
    /// No record has ever been committed.
    NothingCommitted,
    /// The member's log or stream lags the leader's.
    CatchingUp {
        /// The kind of data that is missing.
        what: Lacking,
        /// The amount received since the catchup started.
        done: u64,
        /// The known total: the amount missing at the start, plus any added since.
        of: u64,
    },
    /// The state machine is paused while committed records are waiting.
    Paused {
        /// The number of committed records that the state machine is missing.
        waiting: u64,
    },
    /// The state machine has not applied every committed record.
    Applying {
        /// The number of records left to apply.
        left: u64,
    },
    /// A catchup or repair of the stream is paused at the node's storage limit, as described.
    NoSpace(String),
    /// The driver has not completed a command for
    /// [`Options::overdue_after`](crate::options::Options::overdue_after): its disk or state machine
    /// is stuck, or it dropped the command.
    Overdue {
        /// The group's oldest such command.
        command: AwaitedCommand,
        /// The time since the driver polled it.
        waited: Duration,
    },
    /// The leader's scrub found messages that differ between the replicas, and that no repair has
    /// made identical.
    Differs {
        /// The first sequence of the last such range.
        first: Sequence,
        /// Its last sequence.
        last: Sequence,
    },
    /// The group cannot elect a leader from the replicas that respond. The text describes this
    /// member, and names the remedies.
    Stuck(String),
}

/// The kind of data that a member is catching up on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lacking {
    /// Log records.
    Records,
    /// Stream messages.
    Messages,
}

impl Health {
    /// Whether the member is healthy.
    pub const fn is_healthy(&self) -> bool {
        matches!(self, Self::Healthy)
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Healthy => f.write_str("healthy"),
            Self::Opening => f.write_str("reading its disk"),
            Self::NoSpace(why) | Self::Stuck(why) => f.write_str(why),
            Self::Aside(why) => write!(f, "halted: {why}"),
            Self::Impaired(waits) => write!(f, "impaired: {waits}"),
            Self::New(waits) => write!(f, "joining: {waits}"),
            Self::NotAMember => f.write_str(
                "not a member of this group: was the server renamed, removed, or never added? `jetwake peer add` adds it",
            ),
            Self::NoLeader { silent } => write!(f, "no leader for {}", Span(*silent)),
            Self::LeaderSilent { silent } => {
                write!(f, "no contact with the leader for {}", Span(*silent))
            }
            Self::NoQuorum { silent } => write!(f, "no quorum for {}", Span(*silent)),
            Self::NothingCommitted => f.write_str("nothing committed yet"),
            Self::CatchingUp { what: Lacking::Records, done, of } => {
                write!(f, "catching up: {} of {}", Count(*done), Count(*of))
            }
            Self::CatchingUp { what: Lacking::Messages, done, of } => {
                write!(f, "catching up: {} of {} messages", Count(*done), Count(*of))
            }
            Self::Paused { waiting } => write!(f, "paused: {} waiting", Count(*waiting)),
            Self::Applying { left } => write!(f, "applying: {} left", Count(*left)),
            Self::Differs { first, last } => {
                write!(f, "the replicas differ in messages {first} to {last}")
            }
            Self::Overdue { command, waited } => {
                let event = command.completed_by();
                write!(f, "overdue: {command} has waited {} for the event {event}", Span(*waited))
            }
        }
    }
}

/// Formats a number with thousands separators.
struct Count(u64);

impl fmt::Display for Count {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.0 / 1000, self.0 % 1000) {
            (0, ones) => write!(f, "{ones}"),
            (thousands, ones) => write!(f, "{},{ones:03}", Count(thousands)),
        }
    }
}

/// Formats a duration in whole seconds, or in milliseconds if it is shorter than a second.
struct Span(Duration);

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_secs() {
            0 => write!(f, "{} ms", self.0.as_millis()),
            seconds => write!(f, "{} s", Count(seconds)),
        }
    }
}

impl Raft {
    /// The health of this member at `now`, tolerating silence of up to `too_long`.
    pub(crate) fn health_at(&self, now: Time, too_long: Duration) -> Health {
        let applying = || self.applies.health(self.log.commit());
        let has_been_removed = || {
            let was_named = self.membership.ever().any(|peer| peer == self.me);
            was_named && !self.assigned && !self.may_be_elected() && self.leader().is_none()
        };
        let leader = match &self.state {
            State::Startup(_) => return Health::Opening,
            State::Halted(why) => return Health::Aside(why.clone()),
            State::Leader(leader) => {
                let last_contact = leader.quorum_heard(self.members(), self.me).unwrap_or(now);
                let silent = now.since(last_contact);
                if silent > too_long && !self.is_asleep() {
                    return Health::NoQuorum { silent };
                }
                // Once a leader has applied its inherited records, a lagging state machine blocks
                // no other member.
                return if self.leads() { Health::Healthy } else { applying() };
            }
            State::Candidate(_) => None,
            // No leader repairs a replica that it has removed.
            State::Follower(_) if !self.is_intact() && has_been_removed() => None,
            State::Follower(_) if !self.is_intact() => {
                let waits = self.recovery.describe(view!(self), self.leader()).unwrap_or_default();
                return if self.is_new() { Health::New(waits) } else { Health::Impaired(waits) };
            }
            State::Follower(follower) => follower.leader.map(|_| follower),
        };
        let Some(follower) = leader else {
            if self.was_member() && !self.observer && !self.may_be_elected() {
                return Health::NotAMember;
            }
            return Health::NoLeader { silent: now.since(self.leader_seen) };
        };
        let silent = now.since(follower.last_contact);
        match &follower.catchup {
            Some(active) => {
                let gap = active.gap(self.log.last().index);
                let (done, of) = (gap.have.since(gap.from), gap.want.since(gap.from));
                Health::CatchingUp { what: Lacking::Records, done, of }
            }
            None if silent > too_long && !self.is_asleep() => Health::LeaderSilent { silent },
            None => applying(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn people_are_told_in_words() {
        let seconds = Duration::from_secs;
        let told = [
            (Health::Healthy, "healthy"),
            (
                Health::CatchingUp { what: Lacking::Records, done: 40, of: 3_000 },
                "catching up: 40 of 3,000",
            ),
            (
                Health::CatchingUp { what: Lacking::Messages, done: 0, of: 1_002_003 },
                "catching up: 0 of 1,002,003 messages",
            ),
            (Health::NoLeader { silent: seconds(12) }, "no leader for 12 s"),
            (Health::NoQuorum { silent: Duration::from_millis(250) }, "no quorum for 250 ms"),
            (Health::LeaderSilent { silent: seconds(3) }, "no contact with the leader for 3 s"),
            (Health::Paused { waiting: 7 }, "paused: 7 waiting"),
            (Health::Applying { left: 1_000 }, "applying: 1,000 left"),
            (Health::Aside("the disk is full".into()), "halted: the disk is full"),
        ];
        for (health, text) in told {
            assert_eq!(health.to_string(), text);
            assert_eq!(health.is_healthy(), text == "healthy");
        }
    }
}
