//! Finds the leader of a stream among the named nodes, and stops early when waiting cannot help.

use std::io::ErrorKind;
use std::time::Duration;

use jetwake::ids::PeerId;
use jetwake::wire::ApiError;
use tokio::time::{Instant, sleep};

use super::{Access, Client, ClientError, NodeAddress};
use crate::transport::ConnectionError;

/// Pause between two rounds over all nodes.
const ROUND_PAUSE: Duration = Duration::from_millis(25);
/// How long unreachable nodes get to start while all reachable nodes reject the client or do not
/// have the stream. A node listens only after it has opened its disk.
const STARTUP_GRACE: Duration = Duration::from_secs(3);

/// Why a node is not the leader, ordered by how well that explains a failed search.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Miss {
    Unreachable,
    NoStream,
    /// The node has the stream or may have it, and does not lead it now.
    NotLeader,
    /// A certificate, name or permission is wrong.
    Rejected,
}

impl ClientError {
    /// For an error from [`Client::connect`]: whether one side rejected the other's certificate,
    /// name or cluster. Connecting again cannot succeed until the configuration changes.
    pub fn is_rejected_handshake(&self) -> bool {
        match self {
            // rustls reports invalid certificates and the peer's alerts as invalid data.
            Self::Connection { why: ConnectionError::Io(error), .. } => {
                error.kind() == ErrorKind::InvalidData
            }
            Self::Connection { why, .. } => {
                matches!(why, ConnectionError::Identity(_) | ConnectionError::Refused(_))
            }
            _ => false,
        }
    }
}

impl Client {
    /// Finds the node that leads a stream, and connects to it. If the nodes have a meta group, the
    /// search includes their peers.
    ///
    /// # Errors
    /// [`ClientError::NoLeader`] if that takes longer than `timeout`. If every reachable node
    /// rejects the client or does not have the stream, the error of one of them: at once, or after
    /// three seconds if other nodes are unreachable.
    pub async fn connect_to_leader(
        nodes: &[NodeAddress],
        access: &Access,
        stream: &str,
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        find(nodes, access, stream, timeout, false).await
    }
}

/// Implements [`Client::connect_to_leader`]. If the stream is known to exist, unreachable nodes may
/// be its replicas, and get the full `timeout`.
pub(super) async fn find(
    nodes: &[NodeAddress],
    access: &Access,
    stream: &str,
    timeout: Duration,
    mut exists: bool,
) -> Result<Client, ClientError> {
    let started = Instant::now();
    let mut last = None;
    let search = async {
        let named = nodes.len();
        let mut nodes = nodes.to_vec();
        loop {
            let (mut misses, mut place) = (Vec::new(), 0);
            while let Some(node) = nodes.get(place).cloned() {
                let learn = (place < named && nodes.len() == named).then_some(&mut nodes);
                place += 1;
                match connect_if_leader(&node, access, stream, learn).await {
                    Ok(client) => return Ok(client),
                    Err((miss, error)) => {
                        if misses.iter().all(|(earlier, _)| *earlier <= miss) {
                            last = Some(error.to_string());
                        }
                        misses.push((miss, error));
                    }
                }
            }
            let any = |kind| misses.iter().any(|(miss, _)| *miss == kind);
            exists |= any(Miss::NotLeader);
            let may_start = exists || started.elapsed() < STARTUP_GRACE;
            let wait = any(Miss::NotLeader) || (any(Miss::Unreachable) && may_start);
            match misses.into_iter().max_by_key(|(miss, _)| *miss) {
                Some((Miss::NoStream | Miss::Rejected, error)) if !wait => return Err(error),
                _ => sleep(ROUND_PAUSE).await,
            }
        }
    };
    tokio::time::timeout(timeout, search).await.unwrap_or_else(|_| {
        let last = last.unwrap_or_else(|| "no node answered".into());
        Err(ClientError::NoLeader { stream: stream.to_owned(), timeout, last })
    })
}

/// Connects to a node if it leads the stream. Otherwise adds its peers to `learn`.
async fn connect_if_leader(
    node: &NodeAddress,
    access: &Access,
    stream: &str,
    learn: Option<&mut Vec<NodeAddress>>,
) -> Result<Client, (Miss, ClientError)> {
    let mut client = Client::connect(node, access).await.map_err(|error| {
        (if error.is_rejected_handshake() { Miss::Rejected } else { Miss::Unreachable }, error)
    })?;
    let leader = client.leader(stream).await;
    // An older node reports a leader that joined later by its peer id.
    let own = [client.server.clone(), PeerId::from_name(&client.server).to_string()];
    if leader.as_ref().is_ok_and(|leader| own.contains(leader)) {
        return Ok(client);
    }
    if let (Some(nodes), Ok(_) | Err(ClientError::Refused(ApiError { code: 404, .. }))) =
        (learn, &leader)
    {
        client.add_peers(nodes).await;
    }
    let leader = leader.map_err(|error| match &error {
        ClientError::Refused(why) if why.is(&ApiError::STREAM_NOT_FOUND) => (Miss::NoStream, error),
        ClientError::Refused(ApiError { code: 401 | 403, .. }) => (Miss::Rejected, error),
        _ => (Miss::NotLeader, error),
    })?;
    let (found, expected) = match &*leader {
        "" => ("a replica without a leader".into(), "the leader"),
        leader => {
            (format!("a follower of {leader}"), "the leader; add its address to the list of nodes")
        }
    };
    Err((Miss::NotLeader, ClientError::Answer { node: client.node.clone(), found, expected }))
}
