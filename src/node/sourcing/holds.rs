//! Keeps a work queue or interest stream from removing messages that a mirror or source in this
//! cluster has yet to commit.
//!
//! The assignments say which links an origin has, and each link's requests how far it has got. A
//! link that the origin's leader has not heard from holds every message.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::exchange::Request;
use super::{is_local, stream_of};
use crate::cluster::assignments::StreamKey;
use crate::ids::{GroupId, Sequence};
use crate::node::Node;
use crate::stream::source_key;
use crate::wire::RetentionPolicy;

/// The name of a link's stream, and its [`source_key`].
pub(super) type Holder = (String, String);

#[derive(Debug, Default)]
pub(super) struct Holds {
    /// For each origin, the sequence through which each of its links needs nothing more.
    by_origin: BTreeMap<StreamKey, BTreeMap<Holder, Sequence>>,
    /// The links of each stream, with their origins.
    by_stream: BTreeMap<StreamKey, Vec<(StreamKey, Holder)>>,
}

impl Node {
    /// Follows a change to a stream's assignment. The stream may be a new one of the same name, so
    /// the progress of all links to and from it becomes unknown.
    pub(super) fn reassign_holds(&mut self, key: &StreamKey) {
        let assigned = self.assignments().and_then(|all| all.stream(key));
        let config = assigned.map(|assigned| &assigned.assignment.config);
        let sources = config.into_iter().flat_map(|it| it.mirror.iter().chain(&it.sources));
        let links = sources.filter(|source| is_local(source, &self.config.domain)).map(|source| {
            let origin = StreamKey { account: key.account.clone(), name: source.name.clone() };
            (origin, (key.name.clone(), source_key(source)))
        });
        let links: Vec<_> = links.collect();
        for (origin, holder) in self.sourcing.holds.by_stream.remove(key).unwrap_or_default() {
            let by_origin = &mut self.sourcing.holds.by_origin;
            by_origin.get_mut(&origin).map(|holders| holders.remove(&holder));
            if by_origin.get(&origin).is_some_and(BTreeMap::is_empty) {
                by_origin.remove(&origin);
            }
            if let Some(id) = self.assigned_stream(&origin) {
                self.note_for_retention(id);
            }
        }
        let Holds { by_origin, by_stream } = &mut self.sourcing.holds;
        by_origin.get_mut(key).into_iter().flatten().for_each(|(_, at)| *at = Sequence::ZERO);
        for (origin, holder) in links {
            by_origin.entry(origin.clone()).or_default().insert(holder.clone(), Sequence::ZERO);
            by_stream.entry(key.clone()).or_default().push((origin, holder));
        }
    }

    /// Whether a stream's retention depends on its links.
    pub(super) fn has_holds(&self, id: GroupId) -> bool {
        let stream = self.group_at(id).and_then(stream_of);
        stream.is_some_and(|stream| stream.config().retention != RetentionPolicy::Limits)
    }

    /// Records that a request's link needs none of an origin's messages up to a sequence.
    pub(super) fn release_hold(&mut self, id: GroupId, request: &Request, through: Sequence) {
        let key = self.assigned.stream_of(id).filter(|_| self.has_holds(id));
        let holders = key.and_then(|key| self.sourcing.holds.by_origin.get_mut(key));
        if let Some(at) = holders.and_then(|holders| holders.get_mut(&request.holder))
            && *at < through
        {
            *at = through;
            self.note_for_retention(id);
        }
    }

    /// The last sequence that a stream's links let it remove; `None` if it has no links.
    pub(in crate::node) fn copied_by_all(&self, id: GroupId) -> Option<Sequence> {
        let holders = self.sourcing.holds.by_origin.get(self.assigned.stream_of(id)?)?;
        holders.values().min().copied()
    }
}
