//! Runs one replica's state machine, on the event loop or on a thread of its own.
//!
//! Invariant: a state machine sees its jobs in the order in which the loop issued them, and no error
//! or panic of the application's code leaves its replica.

use std::any::Any;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak, mpsc as sync_mpsc};

use jetwake::Limits;
use jetwake::command::{Command, Service};
use jetwake::event::{Event, StateMachineEvent};
use jetwake::ids::{ByteCount, GroupId, GroupName, Index, RequestId};
use jetwake::machine::{Adapter, DurableMachine, MachineError, Reply};
use tokio::sync::mpsc;

use super::waiters::{Reader, Value};

/// The bytes of records that may wait for a state machine. Further records wait in the log.
const WINDOW: ByteCount = ByteCount::new(4 << 20);
/// Maximum reads that wait for a state machine's thread. Further reads are refused.
const MAX_QUEUED_READS: usize = 100_000;

/// This server's replica of a group, for which a state machine is being opened.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Replica {
    /// The group's name.
    pub name: String,
    /// A name that no other group has, or has had, in this cluster. A database outside
    /// [`directory`](Self::directory) stores it, for [`DurableMachine::group_identity`].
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
            Ok(Box::new(Adapter::new(group, open(replica)?, limits)))
        });
        Self { open, own_thread }
    }
}

pub(super) enum Job {
    Command(Command),
    Read(RequestId, Reader),
}

/// A state machine's message to the event loop.
#[expect(clippy::large_enum_variant, reason = "most notes are events")]
pub(super) enum Note {
    Event(Event),
    Failed(String),
    /// The outputs of a call's entries with their record, or the result of its read.
    Done(RequestId, Index, Vec<Value>),
}

pub(super) enum Host {
    OnLoop(Running),
    /// The thread ends once the `Arc` is dropped. Each queued read holds a weak reference to it.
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

    /// Whether another read may be queued.
    pub(super) fn has_room(&self) -> bool {
        !matches!(self, Self::OnThread(_, alive) if Arc::weak_count(alive) > MAX_QUEUED_READS)
    }

    pub(super) fn run(&mut self, job: Job) {
        match self {
            Self::OnLoop(running) => running.run(job),
            Self::OnThread(jobs, alive) => {
                let counted = matches!(job, Job::Read(..)).then(|| Arc::downgrade(alive));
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
        machine.state().downcast_ref()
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
    notes: VecDeque<Note>,
    failure_noted: bool,
}

impl Running {
    fn new(group: GroupId, machine: Result<Box<dyn AnyMachine>, MachineError>) -> Self {
        let machine = machine.map_err(|error| format!("cannot open: {error}"));
        let first = match &machine {
            Ok(machine) => machine.started(),
            Err(why) => Event::Machine { group, says: StateMachineEvent::Failed(why.clone()) },
        };
        Self { machine, notes: [Note::Event(first)].into(), failure_noted: false }
    }

    fn failure(&self) -> Option<String> {
        self.machine.as_ref().map_or_else(|why| Some(why.clone()), |machine| machine.failure())
    }

    fn run(&mut self, job: Job) {
        let Ok(machine) = &mut self.machine else { return };
        match job {
            Job::Command(command) => self.notes.extend(machine.perform(command)),
            // The loop ends the call once it knows of the failure.
            Job::Read(..) if machine.failure().is_some() => {}
            Job::Read(id, read) => {
                self.notes.push_back(Note::Done(id, Index::ZERO, vec![read(machine.state())]));
            }
        }
    }

    fn poll(&mut self) -> Option<Note> {
        if !self.failure_noted
            && let Some(why) = self.failure()
        {
            self.failure_noted = true;
            return Some(Note::Failed(why));
        }
        self.notes.pop_front().or_else(|| self.machine.as_mut().ok()?.poll())
    }
}

/// An [`Adapter`] without the type of its state machine.
trait AnyMachine: Send {
    fn started(&self) -> Event;
    fn perform(&mut self, command: Command) -> Option<Note>;
    fn poll(&mut self) -> Option<Note>;
    fn state(&self) -> &dyn Any;
    fn failure(&self) -> Option<String>;
}

impl<M: DurableMachine<Output: Send> + Send + 'static> AnyMachine for Adapter<M> {
    fn started(&self) -> Event {
        self.started(WINDOW)
    }

    fn perform(&mut self, command: Command) -> Option<Note> {
        let query = match command {
            Command::Serve { id, service: Service::Query(_), .. } => Some(id),
            _ => None,
        };
        let error = guard(|| self.perform(command)).err()?;
        let Some(id) = query else {
            self.fail(error);
            return None;
        };
        // Its sender would repeat the query at each next leader.
        let says = StateMachineEvent::Served { id, result: Err(error.to_string()) };
        Some(Note::Event(Event::Machine { group: self.group(), says }))
    }

    fn poll(&mut self) -> Option<Note> {
        if let Some((id, reply)) = self.poll_reply() {
            let erase = |output| Box::new(output) as Value;
            return Some(match reply {
                Ok(Reply::Applied { index, output }) => Note::Done(id, index, vec![erase(output)]),
                Ok(Reply::AppliedBatch { index, outputs }) => {
                    Note::Done(id, index, outputs.into_iter().map(erase).collect())
                }
                _ => Note::Done(id, Index::ZERO, Vec::new()),
            });
        }
        let event = guard(|| self.poll()).unwrap_or_else(|error| {
            self.fail(error);
            self.poll()
        });
        event.map(Note::Event)
    }

    fn state(&self) -> &dyn Any {
        self.state()
    }

    fn failure(&self) -> Option<String> {
        self.failure().map(ToString::to_string)
    }
}
