//! Chooses the name of the consumer that a link creates in another JetStream.
//!
//! A work queue or interest stream keeps messages for that consumer. The usual name is nats-server's *stable* one,
//! so that a link finds the consumer again after a swap or on a new disk. The link has a *private* name instead
//! while another reader uses the stable one, and so had every link of release 0.4.0. Only the origin stores which
//! of the two a link has, so each leader first asks for the private one.
//!
//! Invariant: the private consumer is deleted only after the stable one has begun at its ack floor.
//!
//! Upstream: `createStableConsumerHash` and `createSourcingConsumerHash` in `server/consumer.go`.

use alloc::format;
use alloc::string::String;

use super::link::Link;
use crate::cluster::assignments::StreamKey;
use crate::ids::{PeerId, Sequence};
use crate::time::{Duration, Time};
use crate::wire::{ApiError, GoTime, StreamConfig};

/// The time for which a new link waits for the subscriber of the stable consumer to leave.
const PATIENCE: Duration = Duration::from_secs(3);
/// The same for a link that has copied through it. The subscriber may then be a former leader that hangs.
const PATIENCE_WITH_POSITION: Duration = Duration::from_mins(5);

/// The stream that copies.
#[derive(Clone, Copy, Debug)]
pub(super) struct Owner<'a> {
    pub(super) key: &'a StreamKey,
    pub(super) created: GoTime,
    pub(super) domain: &'a str,
    pub(super) config: &'a StreamConfig,
}

impl Owner<'_> {
    fn stable_name(&self, link: &Link) -> String {
        let (StreamKey { account, name }, domain) = (self.key, self.domain);
        let mut hash = PeerId::from_name(format!("{name} {account} {domain}").trim_end());
        if !link.is_mirror {
            let origins = self.config.origins_with_consumers();
            let is_repeated = origins.filter(|(it, _)| it.name == link.source.name).count() > 1;
            let key = if is_repeated { link.key.as_str() } else { "" };
            hash = PeerId::from_name(format!("{hash} {key}").trim_end());
        }
        name_of(link, hash)
    }

    fn private_name(&self, link: &Link) -> String {
        let (StreamKey { account, name }, created) = (self.key, self.created);
        name_of(link, PeerId::from_name(&format!("{account} {name} {created} {}", link.key)))
    }
}

fn name_of(link: &Link, hash: PeerId) -> String {
    format!("JS_{}_{hash}", if link.is_mirror { "MIRROR" } else { "SRC" })
}

/// The next request of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Errand<'a> {
    /// Read through this consumer. Unless it `may_create`, the origin refuses one that it does not have.
    Read {
        name: &'a str,
        may_create: bool,
    },
    /// Create this consumer without a subscriber, unless another reader has it.
    Reserve {
        name: &'a str,
        from: Sequence,
    },
    Delete {
        name: &'a str,
    },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Step {
    /// The link asks whether the origin has the private consumer.
    #[default]
    Find,
    /// It reads through that, and may replace it once all replicas of its stream are upgraded.
    Private {
        is_final: bool,
    },
    /// It deletes a consumer that does not exist. Without that right, it would leave two behind.
    TestDeletion {
        floor: Sequence,
    },
    Reserve {
        floor: Sequence,
    },
    DeletePrivate,
    Stable {
        taken_since: Option<Time>,
    },
}

/// The names of a link's consumer, and the progress from one to the other.
#[derive(Debug, Default)]
pub(super) struct Naming {
    /// Tells this link from every other, whichever replica leads. It is the consumer's description.
    pub(super) reader: String,
    private: String,
    stable: String,
    step: Step,
    /// Whether all replicas of the stream know the stable name; `None` if a silent one may not.
    are_upgraded: Option<bool>,
}

impl Naming {
    pub(super) fn new(owner: &Owner<'_>, link: &Link) -> Self {
        let (private, stable) = (owner.private_name(link), owner.stable_name(link));
        Self { reader: private.clone(), private, stable, ..Self::default() }
    }

    /// Follows an update of the stream. A second source of one origin changes the stable name of the first.
    pub(super) fn reconfigure(&mut self, owner: &Owner<'_>, link: &Link) {
        let former = core::mem::replace(&mut self.stable, owner.stable_name(link));
        if former != self.stable && matches!(self.step, Step::Stable { .. }) {
            (self.private, self.step) = (former, Step::Private { is_final: false });
        }
    }

    /// Notes the releases of the stream's replicas.
    pub(super) fn note_releases(&mut self, are_upgraded: Option<bool>) {
        self.are_upgraded = are_upgraded;
        if self.step == Step::Find && are_upgraded == Some(false) {
            self.step = Step::Private { is_final: false };
        }
    }

    /// Whether the link should replace the consumer that it reads through.
    pub(super) fn is_due(&self) -> bool {
        self.step == Step::Private { is_final: false } && self.are_upgraded == Some(true)
    }

    /// The name of the consumer that keeps the link's messages.
    pub(super) fn current(&self) -> &str {
        match self.step {
            Step::DeletePrivate | Step::Stable { .. } => &self.stable,
            _ => &self.private,
        }
    }

    pub(super) fn errand(&self) -> Errand<'_> {
        match self.step {
            Step::TestDeletion { .. } => Errand::Delete { name: "JS_NONE" },
            Step::Reserve { floor } => Errand::Reserve { name: &self.stable, from: floor.next() },
            Step::DeletePrivate => Errand::Delete { name: &self.private },
            step => Errand::Read { name: self.current(), may_create: step != Step::Find },
        }
    }

    /// Handles the origin's consumer for [`Errand::Read`], with its ack floor if it is durable. Returns
    /// whether the link reads through it.
    pub(super) fn accepted(&mut self, floor: Option<Sequence>) -> bool {
        self.step = match (self.step, floor) {
            (Step::Stable { .. }, _) | (_, None) => Step::Stable { taken_since: None },
            (Step::Find, _) => Step::Private { is_final: false },
            (step, _) => step,
        };
        let replaced = floor.filter(|_| self.is_due());
        self.step = replaced.map_or(self.step, |floor| Step::TestDeletion { floor });
        replaced.is_none()
    }

    /// Handles any other response. Returns whether it leads to another errand.
    pub(super) fn responded(&mut self, now: Time, link: &Link, error: Option<&ApiError>) -> bool {
        let is = |expected: ApiError| error.is_some_and(|error| error.is(&expected));
        self.step = match self.step {
            Step::Find if is(ApiError::CONSUMER_DOES_NOT_EXIST) => {
                Step::Stable { taken_since: None }
            }
            Step::TestDeletion { floor } => Step::Reserve { floor },
            Step::Reserve { .. } if error.is_none() => Step::DeletePrivate,
            Step::Reserve { .. } if is(ApiError::CONSUMER_ALREADY_EXISTS) => {
                Step::Private { is_final: true }
            }
            Step::DeletePrivate if error.is_none() || is(ApiError::CONSUMER_NOT_FOUND) => {
                Step::Stable { taken_since: None }
            }
            Step::Stable { taken_since } if is(ApiError::CONSUMER_NAME_EXIST) => {
                let has_position = link.received() > Sequence::ZERO;
                let patience = if has_position { PATIENCE_WITH_POSITION } else { PATIENCE };
                if taken_since.is_none_or(|since| now.since(since) < patience) {
                    self.step = Step::Stable { taken_since: taken_since.or(Some(now)) };
                    return false;
                }
                Step::Private { is_final: true }
            }
            _ => return false,
        };
        true
    }

    /// Handles a request that has found no JetStream.
    pub(super) const fn unanswered(&mut self) {
        if matches!(self.step, Step::TestDeletion { .. }) {
            self.step = Step::Private { is_final: true };
        }
    }
}
