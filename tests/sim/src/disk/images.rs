//! The copies that a disk sets aside, and images of the whole disk.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use jetwake::DeclaredRestore;
use jetwake::command::LogChange;
use jetwake::event::AsideCopy;
use jetwake::ids::{GroupId, GroupName, Sequence};

use super::{Disk, GroupDisk};

/// The contents of a stopped machine's disk.
#[derive(Clone, Debug)]
pub(crate) struct Image {
    groups: BTreeMap<GroupId, GroupDisk>,
    aside: Vec<(AsideCopy, GroupDisk)>,
    wiped: BTreeSet<GroupId>,
    pub(crate) generations: Bytes,
}

impl Disk {
    pub(crate) fn image(&self) -> Image {
        Image {
            groups: self.groups.clone(),
            aside: self.aside.clone(),
            wiped: self.wiped.clone(),
            generations: self.generations.clone(),
        }
    }

    pub(crate) fn restore(&mut self, image: Image) {
        self.groups = image.groups;
        self.aside = image.aside;
        self.wiped = image.wiped;
        self.generations = image.generations;
    }

    /// Marks the disk of a stopped machine as restored.
    pub(crate) fn declare_restore(&mut self, declaration: DeclaredRestore, configured: u32) {
        // A configured group that has written nothing counts as stored and intact.
        (0..configured).for_each(|group| _ = self.groups.entry(GroupId(group)).or_default());
        let in_files = self.groups.iter_mut().filter(|(group, _)| !self.in_memory.contains(group));
        for (_, GroupDisk { log, .. }) in in_files {
            let stored =
                log.current().standing().cloned().unwrap_or(jetwake::event::RecoveryStatus::Whole);
            log.write(LogChange::Standing(declaration.status(stored)));
            log.sync(usize::MAX);
        }
        self.generations = declaration.generations(self.generations.clone());
    }

    /// Removes what belongs to no group.
    pub(crate) fn clear_rest(&mut self) {
        self.generations.clear();
        self.aside.clear();
    }

    /// Empties a group, and keeps its data if it has messages in files.
    pub(crate) fn set_aside(&mut self, group: GroupId, name: GroupName) {
        let removed = self.groups.remove(&group).filter(|_| !self.in_memory.contains(&group));
        self.erase(group);
        let Some(GroupDisk { mut log, mut store, .. }) = removed else { return };
        log.sync(usize::MAX);
        store.sync(usize::MAX);
        let messages = store.durable().messages();
        if let Some(last) = messages.keys().next_back() {
            let own = format!("{name}.aside-{last}");
            let copy = AsideCopy::new(name, own, messages.len() as u64, *last);
            self.aside.push((copy, GroupDisk { log, store, ..GroupDisk::default() }));
        }
    }

    /// Removes a closed stream's last messages, and keeps them as a copy.
    pub(crate) fn cut_stream(&mut self, group: GroupId, name: GroupName, after: Sequence) {
        let Some(GroupDisk { log, store, .. }) = self.groups.get_mut(&group) else { return };
        log.sync(usize::MAX);
        store.sync(usize::MAX);
        let mut tail = store.clone();
        tail.for_each_copy(|store| store.data.messages.retain(|sequence, _| *sequence > after));
        store.for_each_copy(|store| store.cut(after));
        let messages = tail.durable().messages();
        if let Some(last) = messages.keys().next_back() {
            let own = format!("{name}.aside-{last}");
            let copy = AsideCopy::new(name, own, messages.len() as u64, *last);
            self.aside.push((copy, GroupDisk { store: tail, ..GroupDisk::default() }));
        }
    }

    pub(crate) fn copies(&self) -> Vec<AsideCopy> {
        self.aside.iter().map(|(copy, _)| copy.clone()).collect()
    }

    pub(crate) fn reinstate(&mut self, group: GroupId, copy: &AsideCopy) {
        // An engine has its own names for the copies.
        let is_meant = |(it, _): &(AsideCopy, _)| it.group == copy.group && it.last == copy.last;
        if let Some(at) = self.aside.iter().position(is_meant) {
            self.groups.insert(group, self.aside.remove(at).1);
        }
    }
}
