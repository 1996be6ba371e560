//! The servers that still run an earlier release, during a rolling upgrade.
//!
//! Invariant: a feature that such a server would mishandle is refused while it is a member of the
//! meta group. A server counts from its first report on, so one that is down blocks nothing after
//! this node has restarted.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use crate::ids::PeerId;
use crate::sorted::SortedSet;
use crate::wire::ApiError;
use crate::wire::control::Server;

/// The last tag in the report of a server from release 0.2.0 on. Release 0.1.0 ignores it.
pub(crate) const CURRENT: &str = "_jetwake.level:5";
/// The tag before that one, from release 0.3.0 on.
pub(crate) const SKIPS_LETTERS: &str = "_jetwake.letters:2";

#[derive(Clone, Debug, Default)]
pub(crate) struct Outdated {
    /// The names of the servers of release 0.1.0.
    names: BTreeMap<PeerId, String>,
    /// The servers that have reported [`SKIPS_LETTERS`].
    skipping: SortedSet<PeerId>,
    /// Whether those include every member of the meta group. Here a silent server counts as outdated.
    pub(crate) all_skip_letters: bool,
}

impl Outdated {
    /// Records the report of one of the meta group's members, and removes the tags from it.
    pub(crate) fn note(&mut self, peer: PeerId, server: &mut Server, members: &[PeerId]) {
        self.names.retain(|it, _| *it != peer && members.contains(it));
        self.skipping.retain(|it| *it != peer && members.contains(it));
        if server.tags.pop_if(|tag| tag == CURRENT).is_none() {
            self.names.insert(peer, server.name.clone());
        }
        self.skipping.extend(server.tags.pop_if(|tag| tag == SKIPS_LETTERS).map(|_| peer));
        self.all_skip_letters = members.iter().all(|it| self.skipping.contains(it));
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = PeerId> {
        self.names.keys().copied()
    }

    /// Fails if there is such a server, and a request needs the current release.
    pub(crate) fn check(&self, needs_upgrade: impl FnOnce() -> bool) -> Result<(), ApiError> {
        let Some(name) = self.names.values().next().filter(|_| needs_upgrade()) else {
            return Ok(());
        };
        let error = ApiError::REQUIRED_API_LEVEL;
        let description = format!("{}: upgrade the server {name}", error.description).into();
        Err(ApiError { description, ..error })
    }
}
