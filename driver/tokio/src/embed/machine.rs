//! The handles of a state machine and of its client sessions.

use std::marker::PhantomData;
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use bytes::Bytes;
use jetwake::event::{Request, Routed};
use jetwake::ids::Index;
use jetwake::machine::{DurableMachine, Reply, SessionId, SessionOutput, Sessions, StateMachine};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use super::host::Machine;
use super::hub::{Action, Target};
use super::{GroupHandle, HandleError};

/// The pause before a session repeats a proposal.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// This server's replica of a state machine, from a [`Builder`](super::Builder) or from
/// [`Groups`](super::Groups).
///
/// Any replica takes proposals and reads. A call waits up to the timer `lost_quorum` for a leader.
/// Every call can fail with a [`HandleError`].
#[derive(Debug)]
pub struct MachineHandle<M> {
    group: GroupHandle,
    machine: PhantomData<fn() -> M>,
}

impl<M> MachineHandle<M> {
    /// The handle of a state machine on the node of another handle.
    pub(super) fn beside(other: &GroupHandle, name: &str) -> Self {
        let group =
            GroupHandle { target: Target::Machine(name.into()), calls: other.calls.clone() };
        Self { group, machine: PhantomData }
    }
}

impl<M: DurableMachine<Output: Send> + Send + 'static> MachineHandle<M> {
    /// Proposes an entry. Returns its result, once a quorum has it on disk and this replica has
    /// applied it.
    pub async fn propose(&self, entry: impl Into<Bytes>) -> Result<M::Output, HandleError> {
        Ok(self.propose_indexed(entry).await?.1)
    }

    /// Like [`propose`](Self::propose), and also returns the index of the entry's record.
    pub async fn propose_indexed(
        &self,
        entry: impl Into<Bytes>,
    ) -> Result<(Index, M::Output), HandleError> {
        self.submit(Routed::Propose { entry: entry.into() }, |reply| match reply {
            Reply::Applied { index, output } => Some((index, output)),
            _ => None,
        })
        .await
    }

    /// Reads a state that contains every entry acknowledged before this call, on any node. It costs a
    /// round trip to the leader and one from there to a quorum, and no write.
    ///
    /// # Panics
    /// If `read` does. The node keeps running.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&M) -> T + Send + 'static,
    ) -> Result<T, HandleError> {
        let result = self.submit(Routed::Barrier, |reply| match reply {
            Reply::Read(state) => Some(catch_unwind(AssertUnwindSafe(|| read(state)))),
            _ => None,
        });
        Ok(result.await?.unwrap_or_else(|panic| resume_unwind(panic)))
    }

    /// Reads this replica's state, which may lag behind the leader's.
    ///
    /// # Panics
    /// If `read` does. The node keeps running.
    pub async fn read_local<T: Send + 'static>(
        &self,
        read: impl FnOnce(&M) -> T + Send + 'static,
    ) -> Result<T, HandleError> {
        let result = self.with_machine(None, |machine, _, done| {
            let _ = done.send(Ok(catch_unwind(AssertUnwindSafe(|| read(machine.adapter.state())))));
        });
        Ok(result.await?.unwrap_or_else(|panic| resume_unwind(panic)))
    }

    // As `async fn`, this and the next would each keep a copy of the request in the caller's future.
    fn submit<T: Send + 'static>(
        &self,
        request: Routed,
        take: impl FnOnce(Reply<'_, M>) -> Option<T> + Send + 'static,
    ) -> impl Future<Output = Result<T, HandleError>> {
        self.with_machine(Some(Request::Routed(request)), |machine, id, done| {
            let complete = |reply: Result<Reply<'_, M>, _>| {
                let _ = done.send(reply.and_then(|reply| take(reply).ok_or(HandleError::Unknown)));
            };
            machine.pending.insert(id, Box::new(complete));
        })
    }

    fn with_machine<T: Send + 'static>(
        &self,
        request: Option<Request>,
        run: impl FnOnce(&mut Machine<M>, jetwake::RequestId, oneshot::Sender<Result<T, HandleError>>)
        + Send
        + 'static,
    ) -> impl Future<Output = Result<T, HandleError>> {
        let action = |done: oneshot::Sender<_>| {
            let call: super::host::MachineCall = Box::new(|found| match found {
                Ok((any, id)) => any.downcast_mut().map_or((), |machine| run(machine, id, done)),
                Err(error) => drop(done.send(Err(error))),
            });
            Action::Machine(call, request)
        };
        self.group.call(action)
    }
}

impl<M> MachineHandle<Sessions<M>>
where
    M: StateMachine<Output: Clone + Serialize + DeserializeOwned + Send> + Send + 'static,
{
    /// Opens a session, which is valid on every replica.
    pub async fn open_session(&self) -> Result<SessionId, HandleError> {
        match self.insist(SessionId::OPEN).await? {
            SessionOutput::Opened(session) => Ok(session),
            _ => Err(HandleError::Unknown),
        }
    }

    /// Proposes an entry of a session, and repeats it until its result is known. That lasts as long as
    /// the group has no quorum, so set a timeout.
    ///
    /// Each new entry needs a higher `serial`. Until the session sends one, the same call on any
    /// replica returns the same result, and the entry is applied only once.
    pub async fn propose_once(
        &self,
        session: SessionId,
        serial: u64,
        entry: impl AsRef<[u8]>,
    ) -> Result<M::Output, HandleError> {
        match self.insist(session.entry(serial, entry.as_ref())).await? {
            SessionOutput::Applied(output) => Ok(output),
            _ => Err(HandleError::SessionExpired),
        }
    }

    async fn insist(&self, entry: Bytes) -> Result<SessionOutput<M::Output>, HandleError> {
        let mut may_have_applied = false;
        loop {
            match self.propose(entry.clone()).await {
                Err(HandleError::NotLeader { .. }) => {}
                Err(HandleError::Unknown) => may_have_applied = true,
                // Any other error would claim that the call had no effect.
                Err(_) if may_have_applied => return Err(HandleError::Unknown),
                result => return result,
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

impl<M> Clone for MachineHandle<M> {
    fn clone(&self) -> Self {
        Self { group: self.group.clone(), machine: PhantomData }
    }
}

impl<M> Deref for MachineHandle<M> {
    type Target = GroupHandle;

    fn deref(&self) -> &GroupHandle {
        &self.group
    }
}
