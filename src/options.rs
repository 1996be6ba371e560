//! A node's service to clients, its further limits, and the features of its disk.

use core::num::NonZeroUsize;

use serde::{Deserialize, Serialize};

use crate::time::Duration;

mod clients;
mod disk;
mod quotas;
mod server;
mod sharding;

pub use clients::{AccountOptions, ClientOptions, ConfiguredStream};
pub use disk::DiskFeatures;
pub use quotas::{AccountQuota, Quotas, ServerLimits, StorageQuota, Tier};
pub use server::ServerOptions;
pub use sharding::Sharding;

/// The part of a node's [`Setup`](crate::Setup) that its groups read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Options {
    /// Whether the node emits [`Command::Leadership`](crate::command::Command::Leadership). Default:
    /// false.
    pub leadership_changes: bool,
    /// Maximum linearizable reads that wait for a quorum, per group. Further reads are refused.
    /// Default: 4,096.
    pub linearizable_reads: usize,
    /// The time after which a command that the driver has not completed makes its group
    /// [`Health::Overdue`](crate::status::Health::Overdue). Default: 30 s.
    pub overdue_after: Duration,
    /// Serves NATS clients through [`Event::Client`](crate::event::Event::Client) and
    /// [`Command::Client`](crate::command::Command::Client).
    pub clients: Option<ClientOptions>,
    /// Reports this server to the other members of the meta group, so that the driver need not send
    /// [`Event::ServerTold`](crate::event::Event::ServerTold). A member of a meta group without
    /// nats-servers has [`ServerOptions::default`] unless this is set.
    pub server: Option<ServerOptions>,
    /// Maximum batches of records that the node's leaders have sent, and its own disk has not
    /// written yet. Further proposals wait their turn, so that many busy groups send fewer and
    /// larger records. A write counts for at most 50 ms, and the limit applies only while the disk
    /// writes within 1 ms. Default: 32.
    pub flushes_in_flight: Option<NonZeroUsize>,
    /// The number of messages whose index each stream keeps in memory, if the disk has
    /// [pages](DiskFeatures::pages). Default: 2,000,000.
    pub resident_messages: u64,
    /// The size of one step of a long operation, in visits of a message or subject. The removal of a
    /// message counts as four. Smaller steps delay other events less, and make the operation take
    /// longer. The members of a group may use different sizes. Default: 4,096.
    pub work_per_step: u32,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            leadership_changes: false,
            linearizable_reads: 4096,
            overdue_after: Duration::from_secs(30),
            clients: None,
            server: None,
            // A lower limit costs more fsyncs, and a higher one more records.
            flushes_in_flight: NonZeroUsize::new(32),
            resident_messages: 2_000_000,
            work_per_step: 4096,
        }
    }
}
