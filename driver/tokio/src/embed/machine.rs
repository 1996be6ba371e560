//! The handles of a state machine and of its client sessions.

use std::marker::PhantomData;
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use bytes::Bytes;
use jetwake::command::Relayed;
use jetwake::event::{Address, Task};
use jetwake::ids::Index;
use jetwake::machine::{DurableMachine, SessionId, SessionOutput};

use super::hub::{Action, Remote};
use super::waiters::Reader;
use super::{GroupHandle, HandleError};

/// The pause before a session repeats a proposal.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A replicated state machine, from a [`Builder`](super::Builder) or from
/// [`Groups`](super::Groups).
///
/// Any server takes queries, and proposals if the state machine has an
/// [`output_codec`](DurableMachine::output_codec). The other calls need a replica on this server.
/// Every call can fail with a [`HandleError`].
#[derive(Debug)]
pub struct MachineHandle<M> {
    group: GroupHandle,
    machine: PhantomData<fn() -> M>,
}

impl<M> MachineHandle<M> {
    /// The handle of a state machine on the node of another handle.
    pub(super) fn beside(other: &GroupHandle, to: Address) -> Self {
        Self { group: other.sibling(to), machine: PhantomData }
    }
}

impl<M: DurableMachine<Output: Send> + Send + 'static> MachineHandle<M> {
    /// Proposes an entry. Returns its result, once a quorum has it on disk and this replica has
    /// applied it. Without a replica that [keeps up](super::GroupStatus::keeps_up), the result is the
    /// leader's.
    pub async fn propose(&self, entry: impl Into<Bytes>) -> Result<M::Output, HandleError> {
        Ok(self.propose_indexed(entry).await?.1)
    }

    /// Like [`propose`](Self::propose), and also returns the index of the entry's record.
    pub async fn propose_indexed(
        &self,
        entry: impl Into<Bytes>,
    ) -> Result<(Index, M::Output), HandleError> {
        let action =
            Action::Propose { entry: entry.into(), has_codec: M::output_codec().is_some() };
        let (index, value) = self.send(action).await?;
        let remote = match value.downcast() {
            Ok(output) => return Ok((index, *output)),
            Err(other) => other.downcast().ok().map(|it| *it),
        };
        let Some((Remote(Relayed::Applied { index, output }), codec)) =
            remote.zip(M::output_codec())
        else {
            return Err(HandleError::Unknown);
        };
        let decode =
            |it: Bytes| codec.decode(&it).map_err(|why| format!("cannot decode the output: {why}"));
        Ok((index, output.and_then(decode).map_err(HandleError::Incomplete)?))
    }

    /// Has the leader's state machine [answer a query](DurableMachine::answer_query), from a state that
    /// contains every entry acknowledged before this call.
    pub async fn query(&self, query: impl Into<Bytes>) -> Result<Bytes, HandleError> {
        match self.relay(Task::Query(query.into())).await? {
            Relayed::Answer(answer) => Ok(answer),
            _ => Err(HandleError::Unknown),
        }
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
        self.read_with(read, true).await
    }

    /// Reads this replica's state, which may lag behind the leader's.
    ///
    /// # Panics
    /// If `read` does. The node keeps running.
    pub async fn read_local<T: Send + 'static>(
        &self,
        read: impl FnOnce(&M) -> T + Send + 'static,
    ) -> Result<T, HandleError> {
        self.read_with(read, false).await
    }

    async fn read_with<T: Send + 'static>(
        &self,
        read: impl FnOnce(&M) -> T + Send + 'static,
        is_linearizable: bool,
    ) -> Result<T, HandleError> {
        let reader: Reader = Box::new(|state| {
            Box::new(catch_unwind(AssertUnwindSafe(|| state.downcast_ref().map(read))))
        });
        let result: std::thread::Result<Option<T>> =
            self.call(Action::Read { reader, is_linearizable }).await?;
        result.unwrap_or_else(|panic| resume_unwind(panic)).ok_or(HandleError::Unknown)
    }
}

impl<M: DurableMachine<Output = SessionOutput<O>> + Send + 'static, O: Send> MachineHandle<M> {
    /// Opens a session, which is valid on every server. Like [`propose_once`](Self::propose_once), it
    /// lasts as long as the group has no quorum.
    pub async fn open_session(&self) -> Result<SessionId, HandleError> {
        match self.insist(SessionId::OPEN).await? {
            SessionOutput::Opened(session) => Ok(session),
            _ => Err(HandleError::Incomplete("the state machine has no session_capacity".into())),
        }
    }

    /// Proposes an entry of a session, and repeats it until its result is known. That lasts as long as
    /// the group has no quorum, so set a timeout.
    ///
    /// Each new entry needs a higher `serial`. Until the session sends one, the same call on any
    /// server returns the same result, and the entry is applied only once.
    pub async fn propose_once(
        &self,
        session: SessionId,
        serial: u64,
        entry: impl AsRef<[u8]>,
    ) -> Result<O, HandleError> {
        match self.insist(session.entry(serial, entry.as_ref())).await? {
            SessionOutput::Applied(output) => Ok(output),
            _ => Err(HandleError::SessionExpired),
        }
    }

    async fn insist(&self, entry: Bytes) -> Result<SessionOutput<O>, HandleError> {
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
