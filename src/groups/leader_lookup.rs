//! Asks a stream or consumer for its leader before it is scaled down, if the meta leader has no
//! replica that knows it.
//!
//! Upstream: `jsClusteredStreamUpdateRequest` in `server/jetstream_cluster.go`.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::Deserialize;

use super::Groups;
use super::meta::ApiChange;
use crate::ids::{GroupId, PeerId};
use crate::subject::{Subject, info_reply_subject};
use crate::time::{Duration, Time};
use crate::wire::{ClusterInfo, read_json};

/// The time after which the change goes on without a response.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The changes that wait for a response, by inbox. At most `Limits::meta_requests` do.
#[derive(Debug, Default)]
pub(super) struct LeaderLookups(BTreeMap<Subject, Lookup>);

#[derive(Debug)]
struct Lookup {
    change: ApiChange,
    until: Time,
}

#[derive(Deserialize)]
struct Info {
    cluster: ClusterInfo,
}

impl LeaderLookups {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.0.values().map(|lookup| lookup.until).min()
    }

    pub(super) fn awaits(&self, inbox: &Subject) -> bool {
        self.0.contains_key(inbox)
    }

    /// Sends an info request to `subject`, and proposes the change after the response.
    pub(super) fn begin(groups: &mut Groups, meta: GroupId, subject: Subject, change: ApiChange) {
        if groups.lookups.0.len() >= groups.config.limits.meta_requests {
            return change.propose(groups, None);
        }
        let inbox = info_reply_subject(&mut groups.random);
        groups.out.subscribe(meta, inbox.clone());
        groups.out.publish(subject, Some(inbox.clone()), Bytes::new());
        groups.lookups.0.insert(inbox, Lookup { change, until: groups.now + TIMEOUT });
    }

    pub(super) fn receive(groups: &mut Groups, inbox: &Subject, payload: &Bytes) {
        let info: Option<Info> = read_json("info", payload, &groups.config.limits).ok();
        let leader = info.map(|info| info.cluster.leader).filter(|name| !name.is_empty());
        Self::finish(groups, inbox, leader.map(|name| PeerId::from_name(&name)));
    }

    pub(super) fn expire(groups: &mut Groups) {
        let due = groups.lookups.0.iter().filter(|(_, lookup)| lookup.until <= groups.now);
        for inbox in due.map(|(inbox, _)| inbox.clone()).collect::<Vec<_>>() {
            Self::finish(groups, &inbox, None);
        }
    }

    fn finish(groups: &mut Groups, inbox: &Subject, leader: Option<PeerId>) {
        if let Some(Lookup { change, .. }) = groups.lookups.0.remove(inbox) {
            groups.out.unsubscribe(inbox);
            change.propose(groups, leader);
        }
    }
}
