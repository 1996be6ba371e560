//! The handle that creates and changes groups at run time.

use std::marker::PhantomData;
use std::sync::Arc;

use jetwake::event::{Address, GroupChange, GroupPlacement, Request, Routed};
use jetwake::machine::PlacedGroup;

use super::{GroupHandle, HandleError, MachineHandle};

/// The groups of one kind of state machine, from [`Builder::kind`](super::Builder::kind).
///
/// Any server takes these calls. A change returns once the meta group has committed it and this server
/// knows that, which are two [calls](GroupHandle). The replicas follow. Every call can fail with a
/// [`HandleError`], and is safe to repeat.
#[derive(Debug)]
pub struct Groups<M> {
    pub(super) meta: GroupHandle,
    pub(super) kind: Arc<str>,
    pub(super) machine: PhantomData<fn() -> M>,
}

impl<M> Groups<M> {
    /// Creates a group on servers that have the kind. Succeeds if it exists with this placement.
    pub async fn create(&self, name: &str, placement: GroupPlacement) -> Result<(), HandleError> {
        self.change(name, GroupChange::Create(placement)).await
    }

    /// Changes a group's number of replicas, or moves it to servers with other tags. A replica leaves
    /// only once those that stay have applied the state. New tags redirect a move that is in progress.
    pub async fn update(&self, name: &str, placement: GroupPlacement) -> Result<(), HandleError> {
        self.change(name, GroupChange::Update(placement)).await
    }

    /// Moves a group's replica from `server` to another server.
    pub async fn move_off(&self, name: &str, server: &str) -> Result<(), HandleError> {
        self.change(name, GroupChange::MoveOff(server.into())).await
    }

    /// Returns a group that is moving or shrinking to its previous servers and placement. It is refused
    /// once that change is complete, or a server's removal has changed it.
    pub async fn cancel_move(&self, name: &str) -> Result<(), HandleError> {
        self.change(name, GroupChange::CancelMove).await
    }

    /// Returns the handle of a group, which need not exist yet or have a replica on this server.
    pub fn group(&self, name: &str) -> MachineHandle<M> {
        MachineHandle::beside(&self.meta, Address::Placed(Arc::clone(&self.kind), name.into()))
    }

    /// Deletes a group, with the logs and directories of its replicas.
    pub async fn delete(&self, name: &str) -> Result<(), HandleError> {
        self.change(name, GroupChange::Delete).await
    }

    /// Lists the groups by name, with every change that was committed before this call.
    pub async fn list(&self) -> Result<Vec<PlacedGroup>, HandleError> {
        self.meta.routed(Routed::Barrier).await?;
        let kind = Arc::clone(&self.kind);
        self.meta
            .inspect(move |node| node.placed_groups().filter(|it| it.kind == *kind).collect())
            .await
    }

    /// Like [`group`](Self::group), if this server has a replica. If not, the error names the group's
    /// servers. Only that case needs the meta group's leader.
    pub async fn get(&self, name: &str) -> Result<MachineHandle<M>, HandleError> {
        let find = || {
            let (kind, name) = (Arc::clone(&self.kind), name.to_owned());
            self.meta.inspect(move |node| node.placed_group(&kind, &name))
        };
        let mut found = find().await?;
        if found.as_ref().is_none_or(|group| group.local.is_none()) {
            self.meta.routed(Routed::Barrier).await?;
            found = find().await?;
        }
        match found {
            None => Err(HandleError::not_found("group not found")),
            Some(PlacedGroup { local: None, servers, .. }) => {
                Err(HandleError::NoReplica { servers })
            }
            Some(_) => Ok(self.group(name)),
        }
    }

    async fn change(&self, name: &str, change: GroupChange) -> Result<(), HandleError> {
        let (kind, name) = (self.kind.to_string(), name.into());
        self.meta.change(Request::Routed(Routed::Manage { kind, name, change })).await
    }
}

impl<M> Clone for Groups<M> {
    fn clone(&self) -> Self {
        Self { meta: self.meta.clone(), kind: Arc::clone(&self.kind), machine: PhantomData }
    }
}
