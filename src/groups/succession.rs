//! A planned change of leader. The leader first has its clients' new requests held, then completes
//! those that it has taken, and only then transfers the group.
//!
//! Invariant: a succession only delays a transfer, by [`MAX_TOTAL`] at most. Raft's safety does not
//! depend on it.

use alloc::boxed::Box;

use super::group::{Group, StateMachine};
use crate::ids::PeerId;
use crate::internal::context::Context;
use crate::stream::costs::open_batch_bytes;
use crate::time::{Duration, Time};
use crate::wire::control::Unfit;

/// The longest wait until all servers hold the new requests. One may be paused.
const MAX_HOLDING: Duration = Duration::from_millis(500);
/// The longest wait for the atomic batches that have begun. A client may have abandoned one.
const MAX_BATCHES: Duration = Duration::from_secs(1);
/// The longest wait for the requests in flight. Their outcome is then unknown, as after a crash.
const MAX_DRAIN: Duration = Duration::from_secs(3);
/// The time after which a leader that still has no successor resumes its service.
const MAX_TOTAL: Duration = Duration::from_millis(3500);
/// The interval of the checks that no event causes.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The way in which a leadership is to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// It goes to the best member, with a preference for this one.
    StepDown(Option<PeerId>),
    /// It goes to this member, or else stays.
    Transfer(PeerId),
    /// The leader removes itself from the group, and steps down when that is committed.
    Leave,
}

/// The progress of a succession. The service to NATS clients advances it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// New requests may still arrive.
    Holding,
    /// The requests in flight complete.
    Draining,
    /// No client waits for this leader.
    Drained,
}

#[derive(Debug)]
pub(crate) struct Succession {
    goal: Goal,
    pub(crate) stage: Stage,
    /// Whether the clients' servers hold new requests, so that a leader can pass on its own.
    pub(crate) is_held: bool,
    began: Time,
    check_at: Time,
}

impl Succession {
    /// Ends a group's leadership: after a succession where that can help its clients, and otherwise at once.
    pub(crate) fn begin(group: &mut Group, context: &mut Context<'_>, goal: Goal) {
        if !Self::can_drain(group, context) {
            return finish(group, context, goal);
        }
        let has_clients = context.common.options.clients.is_some();
        let stage = match group.machine {
            _ if has_clients => Stage::Holding,
            StateMachine::Consumer(_) => Stage::Drained,
            _ => Stage::Draining,
        };
        let new = || {
            Box::new(Self {
                goal,
                stage,
                is_held: false,
                began: context.now,
                check_at: context.now,
            })
        };
        group.succession.get_or_insert_with(new).goal = goal;
    }

    /// Whether a leader may now remove itself. If not, a succession is in progress.
    pub(super) fn lets_leave(group: &mut Group, context: &mut Context<'_>) -> bool {
        if group.succession.is_none() {
            Self::begin(group, context, Goal::Leave);
            Self::settle(group, context);
        }
        group
            .succession
            .as_ref()
            .is_none_or(|it| (it.goal, it.stage) == (Goal::Leave, Stage::Drained))
    }

    /// Moves a group's succession on to a stage, unless it has none or is further.
    pub(crate) fn reach(group: &mut Group, stage: Stage) {
        if let Some(succession) = &mut group.succession {
            succession.stage = succession.stage.max(stage);
        }
    }

    pub(super) const fn deadline(&self) -> Time {
        self.check_at
    }

    /// Takes the steps that are due. Returns whether the leadership has ended.
    pub(super) fn settle(group: &mut Group, context: &mut Context<'_>) -> bool {
        let Some(mut this) = group.succession.take() else { return false };
        let waited = context.now.since(this.began);
        let is_cancelled = this.goal == Goal::Leave && is_to_stay(group);
        let is_overdue = waited >= MAX_TOTAL && this.stage == Stage::Drained;
        if group.leading.is_none() || is_cancelled || is_overdue {
            return false;
        }
        let is_hopeless = !Self::can_drain(group, context);
        if waited >= MAX_HOLDING {
            this.stage = this.stage.max(Stage::Draining);
        }
        // A stream that cannot hold its publishes has unsubscribed, so no batch can go on.
        let awaits_batches =
            waited < MAX_BATCHES && (this.is_held || context.common.options.clients.is_none());
        if is_hopeless
            || waited >= MAX_DRAIN
            || this.stage == Stage::Draining && is_idle(group, awaits_batches)
        {
            this.stage = Stage::Drained;
        }
        let has_successor = match this.goal {
            Goal::StepDown(_) => true,
            Goal::Transfer(to) => {
                group.member.raft.keeps_up(context, to) && context.common.fitness.is_responsive(to)
            }
            Goal::Leave => false,
        };
        if this.stage == Stage::Drained && has_successor {
            finish(group, context, this.goal);
            return true;
        }
        if this.check_at <= context.now {
            this.check_at = context.now + CHECK_INTERVAL;
        }
        group.succession = Some(this);
        false
    }

    /// Whether the group serves JetStream's clients, and can commit their requests.
    fn can_drain(group: &Group, context: &Context<'_>) -> bool {
        let (raft, fitness) = (&group.member.raft, &context.common.fitness);
        let responsive = raft.others().iter().filter(|it| fitness.is_responsive(**it)).count();
        !context.common.is_stopping
            && group.leading.is_some()
            && !matches!(group.machine, StateMachine::Plain(_))
            && (group.in_memory || fitness.own.unfit < Some(Unfit::HungDisk))
            && responsive > 0
            && responsive + 1 >= raft.members().quorum()
    }
}

/// Whether this member has not removed itself, and the group's target includes it.
fn is_to_stay(group: &Group) -> bool {
    let me = group.member.raft.me();
    group.member.raft.members().contains(&me)
        && group.wanted.as_ref().is_none_or(|target| target.members.contains(&me))
}

/// Whether the state machine has completed all requests. A consumer's dispatcher tells that itself.
fn is_idle(group: &Group, awaits_batches: bool) -> bool {
    let is_idle = match &group.machine {
        StateMachine::Stream(stream) => {
            !stream.leadership().is_some_and(|it| it.has_requests())
                && (open_batch_bytes(stream) == 0 || !awaits_batches)
        }
        StateMachine::Meta(meta) => meta.client_requests == 0,
        StateMachine::Consumer(_) | StateMachine::Plain(_) => false,
    };
    is_idle && group.queries.is_empty()
}

fn finish(group: &mut Group, context: &mut Context<'_>, goal: Goal) {
    let raft = &mut group.member.raft;
    if group.leading.is_some() && !matches!(group.machine, StateMachine::Plain(_)) {
        raft.flush(context);
    }
    match goal {
        Goal::StepDown(to) => _ = raft.step_down(context, to),
        Goal::Transfer(to) => raft.transfer(context, Some(to)),
        Goal::Leave => {}
    }
}
