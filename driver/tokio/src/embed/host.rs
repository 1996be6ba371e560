//! Runs one replica's state machine, on the event loop or on a thread of its own.
//!
//! Invariant: a state machine sees its jobs in the order in which the loop issued them, and no error
//! or panic of the application's code leaves its replica.

use std::any::Any;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak, mpsc as sync_mpsc};

use jetwake::Limits;
use jetwake::command::{Command, RequestError};
use jetwake::event::{Event, StateMachineEvent};
use jetwake::ids::{ByteCount, GroupId, GroupName, RequestId};
use jetwake::machine::{Adapter, DurableMachine, MachineError, Reply};
use tokio::sync::mpsc;

use super::HandleError;

/// The bytes of records that may wait for a state machine. Further records wait in the log.
const WINDOW: ByteCount = ByteCount::new(4 << 20);
/// Maximum calls that wait for a state machine's thread. Further calls are refused.
const MAX_QUEUED_CALLS: usize = 100_000;

/// This server's replica of a group, for which a state machine is being opened.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Replica {
    /// The group's name.
    pub name: String,
    /// A name that no other group has, or has had, in this cluster.
    pub id: GroupName,
    pub(super) directory: PathBuf,
}

impl Replica {
    /// Creates and returns a directory for the state machine's files, inside the data directory. The
    /// server deletes it when the group is deleted or moves away.
    ///
    /// # Errors
    /// If it cannot be created.
    pub fn directory(&self) -> std::io::Result<PathBuf> {
        std::fs::create_dir_all(&self.directory)?;
        Ok(self.directory.clone())
    }
}

type Open =
    Box<dyn FnOnce(GroupId, &Replica, &Limits) -> Result<Box<dyn AnyMachine>, MachineError> + Send>;

/// Creates a state machine.
pub(super) struct Opener {
    open: Open,
    own_thread: bool,
}

impl Opener {
    pub(super) fn new<M: DurableMachine<Output: Send> + Send + 'static>(
        own_thread: bool,
        open: impl FnOnce(&Replica) -> Result<M, MachineError> + Send + 'static,
    ) -> Self {
        let open: Open = Box::new(|group, replica, limits| {
            let adapter = Adapter::new(group, open(replica)?, limits);
            Ok(Box::new(Machine { adapter, pending: BTreeMap::new() }))
        });
        Self { open, own_thread }
    }
}

/// A handle's use of the [`Machine`], or the reason why there is none.
pub(super) type MachineCall =
    Box<dyn FnOnce(Result<(&mut dyn Any, RequestId), HandleError>) + Send>;

pub(super) enum Job {
    /// A command of the node, with the name of the leader that an outcome refers to.
    Command(Command, Option<String>),
    Call(MachineCall, RequestId),
}

/// A state machine's message to the event loop.
#[expect(clippy::large_enum_variant, reason = "nearly every note is an event")]
pub(super) enum Note {
    Event(Event),
    Failed(String),
}

#[expect(clippy::large_enum_variant, reason = "a group has one, which does not move")]
pub(super) enum Host {
    OnLoop(Running),
    /// The thread ends once the `Arc` is dropped. Each queued call holds a weak reference to it.
    OnThread(sync_mpsc::Sender<(Job, Option<Weak<()>>)>, Arc<()>),
}

impl Host {
    /// Opens a state machine. A thread sends its notes to `notes`; on the loop they come from `poll`.
    /// A thread holds `exclusive` for as long as its state machine is open.
    pub(super) fn start(
        Opener { open, own_thread }: Opener,
        (group, replica, limits): (GroupId, Replica, Limits),
        notes: &mpsc::UnboundedSender<(GroupId, Note)>,
        exclusive: Arc<Mutex<()>>,
    ) -> Self {
        let name = replica.name.clone();
        let open = move || Running::new(group, guard(|| open(group, &replica, &limits)).flatten());
        if !own_thread {
            return Self::OnLoop(open());
        }
        let ((jobs, queue), alive, notes) = (sync_mpsc::channel(), Arc::new(()), notes.clone());
        let host = Arc::downgrade(&alive);
        let spawned = std::thread::Builder::new().name(name).spawn(move || {
            let _held = exclusive.lock();
            if host.strong_count() == 0 {
                return;
            }
            let mut running = open();
            loop {
                while let Some(note) = running.poll() {
                    // Sending fails only after the loop has ended.
                    let _ = notes.send((group, note));
                }
                match queue.recv() {
                    Ok((job, _)) if host.strong_count() > 0 => running.run(job),
                    // The state machine closes before the loop learns that the thread has ended.
                    _ => return drop(running),
                }
            }
        });
        match spawned {
            Ok(_) => Self::OnThread(jobs, alive),
            Err(error) => Self::OnLoop(Running::new(group, Err(error.into()))),
        }
    }

    /// Whether another call may be queued.
    pub(super) fn has_room(&self) -> bool {
        !matches!(self, Self::OnThread(_, alive) if Arc::weak_count(alive) > MAX_QUEUED_CALLS)
    }

    pub(super) fn run(&mut self, job: Job) {
        match self {
            Self::OnLoop(running) => running.run(job),
            Self::OnThread(jobs, alive) => {
                let counted = matches!(job, Job::Call(..)).then(|| Arc::downgrade(alive));
                // The thread outlives its host.
                let _ = jobs.send((job, counted));
            }
        }
    }

    /// The next note of a state machine on the loop.
    pub(super) fn poll(&mut self) -> Option<Note> {
        if let Self::OnLoop(running) = self { running.poll() } else { None }
    }

    /// The state of a machine of this type on the loop.
    pub(super) fn state<M: DurableMachine + 'static>(&self) -> Option<&M> {
        let Self::OnLoop(Running { machine: Ok(machine), .. }) = self else { return None };
        Some((&**machine as &dyn Any).downcast_ref::<Machine<M>>()?.adapter.state())
    }
}

/// Runs the application's code, and turns a panic into an error.
fn guard<T>(run: impl FnOnce() -> T) -> Result<T, MachineError> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        format!("panic: {}", text.or(panic.downcast_ref().copied()).unwrap_or("no message")).into()
    })
}

/// A state machine, or the reason why it did not open.
pub(super) struct Running {
    machine: Result<Box<dyn AnyMachine>, String>,
    /// The first event for the node.
    first: Option<Event>,
    failure_noted: bool,
}

impl Running {
    fn new(group: GroupId, machine: Result<Box<dyn AnyMachine>, MachineError>) -> Self {
        let machine = machine.map_err(|error| format!("cannot open: {error}"));
        let first = match &machine {
            Ok(machine) => machine.started(),
            Err(why) => Event::Machine { group, says: StateMachineEvent::Failed(why.clone()) },
        };
        Self { machine, first: Some(first), failure_noted: false }
    }

    fn failure(&self) -> Option<String> {
        self.machine.as_ref().map_or_else(|why| Some(why.clone()), |machine| machine.failure())
    }

    fn run(&mut self, job: Job) {
        match (job, self.failure(), &mut self.machine) {
            (Job::Call(call, _), Some(why), _) => call(Err(HandleError::Failed(why))),
            (Job::Call(call, id), None, Ok(machine)) => call(Ok((&mut **machine, id))),
            (Job::Command(command, leader), _, Ok(machine)) => machine.perform(command, leader),
            (.., Err(_)) => {}
        }
    }

    fn poll(&mut self) -> Option<Note> {
        if !self.failure_noted
            && let Some(why) = self.failure()
        {
            self.failure_noted = true;
            return Some(Note::Failed(why));
        }
        self.first.take().or_else(|| self.machine.as_mut().ok()?.poll()).map(Note::Event)
    }
}

type Completion<M> = Box<dyn FnOnce(Result<Reply<'_, M>, HandleError>) + Send>;

/// One state machine, and the calls that wait for its results.
pub(super) struct Machine<M: DurableMachine> {
    pub(super) adapter: Adapter<M>,
    pub(super) pending: BTreeMap<RequestId, Completion<M>>,
}

impl<M: DurableMachine> Machine<M> {
    fn complete(&mut self, leader: Option<&str>) {
        while let Some((id, reply)) = self.adapter.poll_reply() {
            if let Some(complete) = self.pending.remove(&id) {
                complete(reply.map_err(|error| named(error, || leader.map(String::from))));
            }
        }
    }
}

/// Converts a request's error. `leader` names the server that it refers to.
pub(super) fn named(error: RequestError, leader: impl FnOnce() -> Option<String>) -> HandleError {
    match error {
        RequestError::NotLeader { .. } => HandleError::NotLeader { leader: leader() },
        RequestError::Refused(error) => HandleError::Refused(error),
        _ => HandleError::Unknown,
    }
}

/// A [`Machine`] without the type of its state machine.
trait AnyMachine: Any + Send {
    fn started(&self) -> Event;
    fn perform(&mut self, command: Command, leader: Option<String>);
    fn poll(&mut self) -> Option<Event>;
    fn failure(&self) -> Option<String>;
}

impl<M: DurableMachine<Output: Send> + Send + 'static> AnyMachine for Machine<M> {
    fn started(&self) -> Event {
        self.adapter.started(WINDOW)
    }

    fn perform(&mut self, command: Command, leader: Option<String>) {
        if let Err(error) = guard(|| self.adapter.perform(command)) {
            self.adapter.fail(error);
        }
        self.complete(leader.as_deref());
    }

    fn poll(&mut self) -> Option<Event> {
        let event = guard(|| self.adapter.poll()).unwrap_or_else(|error| {
            self.adapter.fail(error);
            self.adapter.poll()
        });
        self.complete(None);
        event
    }

    fn failure(&self) -> Option<String> {
        self.adapter.failure().map(ToString::to_string)
    }
}
