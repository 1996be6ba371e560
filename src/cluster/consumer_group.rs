//! Places a consumer's replicas on the servers of its stream.
//!
//! Upstream: `createGroupForConsumer` in `server/jetstream_cluster.go` and `replicas` in
//! `server/consumer.go`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::servers::Servers;
use crate::ids::PeerId;
use crate::internal::random::Random;
use crate::internal::sorted::sort_by_key;
use crate::wire::{
    ConsumerAssignment, ConsumerConfig, RaftGroup, RetentionPolicy, StorageType, StreamAssignment,
    StreamConfig,
};

/// The replica count of a consumer: its own if set and within the stream's, otherwise the stream's.
/// An ephemeral consumer defaults to one. A consumer of a work queue or interest stream is on all
/// the stream's servers, because the stream's leader reads its state. Upstream: `targetReplicas`.
pub fn replicas(consumer: &ConsumerConfig, stream: &StreamConfig) -> i64 {
    if stream.retention != RetentionPolicy::Limits {
        return stream.num_replicas;
    }
    let own = consumer.num_replicas;
    if own != 0 && own <= stream.num_replicas {
        return own;
    }
    let ephemeral = consumer.durable_name.is_empty();
    if ephemeral && own == 0 {
        return 1;
    }
    stream.num_replicas
}

/// The servers that host the consumer once any resize completes; see [`RaftGroup::staying`].
pub fn wanted_peers<'a>(consumer: &'a ConsumerAssignment, stream: &StreamConfig) -> &'a [PeerId] {
    consumer.group.staying(replicas(&consumer.config, stream))
}

/// The members that a consumer's group works towards. If it would leave one of its stream's servers
/// for another, it keeps all until the meta leader has remapped it.
pub(crate) fn target_peers<'a>(
    consumer: &'a ConsumerAssignment,
    stream: &StreamAssignment,
) -> &'a [PeerId] {
    let (all, wanted) = (&consumer.group.peers, wanted_peers(consumer, &stream.config));
    let stays = |peer: &PeerId| stream.group.staying(stream.config.num_replicas).contains(peer);
    let drops_one = all.iter().any(|peer| stays(peer) && !wanted.contains(peer));
    if drops_one && !wanted.iter().all(stays) { all } else { wanted }
}

/// Selects a group for a consumer from its stream's servers; `None` if too few are online.
///
/// A consumer with as many replicas as the stream uses all of its servers. One with fewer uses a
/// seeded random selection of those that are online.
pub fn create_group_for_consumer(
    consumer: &ConsumerConfig,
    stream: &StreamConfig,
    group: &RaftGroup,
    servers: &Servers,
    random: &mut Random,
) -> Option<RaftGroup> {
    let of_stream = group.staying(stream.num_replicas);
    let fits = |count: i64| usize::try_from(count).is_ok_and(|count| count <= of_stream.len());
    if of_stream.is_empty() || !fits(consumer.num_replicas.max(0)) {
        return None;
    }
    let replicas = usize::try_from(replicas(consumer, stream)).unwrap_or(0);
    let mut online: Vec<PeerId> =
        of_stream.iter().copied().filter(|peer| !servers.is_lost(peer)).collect();
    if replicas / 2 + 1 > online.len() {
        return None;
    }
    let peers = if (1..of_stream.len()).contains(&replicas) {
        if online.len() < replicas {
            return None;
        }
        random.shuffle(&mut online);
        sort_by_key(&mut online, |peer| servers.rank(peer));
        online.truncate(replicas);
        online
    } else {
        of_stream.to_vec()
    };
    let storage = if consumer.mem_storage { StorageType::Memory } else { stream.storage };
    let name = group_name("C", peers.len(), storage, random);
    Some(RaftGroup { name, peers, storage, ..RaftGroup::default() })
}

/// Generates a group name for a stream (`S`) or consumer (`C`), such as `C-R3F-x4Dz0aQ9`.
pub(crate) fn group_name(
    kind: &str,
    replicas: usize,
    storage: StorageType,
    random: &mut Random,
) -> String {
    let storage = match storage {
        StorageType::File => 'F',
        StorageType::Memory => 'M',
    };
    format!("{kind}-R{replicas}{storage}-{}", token(random))
}

/// Eight base-62 digits.
pub(crate) fn token(random: &mut Random) -> String {
    random.inbox_token().iter().copied().map(char::from).collect()
}
