//! The [imports and mappings](crate::Sharing) that a router applies, by the accounts that they concern.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use jetwake::internals::FilterTree;
use jetwake::subject::{collide, is_subset, matches};

use crate::accounts::{Accounts, Space};
use crate::envelope::RoutingSubject;
use crate::mappings::Mappings;
use crate::sharing::{Grant, Sharing, SharingKind};
use crate::{ResponseType, Rules, User};

/// The header by which a service learns the account of a request's sender.
pub(crate) const REQUEST_INFO: &str = "Nats-Request-Info";

/// An import between two spaces.
#[derive(Clone, Debug)]
pub(crate) struct Bridge {
    pub(crate) importer: Space,
    pub(crate) exporter: Space,
    pub(crate) grant: Arc<Grant>,
}

impl Bridge {
    /// The account in which a message is published, and the one that it enters.
    pub(crate) fn ends(&self) -> (Space, Space) {
        match self.grant.kind {
            SharingKind::Stream => (self.exporter, self.importer),
            SharingKind::Service => (self.importer, self.exporter),
        }
    }

    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.grant, &other.grant)
    }

    /// The subject that a message gets in the account that it enters, before any mapping there.
    pub(crate) fn rename<'a>(&self, subject: RoutingSubject<'a>) -> Cow<'a, [u8]> {
        match self.grant.kind {
            SharingKind::Stream => self.grant.rename.to_local(subject.0),
            SharingKind::Service => self.grant.rename.to_remote(subject.0),
        }
    }
}

/// One subject's way through an import. It is the right on which responses and held messages depend.
#[derive(Clone, Debug)]
pub(crate) struct Passage {
    bridge: Bridge,
    subject: Bytes,
    /// The subject with which the message was published, if it has crossed other imports before.
    start: Option<Bytes>,
}

impl Passage {
    pub(crate) fn new(bridge: &Bridge, subject: RoutingSubject<'_>) -> Self {
        Self { bridge: bridge.clone(), subject: Bytes::copy_from_slice(&subject), start: None }
    }

    /// The same passage, of a message that was published in an earlier account.
    pub(crate) fn after(self, published: RoutingSubject<'_>) -> Self {
        Self { start: Some(Bytes::copy_from_slice(&published)), ..self }
    }

    /// The subject that the sender's permissions have allowed.
    pub(crate) fn published_subject(&self) -> &Bytes {
        self.start.as_ref().unwrap_or(&self.subject)
    }

    /// The memory of its subjects.
    pub(crate) fn bytes(&self) -> usize {
        self.subject.len() + self.start.as_ref().map_or(0, Bytes::len)
    }

    /// The subject in the account that the message leaves.
    pub(crate) const fn subject(&self) -> &Bytes {
        &self.subject
    }
}

/// The part that one account has in the imports. Positions are those in [`Imports::bridges`].
#[derive(Debug, Default)]
struct Member {
    /// The streams that it imports.
    streams: Vec<usize>,
    /// The services that it imports, by their local filters.
    services: FilterTree<Vec<usize>>,
    /// Whether another account imports one of its streams.
    exports_streams: bool,
    has_callout: bool,
    mappings: Option<Arc<Mappings>>,
}

#[derive(Debug, Default)]
pub(crate) struct Imports {
    bridges: Vec<Bridge>,
    members: BTreeMap<Space, Member>,
}

impl Imports {
    /// Gives a space to each account that has none yet.
    pub(crate) fn new(sharing: &Sharing, accounts: &mut Accounts) -> Self {
        let mut space = |name: &str| match name == sharing.system_account {
            true => Space::System,
            false => accounts.space_of(name),
        };
        let Self { mut bridges, mut members } = Self::default();
        for (name, mappings) in &sharing.mappings {
            members.entry(space(name)).or_default().mappings = Some(Arc::clone(mappings));
        }
        for name in &sharing.callouts {
            members.entry(space(name)).or_default().has_callout = true;
        }
        for (position, grant) in sharing.grants.iter().enumerate() {
            let importer = space(&grant.importer);
            let exporter = space(&grant.exporter);
            let Member { streams, services, .. } = members.entry(importer).or_default();
            if grant.kind == SharingKind::Stream {
                streams.push(position);
                members.entry(exporter).or_default().exports_streams = true;
            } else {
                let filter = grant.rename.local().as_bytes();
                let mut positions = services.remove(filter).unwrap_or_default();
                positions.push(position);
                services.insert(filter, positions);
            }
            bridges.push(Bridge { importer, exporter, grant: Arc::clone(grant) });
        }
        Self { bridges, members }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.bridges.is_empty()
    }

    pub(crate) fn bridge(&self, position: usize) -> &Bridge {
        &self.bridges[position]
    }

    #[inline]
    pub(crate) fn mappings(&self, space: Space) -> Option<&Mappings> {
        self.members.get(&space)?.mappings.as_deref()
    }

    pub(crate) fn has_callout(&self, space: Space) -> bool {
        self.members.get(&space).is_some_and(|member| member.has_callout)
    }

    pub(crate) fn exports_streams(&self, space: Space) -> bool {
        self.members.get(&space).is_some_and(|member| member.exports_streams)
    }

    /// The positions of the streams that an account imports.
    pub(crate) fn streams(&self, importer: Space) -> &[usize] {
        self.members.get(&importer).map_or(&[], |member| &member.streams)
    }

    /// The positions of the services that an account imports under a subject.
    pub(crate) fn services(&self, importer: Space, subject: RoutingSubject<'_>) -> Vec<usize> {
        let mut found = Vec::new();
        if let Some(member) = self.members.get(&importer) {
            member.services.matching(&subject, &mut |positions| found.extend(positions));
        }
        found
    }

    pub(crate) fn is_service(&self, importer: Space, subject: RoutingSubject<'_>) -> bool {
        !self.services(importer, subject).is_empty()
    }

    pub(crate) fn all_services(&self) -> impl Iterator<Item = &Bridge> {
        self.bridges.iter().filter(|bridge| bridge.grant.kind == SharingKind::Service)
    }

    /// The filters under which an account imports services or maps subjects.
    pub(crate) fn entrances(&self, space: Space) -> impl Iterator<Item = &str> {
        let services = self.all_services().filter(move |bridge| bridge.importer == space);
        let mapped = self.mappings(space).into_iter().flat_map(Mappings::sources);
        services.map(|bridge| bridge.grant.rename.local()).chain(mapped)
    }

    /// Whether an import still leads a passage's subject to the same place, with as many responses.
    pub(crate) fn still_allow(&self, Passage { bridge: old, subject, .. }: &Passage) -> bool {
        let subject = RoutingSubject(subject);
        let candidates = match old.grant.kind {
            SharingKind::Stream => self.streams(old.importer).to_vec(),
            SharingKind::Service => self.services(old.importer, subject),
        };
        candidates.into_iter().map(|position| self.bridge(position)).any(|new| {
            let responds_as_often = new.grant.response_type == ResponseType::Stream
                || old.grant.response_type == ResponseType::Single;
            new.exporter == old.exporter
                && responds_as_often
                && matches(new.grant.source().as_bytes(), &subject)
                && new.rename(subject) == old.rename(subject)
        })
    }

    /// The subjects to which the exporter's mappings may lead a request's passage.
    pub(crate) fn mapped(
        &self,
        Passage { bridge, subject, .. }: &Passage,
        cluster: &str,
    ) -> Vec<Vec<u8>> {
        let possible =
            |it: &Mappings| it.possible(&bridge.rename(RoutingSubject(subject)), cluster);
        self.mappings(bridge.exporter).map(possible).unwrap_or_default()
    }

    /// The services of an exporter to which a user of an importer can publish directly, as the rules of a user there.
    pub(crate) fn reach(&self, importer: Space, user: Option<&User>, exporter: Space) -> Rules {
        let is_meant = |bridge: &&Bridge| {
            let local = bridge.grant.rename.local().as_bytes();
            bridge.ends() == (importer, exporter)
                && user.is_none_or(|user| allow_all_of(&user.permissions.publish, local))
        };
        let services = self.all_services().filter(is_meant);
        let allow = services.map(|bridge| bridge.grant.rename.remote().into()).collect();
        Rules { allow: Some(allow), deny: Vec::new() }
    }
}

/// Whether rules allow every subject of a filter.
fn allow_all_of(Rules { allow, deny }: &Rules, filter: &[u8]) -> bool {
    allow.as_ref().is_none_or(|allow| allow.iter().any(|rule| is_subset(filter, rule.as_bytes())))
        && !deny.iter().any(|rule| collide(filter, rule.as_bytes()))
}
