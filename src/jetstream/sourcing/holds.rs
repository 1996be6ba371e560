//! Keeps a work queue or interest stream from removing messages that a mirror or source in this
//! cluster has yet to commit.
//!
//! The assignments say which links an origin has, and each link's requests how far it has got. A
//! link that the origin's leader has not heard from holds every message that it matches.

use alloc::vec::Vec;

use super::{Sourcing, is_local, link};
use crate::cluster::assignments::StreamKey;
use crate::groups::Groups;
use crate::ids::{GroupId, Sequence};
use crate::internal::sorted::SortedMap;
use crate::stream::index::{Filters, StreamIndex};
use crate::stream::source_key;
use crate::wire::control::{Holder, Request};
use crate::wire::{GoTime, RetentionPolicy, StreamSource};

/// The messages of an origin that one link wants, and its progress.
#[derive(Debug)]
pub(crate) struct Hold {
    pub(crate) filters: Filters,
    /// The sequence through which the link needs nothing more.
    pub(crate) through: Sequence,
    start: Sequence,
    start_time: Option<GoTime>,
}

impl Hold {
    fn new(source: &StreamSource) -> Self {
        Self {
            filters: Filters::new(link::filters(source)),
            through: Sequence::ZERO,
            start: Sequence::new(source.opt_start_seq),
            start_time: source.opt_start_time.filter(|_| source.opt_start_seq == 0),
        }
    }

    /// Whether the link's stream has committed a copy of this stored message.
    pub(crate) fn has_copied(&self, index: &StreamIndex, sequence: Sequence) -> bool {
        let time = index.get(sequence).map(|message| GoTime::from_unix_nanos(message.timestamp));
        (self.start..=self.through).contains(&sequence)
            && time >= self.start_time
            && index.subject_of(sequence).is_some_and(|(subject, _)| self.filters.matches(subject))
    }
}

#[derive(Debug, Default)]
pub(super) struct Holds {
    /// The links of each origin.
    by_origin: SortedMap<StreamKey, SortedMap<Holder, Hold>>,
    /// The links of each stream, with their origins.
    by_stream: SortedMap<StreamKey, Vec<(StreamKey, Holder)>>,
}

impl Sourcing {
    /// The links in this cluster that copy a stream.
    pub(crate) fn holds_on(&self, origin: &StreamKey) -> &SortedMap<Holder, Hold> {
        static NONE: SortedMap<Holder, Hold> = SortedMap::new();
        self.holds.by_origin.get(origin).unwrap_or(&NONE)
    }

    /// Follows a change to a stream's assignment. The stream may be a new one of the same name, so
    /// the progress of all links to and from it becomes unknown.
    pub(super) fn reassign_holds(&mut self, groups: &Groups, key: &StreamKey) {
        let assigned = groups.assignment(key);
        let config = assigned.map(|assigned| &assigned.assignment.config);
        // A durable consumer keeps its messages itself.
        let sources = config.into_iter().flat_map(|it| it.origins_with_consumers());
        let sources = sources.filter_map(|(source, consumer)| consumer.is_none().then_some(source));
        let links =
            sources.filter(|source| is_local(source, &groups.config.domain)).map(|source| {
                let origin = StreamKey { account: key.account.clone(), name: source.name.clone() };
                (origin, (key.name.clone(), source_key(source, None)), Hold::new(source))
            });
        let links: Vec<_> = links.collect();
        for (origin, holder) in self.holds.by_stream.remove(key).unwrap_or_default() {
            let by_origin = &mut self.holds.by_origin;
            by_origin.get_mut(&origin).map(|holders| holders.remove(&holder));
            if by_origin.get(&origin).is_some_and(SortedMap::is_empty) {
                by_origin.remove(&origin);
            }
            if let Some(id) = groups.assigned_stream(&origin) {
                self.released.push(id);
            }
        }
        let Holds { by_origin, by_stream } = &mut self.holds;
        for (_, hold) in by_origin.get_mut(key).into_iter().flatten() {
            hold.through = Sequence::ZERO;
        }
        for (origin, holder, hold) in links {
            by_origin.entry(origin.clone()).or_default().insert(holder.clone(), hold);
            by_stream.entry(key.clone()).or_default().push((origin, holder));
        }
    }

    /// Whether an origin still keeps messages for a link that its request reports as copied.
    pub(super) fn holds_back(&self, groups: &Groups, id: GroupId, request: &Request) -> bool {
        let holders = groups.assigned.stream_of(id).and_then(|key| self.holds.by_origin.get(key));
        let hold = holders.and_then(|holders| holders.get(&request.holder));
        hold.is_some_and(|hold| hold.through < request.committed)
    }

    /// Records that a request's link needs none of an origin's messages up to a sequence.
    pub(super) fn release_hold(
        &mut self,
        groups: &Groups,
        id: GroupId,
        request: &Request,
        through: Sequence,
    ) {
        let key = groups.assigned.stream_of(id).filter(|_| has_holds(groups, id));
        let holders = key.and_then(|key| self.holds.by_origin.get_mut(key));
        if let Some(hold) = holders.and_then(|holders| holders.get_mut(&request.holder))
            && hold.through < through
        {
            hold.through = through;
            self.released.push(id);
        }
    }
}

/// Whether a stream's retention depends on its links.
pub(super) fn has_holds(groups: &Groups, id: GroupId) -> bool {
    let stream = groups.stream(id);
    stream.is_some_and(|stream| stream.config().retention != RetentionPolicy::Limits)
}
