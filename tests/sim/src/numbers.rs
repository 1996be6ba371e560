//! One number for each group in the whole simulation.
//!
//! A node numbers the groups that the meta group assigns to it as it opens them: another node does so in
//! another order, and so does the same one after a restart. Here a group is told by its name, and its number
//! is put in the place of the node's own on all that goes in and comes out.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use jetwake::cluster::assignments::Assignments;
use jetwake::command::Command;
use jetwake::consumer::Consumer;
use jetwake::event::Event;
use jetwake::ids::{GroupId, GroupName, Index};
use jetwake::node::{Node, Unsound, Wake};
use jetwake::raft::{Health, Status};
use jetwake::time::Time;

/// A group that no node has.
const NOBODYS: GroupId = GroupId(u32::MAX);

/// The numbers of all groups; every node shares them.
#[derive(Clone, Debug, Default)]
pub struct Numbers(Rc<RefCell<Vec<GroupName>>>);

impl Numbers {
    /// Those of the groups that every node is told of before it starts.
    pub fn new(names: Vec<GroupName>) -> Self {
        Self(Rc::new(RefCell::new(names)))
    }

    /// The number of a group, if it has one.
    pub fn find(&self, name: &GroupName) -> Option<GroupId> {
        let place = self.0.borrow().iter().rposition(|known| known == name);
        place.map(|place| GroupId(place as u32))
    }

    /// The number of a group; the next if it has none.
    pub fn of(&self, name: &GroupName) -> GroupId {
        self.find(name).unwrap_or_else(|| self.renew(name))
    }

    /// Gives a group the next number, in the place of any that it had.
    pub(crate) fn renew(&self, name: &GroupName) -> GroupId {
        let mut names = self.0.borrow_mut();
        names.push(name.clone());
        GroupId(names.len() as u32 - 1)
    }

    /// The name of a group.
    pub fn name(&self, group: GroupId) -> GroupName {
        self.0.borrow()[group.0 as usize].clone()
    }
}

/// A node whose groups have the numbers that they have everywhere.
#[derive(Debug)]
pub struct Member {
    node: Node,
    numbers: Numbers,
    /// Groups that it was told of before it started; their numbers are the same everywhere.
    fixed: u32,
    /// The groups that it opened, in order.
    opened: Vec<GroupId>,
    /// The numbers that it gave to those that are open.
    own: BTreeMap<GroupId, GroupId>,
}

impl Member {
    /// A node that has just started.
    pub fn new(node: Node, numbers: Numbers) -> Self {
        let fixed = node.config().groups.len() as u32;
        Self { node, numbers, fixed, opened: Vec::new(), own: BTreeMap::new() }
    }

    fn own(&self, group: GroupId) -> GroupId {
        match group.0 < self.fixed {
            true => group,
            false => self.own.get(&group).copied().unwrap_or(NOBODYS),
        }
    }

    /// As [`Node::handle`].
    pub fn handle(&mut self, now: Time, mut event: Event) {
        if let Event::Opened { group, .. }
        | Event::Request { group, .. }
        | Event::WriteFailed { group, .. }
        | Event::StoreFailed { group, .. }
        | Event::StoreSynced { group, .. }
        | Event::Applied { group, .. }
        | Event::SnapshotTaken { group, .. }
        | Event::Machine { group, .. }
        | Event::Assigned { group, .. }
        | Event::SelfManaged { group }
        | Event::Corrupt { group, .. }
        | Event::CompactLog(group)
        | Event::ConfigurationLogged { group } = &mut event
        {
            *group = self.own(*group);
        }
        self.node.handle(now, event);
    }

    /// As [`Node::poll`].
    pub fn poll(&mut self) -> Option<Command> {
        let mut command = self.node.poll()?;
        if let Command::OpenGroup { group, name, .. } = &mut command {
            let number = self.numbers.of(name);
            self.opened.push(number);
            self.own.insert(number, *group);
        }
        let group = match &mut command {
            Command::Write { group, .. }
            | Command::Load { group, .. }
            | Command::Store { group, .. }
            | Command::SyncStore { group, .. }
            | Command::Read { group, .. }
            | Command::ReadSummaries { group, .. }
            | Command::Apply { group, .. }
            | Command::ApplySnapshot { group, .. }
            | Command::ApplySnapshotPart { group, .. }
            | Command::LoadSnapshot { group, .. }
            | Command::Checkpoint { group, .. }
            | Command::OpenGroup { group, .. }
            | Command::CloseGroup(group)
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

    /// As [`Node::deadline`].
    pub fn deadline(&self) -> Option<(Time, Wake)> {
        self.node.deadline()
    }

    /// As [`Node::status`].
    pub fn status(&self, group: GroupId) -> Option<Status> {
        self.node.status(self.own(group))
    }

    /// As [`Node::applied`].
    pub fn applied(&self, group: GroupId) -> Option<Index> {
        self.node.applied(self.own(group))
    }

    /// As [`Node::health`].
    pub fn health(&self, group: GroupId, now: Time) -> Option<Health> {
        self.node.health(self.own(group), now)
    }

    /// As [`Node::consumer`].
    pub fn consumer(&self, group: GroupId) -> Option<&Consumer> {
        self.node.consumer(self.own(group))
    }

    /// As [`Node::check_invariants`].
    ///
    /// # Errors
    /// As that says.
    pub fn check_invariants(&self) -> Result<(), Unsound> {
        self.node.check_invariants()
    }

    /// As [`Node::catchup_bytes`].
    pub const fn catchup_bytes(&self) -> u64 {
        self.node.catchup_bytes()
    }

    /// As [`Node::assignments`].
    pub fn assignments(&self) -> Option<&Assignments> {
        self.node.assignments()
    }

    /// Whether it has a group open that the meta group assigned to it.
    pub fn has_open(&self, group: GroupId) -> bool {
        self.own.contains_key(&group)
    }
}
