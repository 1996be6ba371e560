//! An application's own transport between servers.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::{Buf, BufMut, Bytes};
use jetwake::command::Destination;
use jetwake::ids::PeerId;
use jetwake::subject::Subject;
use jetwake_net::internals::Inbound;
use jetwake_net::internals::body::PeerMessage;
use tokio::sync::mpsc;

use super::HandleError;

/// The first byte of a message: the version of its format.
const VERSION: u8 = 1;
/// Maximum messages that wait for the event loop. Further calls of [`NetworkInput`] wait.
const MAX_QUEUED: usize = 1024;

/// Carries messages between servers, in place of jetwake's connections.
///
/// A message may be lost, duplicated or delayed, but must not be changed. The transport authenticates
/// the servers: the node believes the sender's name.
pub trait Network: Send + 'static {
    /// Sends a message to the named server, which passes it to [`NetworkInput::receive`]. It runs on the
    /// event loop, so it drops the message rather than block.
    fn send(&mut self, to: &str, message: Bytes);

    /// Reports an address from the [`ClusterHandle`](super::ClusterHandle), or its removal. It may repeat
    /// the current one.
    fn set_address(&mut self, server: &str, address: Option<&str>) {
        let _ = (server, address);
    }
}

/// Passes a [`Network`]'s input to its node.
#[derive(Clone, Debug)]
pub struct NetworkInput {
    input: mpsc::Sender<Inbound>,
    /// The first senders with their IDs, each of which costs a SHA-256.
    known: Arc<[OnceLock<(String, PeerId)>; 8]>,
}

impl NetworkInput {
    /// Passes on a message from the named server, and waits while the node is busy.
    ///
    /// # Errors
    /// [`HandleError::Refused`] if it is not a message of [`Network::send`], or [`HandleError::Stopped`].
    pub async fn receive(&self, from: &str, message: Bytes) -> Result<(), HandleError> {
        let malformed = || HandleError::bad_request(format!("malformed message from {from:?}"));
        let messages = vec![decode(message).ok_or_else(malformed)?];
        self.pass(Inbound::Messages { from: Some(self.id_of(from)), messages }).await
    }

    /// Reports that messages can now be sent to a server, so that the node updates it at once.
    ///
    /// # Errors
    /// [`HandleError::Stopped`].
    pub async fn connected(&self, server: &str) -> Result<(), HandleError> {
        self.pass(Inbound::Connected(PeerId::from_name(server))).await
    }

    fn id_of(&self, server: &str) -> PeerId {
        let new = || (server.into(), PeerId::from_name(server));
        let found = self.known.iter().map(|it| it.get_or_init(new)).find(|it| it.0 == server);
        found.map_or_else(|| PeerId::from_name(server), |(_, id)| *id)
    }

    async fn pass(&self, input: Inbound) -> Result<(), HandleError> {
        self.input.send(input).await.map_err(|_| HandleError::Stopped)
    }
}

fn decode(mut message: Bytes) -> Option<PeerMessage> {
    message.try_get_u8().ok().filter(|version| *version == VERSION)?;
    let mut subject = || {
        let length = usize::try_from(message.try_get_u32_le().ok()?).ok()?;
        (length <= message.len()).then(|| Subject::from_bytes(message.split_to(length)))
    };
    let (subject, reply) = (subject()?, subject()?);
    let reply = Some(reply).filter(|reply| !reply.as_bytes().is_empty());
    Some(PeerMessage { subject, reply, payload: message })
}

/// The event loop's side of a [`Network`].
pub(crate) struct OwnNetwork {
    pub(crate) network: Box<dyn Network>,
    pub(crate) inbound: Option<mpsc::Receiver<Inbound>>,
}

impl OwnNetwork {
    pub(super) fn new(network: impl Network) -> (Self, NetworkInput) {
        let (input, inbound) = mpsc::channel(MAX_QUEUED);
        let network = Box::new(network);
        (Self { network, inbound: Some(inbound) }, NetworkInput { input, known: Arc::default() })
    }

    pub(crate) fn send(
        &mut self,
        peers: &BTreeMap<PeerId, String>,
        to: &Destination,
        subject: &Subject,
        reply: Option<&Subject>,
        payload: &Bytes,
    ) {
        let subjects = [&subject.as_bytes()[..], reply.map_or(&[], |reply| reply.as_bytes())];
        let mut message =
            Vec::with_capacity(9 + subjects[0].len() + subjects[1].len() + payload.len());
        message.push(VERSION);
        for subject in subjects {
            message.put_u32_le(subject.len() as u32);
            message.put_slice(subject);
        }
        message.put_slice(payload);
        let message = Bytes::from(message);
        for (peer, name) in peers {
            if !matches!(to, Destination::Peers(peers) if !peers.contains(peer)) {
                self.network.send(name, message.clone());
            }
        }
    }
}
