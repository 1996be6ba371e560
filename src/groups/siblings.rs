//! A shard's place among those of its node, and its messages for the others.
//!
//! Invariant: a stream's account and name decide its shard. So it shares the shard with its consumers, its
//! predecessors and the API requests about it.

use alloc::collections::VecDeque;

use super::Groups;
use crate::cluster::assignments::StreamKey;
use crate::config::GroupKind;
use crate::exchange::ToSibling;
use crate::ids::GroupId;
use crate::internal::random::Random;
use crate::wire::ClientInfo;
use crate::wire::control::{Control, Exchange};

/// The number of the shard with the configured and the plain groups. Without workers, it has all.
pub(crate) const HOME: usize = 0;

#[derive(Debug, Default)]
pub(crate) struct Siblings {
    /// [`HOME`], or a worker's number from 1 on.
    pub(crate) number: usize,
    /// The number of shards besides the home shard.
    pub(crate) workers: usize,
    pub(crate) mail: VecDeque<(Recipient, ToSibling)>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Recipient {
    Shard(usize),
    /// The shard that runs this group.
    Group(GroupId),
    /// All but the sender.
    Others,
}

impl Siblings {
    pub(crate) fn new(number: usize, workers: usize) -> Self {
        Self { number, workers, mail: VecDeque::new() }
    }

    pub(crate) const fn is_home(&self) -> bool {
        self.number == HOME
    }
}

/// The number of the shard for a stream, which need not exist.
pub(crate) fn shard_of(groups: &Groups, account: &str, stream: &str) -> usize {
    let workers = groups.siblings.workers as u64;
    let is_meant = |kind: &GroupKind| matches!(kind, GroupKind::Stream(it) if it.name == stream);
    if workers == 0
        || account == crate::machine::ACCOUNT
        || groups.config.groups.iter().any(|group| is_meant(&group.kind))
    {
        return HOME;
    }
    1 + (Random::salt(Random::salt(0, account).rotate_left(1), stream) % workers) as usize
}

/// Whether a stream belongs to this shard.
pub(crate) fn owns(groups: &Groups, key: &StreamKey) -> bool {
    shard_of(groups, &key.account, &key.name) == groups.siblings.number
}

/// Sends a message to the other shards that it concerns. Returns it if it concerns this one.
pub(crate) fn pass_on(groups: &mut Groups, control: Control) -> Option<Control> {
    let to = match &control {
        _ if groups.siblings.workers == 0 => return Some(control),
        Control::Backup(_, _, name, _) => {
            let (account, stream) =
                name.split_once('.').unwrap_or((ClientInfo::GLOBAL_ACCOUNT, name));
            Recipient::Shard(shard_of(groups, account, stream))
        }
        Control::Source(_, exchange, _) => match exchange {
            Exchange::Request(it) => Recipient::Shard(shard_of(groups, &it.account, &it.stream)),
            Exchange::Batch(batch) => Recipient::Group(GroupId(batch.ticket.group)),
            Exchange::Unavailable(ticket, _) | Exchange::Identity(ticket, _) => {
                Recipient::Group(GroupId(ticket.group))
            }
        },
        _ => Recipient::Others,
    };
    let own = match to {
        Recipient::Shard(number) if number == groups.siblings.number => return Some(control),
        Recipient::Group(id) if groups.group_at(id).is_some() => return Some(control),
        Recipient::Others => Some(control.clone()),
        _ => None,
    };
    groups.siblings.mail.push_back((to, ToSibling::Control(control)));
    own
}
