//! The copies that a disk sets aside, and images of the whole disk.

use bytes::Bytes;
use jetwake::event::AsideCopy;
use jetwake::ids::{GroupId, GroupName};
use jetwake::sorted::{SortedMap, SortedSet};

use super::{Disk, GroupDisk};

/// The contents of a stopped machine's disk.
#[derive(Clone, Debug)]
pub(crate) struct Image {
    groups: SortedMap<GroupId, GroupDisk>,
    aside: Vec<(AsideCopy, GroupDisk)>,
    wiped: SortedSet<GroupId>,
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
