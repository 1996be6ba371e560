//! Optional behaviour and further limits of a node.

use core::num::NonZeroUsize;

use serde::{Deserialize, Serialize};

use crate::time::Duration;

mod clients;
mod quotas;
mod server;
mod sharding;

pub use clients::{AccountOptions, ClientOptions, ConfiguredStream};
pub use quotas::{AccountQuota, Quotas, ServerLimits, StorageQuota, Tier};
pub use server::ServerOptions;
pub use sharding::Sharding;

/// Settings that a driver passes with [`Event::Options`](crate::event::Event::Options). Start from
/// [`Options::default`], which is how a node behaves without that event.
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
    /// [`Event::ServerTold`](crate::event::Event::ServerTold).
    pub server: Option<ServerOptions>,
    /// Whether the node emits [`StoreChange::Erase`](crate::command::StoreChange::Erase) for a
    /// message that is deleted without `no_erase`. Default: false.
    pub erase_messages: bool,
    /// Whether a stream starts with [`Command::ReadSummaries`](crate::command::Command::ReadSummaries)
    /// instead of reading every message. Default: false.
    pub read_summaries: bool,
    /// Whether a member that cannot load a corrupt record or snapshot repairs it while it runs,
    /// instead of halting until the next start. Default: false.
    pub repair_logs: bool,
    /// Whether a member that has started gets a heartbeat at once, instead of at the next interval:
    /// it announces itself, and leaders react to [`Event::Connected`](crate::event::Event::Connected).
    /// A follower also campaigns within about a tenth of the shortest election timeout after
    /// [`Event::Disconnected`](crate::event::Event::Disconnected) names its leader. Default: false.
    pub quick_rejoin: bool,
    /// Whether a leader asks for no response to a heartbeat that only announces a commit. Leave it
    /// off if a member is a nats-server, which always needs a reply subject. Default: false.
    pub one_way_commits: bool,
    /// Maximum batches of records that the node's leaders have sent, and its own disk has not
    /// written yet. Further proposals wait their turn, so that many busy groups send fewer and
    /// larger records. A write counts for at most 50 ms. After
    /// [`Event::Adapt`](crate::event::Event::Adapt), the limit applies only while the disk writes
    /// within 1 ms. Default: no limit.
    pub flushes_in_flight: Option<NonZeroUsize>,
}

impl Options {
    /// The options of the `jetwake` program, which the simulator runs too. The driver must perform
    /// the commands that they enable, and adds `clients` and `server` if it has them.
    pub fn recommended() -> Self {
        Self {
            erase_messages: true,
            read_summaries: true,
            repair_logs: true,
            quick_rejoin: true,
            one_way_commits: true,
            // A lower limit costs more fsyncs, and a higher one more records.
            flushes_in_flight: NonZeroUsize::new(32),
            ..Self::default()
        }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            leadership_changes: false,
            linearizable_reads: 4096,
            overdue_after: Duration::from_secs(30),
            clients: None,
            server: None,
            erase_messages: false,
            read_summaries: false,
            repair_logs: false,
            quick_rejoin: false,
            one_way_commits: false,
            flushes_in_flight: None,
        }
    }
}
