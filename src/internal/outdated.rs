//! The servers that still run the previous release, during a rolling upgrade.
//!
//! Invariant: a feature that such a server would mishandle is refused while it is a member of the
//! meta group. A server counts from its first report on, so one that is down blocks nothing after
//! this node has restarted.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use crate::ids::PeerId;
use crate::wire::ApiError;
use crate::wire::control::Server;

/// The tag that a server adds to its report. The previous release sends none, and ignores it.
pub(crate) const CURRENT: &str = "_jetwake.level:5";

/// The names of those servers.
#[derive(Debug, Default)]
pub(crate) struct Outdated(BTreeMap<PeerId, String>);

impl Outdated {
    /// Records a server's report, and removes the tag from it.
    pub(crate) fn note(&mut self, peer: PeerId, server: &mut Server) {
        if server.tags.pop_if(|tag| tag == CURRENT).is_some() {
            self.0.remove(&peer);
        } else {
            self.0.insert(peer, server.name.clone());
        }
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = PeerId> {
        self.0.keys().copied()
    }

    pub(crate) fn forget(&mut self, peer: PeerId) {
        self.0.remove(&peer);
    }

    /// Fails if there is such a server, and a request needs the current release.
    pub(crate) fn check(&self, needs_upgrade: impl FnOnce() -> bool) -> Result<(), ApiError> {
        let Some(name) = self.0.values().next().filter(|_| needs_upgrade()) else { return Ok(()) };
        let error = ApiError::REQUIRED_API_LEVEL;
        let description = format!("{}: upgrade the server {name}", error.description).into();
        Err(ApiError { description, ..error })
    }
}
