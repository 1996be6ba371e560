//! The settings of a node that concern its driver and its machine.

use alloc::format;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::config::{Config, ConfigError};
use crate::ids::{ByteCount, GroupId};
use crate::options::{DiskFeatures, Options, Sharding};
use crate::subject::Subject;
use crate::time::Duration;

/// The argument of [`Node::start`](crate::Node::start). The default is what the `jetwake` program uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Setup {
    /// The node's service to clients, and its further limits.
    pub options: Options,
    /// The optional commands that the disk performs. Default: all of them.
    pub disk: DiskFeatures,
    /// The configured groups that may have nats-servers as members. Default: none.
    ///
    /// Every other configured group is *self-managed*: its members are jetwake nodes, each with its own
    /// settings. In such a group:
    ///
    /// * a stream's configuration takes effect only once a majority of the members has it, and
    ///   differences are reported
    ///   ([`Report::SettingDiffers`](crate::command::Report::SettingDiffers));
    /// * a new server can be added while a minority of the members is down;
    /// * a server becomes a member of a stream only once it has all messages;
    /// * `num_replicas` is the number of members, and a server that is not a member refuses reads.
    ///
    /// If it is the meta group, the rule on new members also applies to the streams that it assigns. The
    /// servers then also grant each other the leases that keep a deleted stream from serving beside
    /// its successor.
    pub shared: Vec<SharedGroup>,
    /// The time without a message after which a peer is suspected; at most `election_max` and
    /// `lost_quorum`. Default: [`Timers::peer_silence`](crate::limits::Timers::peer_silence).
    ///
    /// A node exchanges heartbeats with each peer, which stand for all groups that they share. Followers
    /// therefore replace a leader that hangs without waiting for the election timeout, and idle groups sleep.
    pub silence: Option<Duration>,
    /// Divides the streams that the meta group assigns among shards, which
    /// [`poll_with`](crate::Node::poll_with) can run on several threads. Default: one shard.
    ///
    /// With several shards, the node's queries reflect an event only once its commands have been polled.
    pub sharding: Sharding,
    /// The memory of the whole process, which the node's [ledger](crate::ledger) divides.
    /// [`MemoryUse`](crate::status::MemoryUse) shows the parts. Default: no limit.
    pub memory_budget: Option<ByteCount>,
    /// What the process takes of that budget without any data. Default: zero.
    pub process_memory: ByteCount,
}

/// A configured group that may have nats-servers as members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedGroup {
    /// Its position in [`Config::groups`].
    pub group: GroupId,
    /// The subject on which the replicas of a stream request catchups, such as `$JSC.SYNC.abcdefgh`.
    /// By default, it is derived from the group's name.
    pub sync: Option<Subject>,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            options: Options::default(),
            disk: DiskFeatures::ALL,
            shared: Vec::new(),
            silence: None,
            sharding: Sharding::new(1),
            memory_budget: None,
            process_memory: ByteCount::new(0),
        }
    }
}

impl Setup {
    /// Returns the group's entry, if it may have nats-servers as members.
    pub(crate) fn find_shared(&self, group: GroupId) -> Option<&SharedGroup> {
        self.shared.iter().find(|shared| shared.group == group)
    }

    pub(crate) fn check(&self, config: &Config) -> Result<(), ConfigError> {
        let invalid = |field: &str, why| Err(ConfigError { field: field.into(), why });
        let (shards, groups) = (self.sharding.count, config.groups.len());
        if !(1..=Sharding::MAX).contains(&shards) {
            let why = format!("found {shards}, expected 1 to {}", Sharding::MAX);
            return invalid("sharding.count", why);
        }
        if self.disk.generations && !self.disk.sets_aside {
            return invalid("disk.generations", "needs disk.sets_aside".into());
        }
        match self.shared.iter().find(|shared| shared.group.0 as usize >= groups) {
            Some(SharedGroup { group, .. }) => {
                invalid("shared", format!("names group {group}, but {groups} are configured"))
            }
            None => Ok(()),
        }
    }
}
