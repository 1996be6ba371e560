//! Gives each group one id in the whole simulation.
//!
//! A node numbers its assigned groups in the order in which it opens them, which differs between
//! nodes and between restarts. [`Member`] translates these local ids in all events and commands.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use jetwake::command::Command;
use jetwake::consumer::Consumer;
use jetwake::event::Event;
use jetwake::ids::{GroupId, GroupName, Index};
use jetwake::internals::cluster::Assignments;
use jetwake::internals::names::Names;
use jetwake::node::{InvariantViolation, Node, Wake};
use jetwake::status::{Health, Status};
use jetwake::time::Time;

/// An id that no node uses.
const UNUSED: GroupId = GroupId(u32::MAX);

/// The global ids of all groups, shared by all nodes.
#[derive(Clone, Debug, Default)]
pub struct Numbers(Rc<RefCell<Vec<GroupName>>>);

impl Numbers {
    /// Starts with the configured groups.
    pub fn new(names: Vec<GroupName>) -> Self {
        Self(Rc::new(RefCell::new(names)))
    }

    pub fn find(&self, name: &GroupName) -> Option<GroupId> {
        let place = self.0.borrow().iter().rposition(|known| known == name);
        place.map(|place| GroupId(place as u32))
    }

    /// The id of a group, which is allocated if it has none.
    pub fn of(&self, name: &GroupName) -> GroupId {
        self.find(name).unwrap_or_else(|| self.renew(name))
    }

    /// Allocates a new id for a group, which replaces any earlier one.
    pub(crate) fn renew(&self, name: &GroupName) -> GroupId {
        let mut names = self.0.borrow_mut();
        names.push(name.clone());
        GroupId(names.len() as u32 - 1)
    }

    pub fn name(&self, group: GroupId) -> GroupName {
        self.0.borrow()[group.0 as usize].clone()
    }
}

/// A [`Node`] with global group ids. Its methods correspond to the node's.
#[derive(Debug)]
pub struct Member {
    pub(crate) node: Node,
    /// The names of its groups, by their local ids.
    pub(crate) names: Names,
    /// The disk's last [`Event::DiskFull`].
    pub(crate) is_disk_full: bool,
    numbers: Numbers,
    /// The number of configured groups, whose ids are the same on every node.
    fixed: u32,
    /// The global ids of the groups that it has opened, in order.
    opened: Vec<GroupId>,
    /// The local id of each open assigned group.
    own: BTreeMap<GroupId, GroupId>,
}

impl Member {
    /// Wraps a node, whose groups then have the global ids of `numbers`.
    pub fn new(node: Node, numbers: Numbers) -> Self {
        let fixed = node.config().groups.len() as u32;
        Self {
            names: Names::new(&node),
            is_disk_full: false,
            node,
            numbers,
            fixed,
            opened: Vec::new(),
            own: BTreeMap::new(),
        }
    }

    pub(crate) fn own(&self, group: GroupId) -> GroupId {
        if group.0 < self.fixed { group } else { self.own.get(&group).copied().unwrap_or(UNUSED) }
    }

    /// Passes an event with global ids to the node.
    pub fn handle(&mut self, now: Time, mut event: Event) {
        if let Event::Opened { group, .. }
        | Event::Request { group, .. }
        | Event::WriteFailed { group, .. }
        | Event::StoreFailed { group, .. }
        | Event::StoreSynced { group, .. }
        | Event::Applied { group, .. }
        | Event::SnapshotTaken { group, .. }
        | Event::Machine { group, .. }
        | Event::Corrupt { group, .. }
        | Event::CompactLog(group) = &mut event
        {
            *group = self.own(*group);
        }
        if let Event::ServersNamed(servers) = &event {
            self.names.add_servers(servers);
        } else if let Event::DiskFull(is_full) = event {
            self.is_disk_full = is_full;
        }
        self.node.handle(now, event);
    }

    /// The node's next command, with global ids.
    pub fn poll(&mut self) -> Option<Command> {
        let mut command = self.node.poll()?;
        if let Command::OpenGroup { group, name, .. } = &mut command {
            let number = self.numbers.of(name);
            self.opened.push(number);
            self.own.insert(number, *group);
            self.names.opened(&self.node, *group, name);
        } else if let Command::CloseGroup(group) = command {
            self.names.closed(group);
        }
        let group = match &mut command {
            Command::Write { group, .. }
            | Command::Load { group, .. }
            | Command::Store { group, .. }
            | Command::SyncStore { group, .. }
            | Command::Read { group, .. }
            | Command::ReadSummaries { group, .. }
            | Command::Page { group, .. }
            | Command::Pin { group, .. }
            | Command::Apply { group, .. }
            | Command::ApplySnapshot { group, .. }
            | Command::ApplySnapshotPart { group, .. }
            | Command::LoadSnapshot { group, .. }
            | Command::Checkpoint { group, .. }
            | Command::OpenGroup { group, .. }
            | Command::CloseGroup(group)
            | Command::SetAside(group)
            | Command::Reopen(group)
            | Command::Report { group: Some(group), .. } => group,
            _ => return Some(command),
        };
        if let Some(place) = group.0.checked_sub(self.fixed) {
            *group = self.opened[place as usize];
        }
        if let Command::CloseGroup(group) = &command {
            self.own.remove(group);
        }
        Some(command)
    }

    /// As `Node::work`.
    pub fn work(&self) -> jetwake::status::Work {
        self.node.work()
    }

    /// As `Node::deadline`.
    pub fn deadline(&self) -> Option<(Time, Wake)> {
        self.node.deadline()
    }

    /// The status of the group with this global id.
    pub fn status(&self, group: GroupId) -> Option<Status> {
        self.node.status(self.own(group))
    }

    /// Its last applied record.
    pub fn applied(&self, group: GroupId) -> Option<Index> {
        self.node.applied(self.own(group))
    }

    /// Its health.
    pub fn health(&self, group: GroupId, now: Time) -> Option<Health> {
        self.node.health(self.own(group), now)
    }

    /// Its consumer, if it is a consumer's group.
    pub fn consumer(&self, group: GroupId) -> Option<&Consumer> {
        self.node.consumer(self.own(group))
    }

    /// As `Node::check_invariants`.
    pub fn check_invariants(&self) -> Result<(), InvariantViolation> {
        self.node.check_invariants()
    }

    pub(crate) fn reached_storage_limit(&self) -> Option<&'static str> {
        self.node.reached_storage_limit()
    }

    /// As `Node::catchup_bytes`.
    pub const fn catchup_bytes(&self) -> u64 {
        self.node.catchup_bytes()
    }

    /// As `Node::assignments`.
    pub fn assignments(&self) -> Option<&Assignments> {
        self.node.assignments()
    }

    /// Whether it has opened this assigned group, and not closed it.
    pub fn has_open(&self, group: GroupId) -> bool {
        self.own.contains_key(&group)
    }
}
