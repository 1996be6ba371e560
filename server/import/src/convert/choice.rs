//! Chooses the replica from which a stream is converted, as an election of Raft would.

use std::collections::BTreeMap;

use jetwake::ids::PeerId;
use jetwake_disk::internals::check::ReplicaState;

use crate::{ImportError, Result};

/// The replicas of one stream, by their servers.
pub(super) type Replicas = BTreeMap<String, ReplicaState>;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Choice<'a> {
    /// This server's replica has every committed record.
    Server(&'a str),
    /// The stream never had a configuration, and so took no message.
    Unused,
}

/// Chooses the longest log among the complete replicas for which a majority of the members would vote.
pub(super) fn choose(replicas: &Replicas) -> Result<Choice<'_>> {
    let is_unused = |state: &ReplicaState| {
        state.stream.is_none() && state.last == 0 && state.missing.is_empty()
    };
    if replicas.values().all(is_unused) {
        return Ok(Choice::Unused);
    }
    let wins = |candidate: &ReplicaState| {
        let ReplicaState { members, position, size, .. } = candidate;
        let votes = replicas.iter().filter(|(server, voter)| {
            let is_member = members.is_empty() || members.contains(&PeerId::from_name(server));
            is_member && voter.may_vote && voter.position <= *position
        });
        candidate.stream.is_some() && candidate.missing.is_empty() && votes.count() > size / 2
    };
    let winners = replicas.iter().filter(|(_, state)| wins(state));
    if let Some((server, _)) = winners.max_by_key(|(_, state)| state.position) {
        return Ok(Choice::Server(server));
    }
    let describe = |(server, state): (&String, &ReplicaState)| match state.missing.first() {
        Some(missing) => format!("{server} lacks {missing}"),
        None if state.stream.is_none() => format!("{server} has no configuration"),
        None if !state.may_vote => format!("{server} may have lost records"),
        None => format!("{server} has {} records", state.position.1),
    };
    Err(ImportError(format!(
        "no replica is known to have all acknowledged messages ({}): let the old nodes repair the \
         stream, or restore what is left with `jetwake check --backup`",
        replicas.iter().map(describe).collect::<Vec<_>>().join(", ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVERS: [&str; 3] = ["n1", "n2", "n3"];

    fn replicas(positions: &[(u64, u64)]) -> Replicas {
        let replica = |&position| ReplicaState {
            stream: Some("A".into()),
            position,
            members: SERVERS.map(PeerId::from_name).into(),
            size: 3,
            may_vote: true,
            ..ReplicaState::default()
        };
        SERVERS.map(String::from).into_iter().zip(positions.iter().map(replica)).collect()
    }

    #[test]
    fn a_later_term_beats_a_longer_log() {
        assert_eq!(choose(&replicas(&[(1, 90), (2, 8), (2, 7)])).unwrap(), Choice::Server("n2"));
    }

    #[test]
    fn a_minority_is_not_enough() {
        assert_eq!(choose(&replicas(&[(1, 9), (1, 5)])).unwrap(), Choice::Server("n1"));
        assert!(choose(&replicas(&[(1, 9)])).is_err());
    }

    #[test]
    fn a_replica_with_gaps_gives_way_only_to_a_majority() {
        let mut all = replicas(&[(1, 9), (1, 8), (1, 5)]);
        all.get_mut("n1").unwrap().missing.push("messages 1 to 3".into());
        assert_eq!(choose(&all).unwrap(), Choice::Server("n2"));
        all.get_mut("n3").unwrap().may_vote = false;
        assert!(choose(&all).unwrap_err().0.contains("n1 lacks messages 1 to 3"));
    }
}
