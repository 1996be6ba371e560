//! Indexes of the assigned streams, so that the meta leader decides on a new one without scanning
//! all others.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::assignments::{Assigned, StreamKey};
use crate::ids::PeerId;
use crate::internal::filter_tree::FilterTree;
use crate::internal::sorted::SortedMap;

/// The subjects of each account's streams, and the load of each server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StreamIndex {
    /// The names of the streams that capture each subject, in order, by account.
    subjects: SortedMap<String, FilterTree<Vec<String>>>,
    /// The number of each server's streams that are not offline, and of the replicated among them.
    load: SortedMap<PeerId, (u64, u64)>,
    /// The sum of [`digest`] over all streams.
    pub(super) digest: u64,
}

/// A hash of a stream's name and subjects.
fn digest(key: &StreamKey, stream: &Assigned) -> u64 {
    let text = format!("{} {}", key.name, stream.assignment.config.subjects.join(" "));
    u64::from_le_bytes(*PeerId::from_name(&text).as_bytes())
}

impl StreamIndex {
    pub(super) fn add(&mut self, key: &StreamKey, stream: &Assigned) {
        self.digest = self.digest.wrapping_add(digest(key, stream));
        let tree = self.subjects.entry(key.account.clone()).or_default();
        for subject in &stream.assignment.config.subjects {
            let mut names = tree.remove(subject.as_bytes()).unwrap_or_default();
            names.insert(names.partition_point(|name| *name < key.name), key.name.clone());
            tree.insert(subject.as_bytes(), names);
        }
        if tree.is_empty() {
            self.subjects.remove(&key.account);
        }
        let peers = &stream.assignment.group.peers;
        for peer in peers.iter().filter(|_| stream.offline().is_none()) {
            let (streams, replicated) = self.load.entry(*peer).or_default();
            *streams += 1;
            *replicated += u64::from(peers.len() > 1);
        }
    }

    /// Removes a stream that is unchanged since it was added.
    pub(super) fn remove(&mut self, key: &StreamKey, stream: &Assigned) {
        self.digest = self.digest.wrapping_sub(digest(key, stream));
        let tree = self.subjects.entry(key.account.clone()).or_default();
        for subject in &stream.assignment.config.subjects {
            let mut names = tree.remove(subject.as_bytes()).unwrap_or_default();
            names.retain(|name| *name != key.name);
            if !names.is_empty() {
                tree.insert(subject.as_bytes(), names);
            }
        }
        if tree.is_empty() {
            self.subjects.remove(&key.account);
        }
        let peers = &stream.assignment.group.peers;
        for peer in peers.iter().filter(|_| stream.offline().is_none()) {
            if let Some((streams @ 2.., replicated)) = self.load.remove(peer) {
                self.load.insert(*peer, (streams - 1, replicated - u64::from(peers.len() > 1)));
            }
        }
    }

    pub(super) fn load(&self, peer: &PeerId) -> (u64, u64) {
        self.load.get(peer).copied().unwrap_or_default()
    }

    pub(super) fn any_overlapping(
        &self,
        account: &str,
        filter: &[u8],
        counts: &dyn Fn(&str) -> bool,
    ) -> bool {
        let any = |names: &Vec<String>| names.iter().any(|name| counts(name));
        self.subjects.get(account).is_some_and(|tree| tree.any_overlapping(filter, &any))
    }
}
