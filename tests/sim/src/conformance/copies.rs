//! Checks the commands with which a node recovers groups: it sets replicas aside, brings them back, and
//! stores its generations.

use jetwake::command::Command;
use jetwake::event::{AsideCopy, Event};
use jetwake::ids::GroupId;
use jetwake::time::Time;

use super::Rule;
use super::changes::bytes;
use super::run::{Checked, Run};

impl Run<'_> {
    pub(super) fn set_aside(&mut self, at: usize, group: GroupId) -> Checked {
        self.settle()?;
        self.submit(format!("set {group} aside"), Command::SetAside(group));
        self.groups[at].empty(Rule::GroupsAreSetAside);
        self.await_opened(at, group)?;
        self.write_later()
    }

    pub(super) fn reopen(&mut self, at: usize, group: GroupId) -> Checked {
        self.submit(format!("reopen {group}"), Command::Reopen(group));
        self.await_opened(at, group)
    }

    pub(super) fn store_generations(&mut self) -> Checked {
        self.generations = bytes(&mut self.dice, 32 << 10);
        self.submit(
            "store generations".into(),
            Command::StoreGenerations(self.generations.clone()),
        );
        self.await_match("the generations", |it| {
            matches!(it, Event::GenerationsStored).then_some(())
        })
    }

    /// Sets an assigned group aside in one of three ways, and may bring its copy back.
    pub(super) fn check_copy(&mut self, at: usize, group: GroupId) -> Checked {
        self.sync_store(at, group);
        self.settle()?;
        let (before, mut original) = (self.list_copies()?, self.groups[at].clone());
        self.close_aside(at, group)?;
        let (name, messages) = (&original.name, original.store().messages.len() as u64);
        if messages > 0 && self.disk.keeps_copies() {
            let is_new = |it: &AsideCopy| {
                it.group == *name && it.name != name.as_str() && !before.contains(it)
            };
            let copy =
                self.list_copies()?.into_iter().find(is_new).filter(|it| it.messages == messages);
            let what = format!("no new copy of {name} with {messages} messages is listed");
            let copy = copy.ok_or((Rule::CopiesAreListed, what))?;
            if self.dice.chance(700_000) {
                self.submit(format!("reinstate {}", copy.name), Command::Reinstate(copy));
                original.id = None;
                self.groups[at] = original;
            }
        }
        self.write_later()?;
        if self.dice.chance(500_000) {
            self.restart(true)?;
        }
        self.open(at)
    }

    fn close_aside(&mut self, at: usize, group: GroupId) -> Checked {
        let name = self.groups[at].name.clone();
        let others = self.groups.iter().map(|it| it.name.clone()).filter(|it| *it != name);
        let commands = match self.dice.below(3) {
            0 => vec![Command::SetAsideUnassigned { assigned: others.collect() }],
            1 => vec![
                Command::SetAsideIfWritten { name: name.clone(), since: Time::ZERO },
                Command::EraseGroup(name),
            ],
            _ => self.set_aside(at, group).map(|()| Vec::new())?,
        };
        for command in [Command::CloseGroup(group)].into_iter().chain(commands) {
            self.submit(format!("{command:?}"), command);
        }
        self.groups[at].empty(Rule::GroupsAreSetAside);
        Ok(())
    }

    fn list_copies(&mut self) -> Checked<Vec<AsideCopy>> {
        self.submit("list the copies".into(), Command::ListCopies);
        self.await_match("the list of copies", |event| match event {
            Event::Copies(copies) => Some(copies.clone()),
            _ => None,
        })
    }
}
