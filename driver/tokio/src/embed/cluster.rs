//! The handle that adds and removes servers.

use std::collections::BTreeMap;

use jetwake::event::Routed;
use jetwake::ids::PeerId;
use jetwake::machine::Directory;

use super::{GroupHandle, HandleError, MachineHandle};

/// The group that replicates the servers' addresses.
pub(crate) const DIRECTORY_GROUP: &str = "_servers_";
/// Maximum bytes of a server's name, and of its address.
const MAX_TEXT: usize = 255;

/// The servers of a cluster, from [`Builder::cluster`](super::Builder::cluster).
///
/// Any server takes these calls. Every call can fail with a [`HandleError`], and is safe to repeat.
/// Adding or removing a server takes up to three [calls](GroupHandle), and the new server's catchup.
#[derive(Clone, Debug)]
pub struct ClusterHandle {
    pub(super) directory: MachineHandle<Directory>,
    pub(super) meta: GroupHandle,
}

impl ClusterHandle {
    /// Makes every server connect to a running server, also after a restart, and adds it to the meta
    /// group if there is one. It then gets new groups, and can learn or join the configured ones.
    ///
    /// The new server's settings list the initial members as its peers.
    pub async fn add_server(&self, name: &str, address: &str) -> Result<(), HandleError> {
        self.set_address(name, address).await?;
        self.change(Routed::AddMember(PeerId::from_name(name)))
            .await
            .map_err(HandleError::after_commit)
    }

    /// Replaces a server's address on every server. It overrides their settings.
    pub async fn set_address(&self, name: &str, address: &str) -> Result<(), HandleError> {
        check("address", address)?;
        if address.contains('@') {
            return Err(HandleError::bad_request("address: found credentials, expected HOST:PORT"));
        }
        self.set(name, Some(address)).await
    }

    /// Removes a server, even one that is down, from the meta group, which moves its groups to other
    /// servers. The connections stay until [`forget_server`](Self::forget_server).
    pub async fn remove_server(&self, name: &str) -> Result<(), HandleError> {
        self.change(Routed::RemoveMember(PeerId::from_name(name))).await
    }

    /// Makes every server disconnect from a removed server, and refuse it. It is refused if a group
    /// with a replica on this server still has that member.
    pub async fn forget_server(&self, name: &str) -> Result<(), HandleError> {
        let peer = PeerId::from_name(name);
        let is_member = self.directory.inspect(move |node| {
            node.groups()
                .filter_map(|group| node.status(group))
                .any(|it| it.members.contains(&peer))
        });
        if is_member.await? {
            return Err(HandleError::bad_request(format!("{name:?} is still a member of a group")));
        }
        self.set(name, None).await
    }

    /// The addresses that were set through this handle, by server name.
    pub async fn addresses(&self) -> Result<BTreeMap<String, String>, HandleError> {
        let servers = self.directory.read(|directory| directory.servers.clone()).await?;
        Ok(servers.into_iter().filter_map(|(name, address)| Some((name, address?))).collect())
    }

    async fn set(&self, name: &str, address: Option<&str>) -> Result<(), HandleError> {
        check("name", name)?;
        self.directory.propose(Directory::entry(name, address)).await
    }

    async fn change(&self, change: Routed) -> Result<(), HandleError> {
        if self.directory.inspect(|node| node.assignments().is_some()).await? {
            self.meta.routed(change.clone()).await?;
            return self.directory.routed(change).await.map_err(HandleError::after_commit);
        }
        self.directory.routed(change).await
    }
}

fn check(field: &str, text: &str) -> Result<(), HandleError> {
    if (1..=MAX_TEXT).contains(&text.len()) && !text.contains(char::is_control) {
        return Ok(());
    }
    let why = format!("{field}: expected 1 to {MAX_TEXT} bytes without control characters");
    Err(HandleError::bad_request(why))
}
