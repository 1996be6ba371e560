//! The state machines of a node: opens and closes them with their groups, and passes on their commands
//! and events.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use jetwake::command::Command;
use jetwake::event::Event;
use jetwake::ids::{GroupId, GroupName, RequestId};
use jetwake::machine::{Directory, MachineError};
use jetwake::node::Node;
use jetwake::wire::ApiError;
use tokio::sync::mpsc;

use super::HandleError;
use super::cluster::DIRECTORY_GROUP;
use super::host::{Host, Job, Note, Opener, Replica};
use super::waiters::{Reader, Waiters};
use crate::LOG;

/// Maximum time that a stopping node waits for the threads of its state machines.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The end of the name of a replica's directory that is being deleted. No group's name has a dot.
const ERASED: &str = ".erased";

pub(super) type Kind = Box<dyn Fn() -> Opener + Send>;

struct Hosted {
    name: Arc<str>,
    host: Host,
    /// The lock that its thread holds.
    exclusive: Weak<Mutex<()>>,
    /// Whether the state machine has sent its first event, which must precede `Opened`.
    started: bool,
    opened: Option<Event>,
    failure: Option<String>,
}

pub(crate) struct Machines {
    /// The parent of the replicas' directories.
    pub(super) directory: Option<PathBuf>,
    /// The state machines of the configuration, until the node starts.
    pub(super) configured: Vec<(GroupId, Opener)>,
    pub(super) kinds: BTreeMap<String, Kind>,
    /// The group of the servers' addresses.
    servers: Option<GroupId>,
    pub(super) waiters: Waiters,
    hosted: BTreeMap<GroupId, Hosted>,
    /// The locks of closed state machines whose threads may still use their databases.
    closing: BTreeMap<Arc<str>, Weak<Mutex<()>>>,
    /// The state machines on the loop that may have events.
    ready: BTreeSet<GroupId>,
    sender: mpsc::UnboundedSender<(GroupId, Note)>,
    /// The notes from threads. Each follows from a command of the node, which bounds them.
    notes: mpsc::UnboundedReceiver<(GroupId, Note)>,
    pub(super) events: VecDeque<Event>,
}

impl Default for Machines {
    fn default() -> Self {
        let (sender, notes) = mpsc::unbounded_channel();
        let (directory, configured, kinds, servers, waiters, hosted, closing, ready, events) =
            Default::default();
        Self {
            directory,
            configured,
            kinds,
            servers,
            waiters,
            hosted,
            closing,
            ready,
            sender,
            notes,
            events,
        }
    }
}

impl Machines {
    /// Opens the state machines of the configuration, and completes interrupted deletions.
    pub(crate) fn start(&mut self, node: &Node) {
        let entries = self.directory.iter().flat_map(std::fs::read_dir).flatten().flatten();
        let erased = entries.filter(|entry| entry.file_name().to_string_lossy().ends_with(ERASED));
        erased.for_each(|entry| delete_later(entry.path()));
        for (group, opener) in std::mem::take(&mut self.configured) {
            let id = &node.config().groups[group.0 as usize].name;
            self.servers = self.servers.or((id.as_str() == DIRECTORY_GROUP).then_some(group));
            self.open(node, (group, id), ("", id.as_str()), opener);
        }
    }

    fn directory_of(&self, id: &GroupName) -> Option<PathBuf> {
        Some(self.directory.as_ref()?.join(id.as_str().replace('%', "%25").replace('/', "%2F")))
    }

    fn open(
        &mut self,
        node: &Node,
        (group, id): (GroupId, &GroupName),
        (kind, name): (&str, &str),
        opener: Opener,
    ) {
        let directory = self.directory_of(id).unwrap_or_default();
        let replica = Replica { name: name.into(), id: id.clone(), directory };
        let name: Arc<str> =
            if kind.is_empty() { name.into() } else { format!("{kind}/{name}").into() };
        let lock = self.closing.remove(&name).and_then(|lock| lock.upgrade()).unwrap_or_default();
        let (exclusive, limits) = (Arc::downgrade(&lock), node.config().limits.clone());
        let host = Host::start(opener, (group, replica, limits), &self.sender, lock);
        let hosted = Hosted { name, host, exclusive, started: false, opened: None, failure: None };
        self.hosted.insert(group, hosted);
        self.ready.insert(group);
    }

    /// Follows a command that opens, closes or erases a group.
    pub(crate) fn follow(&mut self, node: &Node, command: &Command) {
        match command {
            Command::OpenGroup { group, name: id, .. } => {
                let Some((kind, name)) = node.placed_as(*group) else { return };
                let opener = self.kinds.get(kind).map(|opener| opener()).unwrap_or_else(|| {
                    let error = MachineError::from(format!("this server has no kind {kind:?}"));
                    Opener::new::<Directory>(false, |_| Err(error))
                });
                self.open(node, (*group, id), (kind, name), opener);
            }
            Command::CloseGroup(group) => {
                let Some(Hosted { name, exclusive, .. }) = self.hosted.remove(group) else {
                    return;
                };
                self.waiters.abandon(*group, &HandleError::NotLeader { leader: None });
                self.closing.retain(|_, lock| lock.strong_count() > 0);
                self.closing.insert(name, exclusive);
            }
            Command::EraseGroup(id) => {
                let Some(directory) = self.directory_of(id).filter(|it| it.exists()) else {
                    return;
                };
                let erased =
                    directory.with_extension(format!("{:x}{ERASED}", crate::randomness::draw()));
                // The rename must be durable before the node's next write.
                let renamed = std::fs::rename(&directory, &erased).and_then(|()| {
                    self.directory.iter().try_for_each(|it| std::fs::File::open(it)?.sync_all())
                });
                match renamed {
                    Ok(()) => delete_later(erased),
                    Err(error) => {
                        tracing::error!(target: LOG, "cannot delete {}: {error}", directory.display())
                    }
                }
            }
            _ => {}
        }
    }

    /// Returns an event of the disk, unless it opens the group of a state machine. That event follows
    /// the state machine's first one, which may still be in the queue.
    pub(crate) fn admit(&mut self, event: Event) -> Option<Event> {
        let Event::Opened { group, .. } = &event else { return Some(event) };
        match self.hosted.get_mut(group) {
            Some(Hosted { started: true, .. }) => self.events.push_back(event),
            Some(hosted) => hosted.opened = Some(event),
            None => return Some(event),
        }
        None
    }

    pub(super) fn has(&self, group: GroupId) -> bool {
        self.hosted.contains_key(&group)
    }

    pub(super) fn failure(&self, group: GroupId) -> Option<&String> {
        self.hosted.get(&group)?.failure.as_ref()
    }

    /// This replica of the servers' addresses, if the node has one.
    pub(crate) fn servers(&self) -> Option<&Directory> {
        self.hosted.get(&self.servers?)?.host.state()
    }

    /// Has a state machine run a waiting call's reader, or refuses the call.
    pub(super) fn read(&mut self, group: GroupId, id: RequestId, reader: Reader) {
        if self.hosted.get(&group).is_some_and(|hosted| hosted.host.has_room()) {
            self.run(group, Job::Read(id, reader));
        } else {
            self.waiters.finish(id, Err(HandleError::Refused(ApiError::INSUFFICIENT_RESOURCES)));
        }
    }

    pub(super) fn run(&mut self, group: GroupId, job: Job) {
        if let Some(hosted) = self.hosted.get_mut(&group) {
            hosted.host.run(job);
            self.ready.insert(group);
        }
    }

    /// Ends a state machine's calls, and refuses further ones.
    pub(super) fn fail(&mut self, group: GroupId, why: String) {
        let Some(hosted) = self.hosted.get_mut(&group) else { return };
        tracing::error!(target: LOG, group = &*hosted.name, "the state machine failed: {}", crate::text::printable(&why));
        hosted.failure = Some(why.clone());
        self.waiters.abandon(group, &HandleError::Failed(why));
    }

    /// Waits for a note from a thread. Cancel safe.
    pub(super) async fn noted(&mut self) {
        if let Some((group, note)) = self.notes.recv().await {
            self.take(group, note);
        }
    }

    /// Takes the notes that have arrived from threads.
    pub(super) fn take_notes(&mut self) {
        for _ in 0..self.notes.len() {
            if let Ok((group, note)) = self.notes.try_recv() {
                self.take(group, note);
            }
        }
    }

    fn take(&mut self, group: GroupId, note: Note) {
        let Some(hosted) = self.hosted.get_mut(&group) else { return };
        match note {
            Note::Event(event) => {
                hosted.started = true;
                self.events.extend([event].into_iter().chain(hosted.opened.take()));
            }
            Note::Failed(why) => self.fail(group, why),
            Note::Done(id, index, values) => {
                if let Some(waiter) = self.waiters.take(id) {
                    waiter.succeed(index, values);
                }
            }
        }
    }

    /// Returns the next event of a state machine.
    pub(crate) fn poll(&mut self) -> Option<Event> {
        while self.events.is_empty() {
            let group = *self.ready.first()?;
            match self.hosted.get_mut(&group).and_then(|hosted| hosted.host.poll()) {
                Some(note) => self.take(group, note),
                None => drop(self.ready.remove(&group)),
            }
        }
        self.events.pop_front()
    }

    /// Closes the state machines, and waits until those on threads have finished their current jobs.
    pub(crate) async fn stop(&mut self) {
        let Self { mut notes, sender, hosted, .. } = std::mem::take(self);
        drop((sender, hosted));
        let ended = async { while notes.recv().await.is_some() {} };
        if tokio::time::timeout(STOP_TIMEOUT, ended).await.is_err() {
            tracing::warn!(target: LOG, "a state machine is still running");
        }
    }
}

/// Deletes a directory without delaying the loop. If that fails, the next start tries again.
fn delete_later(directory: PathBuf) {
    tokio::task::spawn_blocking(move || std::fs::remove_dir_all(directory));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_group_opens_only_after_the_node_has_its_state_machines_first_event() {
        let (domain, limits, timers, groups) = Default::default();
        let config = jetwake::Config { name: "n1".into(), domain, seed: 1, limits, timers, groups };
        let group = GroupId(0);
        let name = GroupName::new("g").unwrap();
        let opener = Opener::new::<Directory>(true, |_| Ok(Directory::default()));
        let mut machines = Machines::default();
        machines.open(
            &Node::start(jetwake::Time::ZERO, config, &jetwake::Setup::default()).unwrap(),
            (group, &name),
            ("", "g"),
            opener,
        );
        machines.noted().await;
        let opened = Event::Opened { group, disk: Default::default() };
        assert_eq!(machines.admit(opened.clone()), None);
        assert!(matches!(machines.poll(), Some(Event::Machine { .. })));
        assert_eq!(machines.poll(), Some(opened));
    }
}
