//! What jetwake's own tests and the `jetwake sim` command need of the simulator. It promises nothing.

/// Changes through the meta group.
pub mod administration {
    pub use crate::administration::AdministrationPlan;
}

/// The search for injected bugs.
#[cfg(feature = "canaries")]
pub mod canaries {
    pub use crate::canaries::{Hunt, hunt_on};
}

/// A simulated client.
pub mod client {
    pub use crate::client::{Told, told};
}

/// The faults and states that runs reach.
pub mod coverage {
    pub use crate::coverage::STATES;
}

/// The disk of one machine.
pub mod disk {
    pub use crate::disk::Rot;
}

/// The interface through which a real storage engine runs under simulated nodes.
pub mod engine {
    pub use crate::engine::{Engine, Files, STATES, StartEngine, Started};
}

/// The faults of a run, which its seed determines, and the reliefs that end them.
pub mod faults {
    pub use crate::faults::ALL;
}

/// The founding of clusters from routes.
pub mod formation {
    pub use crate::formation::run;
}

/// Runs in which the nodes serve JetStream clients over leaf connections to a NATS server.
pub mod jetstream {
    pub use crate::jetstream::{STATES, attempt, attempt_routed_on};

    /// A NATS server with one leaf connection for each node.
    pub mod server {
        pub use crate::jetstream::server::{Frame, Server};
    }
}

/// A single real node, for which a test plays the peers, the disk, the state machine and the clock.
pub mod lone {
    pub use crate::lone::{
        Append, Applied, GROUP, Lone, LoneDisk, Message, Sent, config, setup, shared_setup,
    };
}

/// The network between the machines.
pub mod network {
    pub use crate::network::Subscriptions;
}

/// The ids of groups in the whole simulation.
pub mod numbers {
    pub use crate::numbers::Member;
}

/// The process on one machine.
pub mod process {
    pub use crate::process::{ChangeDoom, Doom, RareChange};
}

/// The checkers' own decoders of wire formats.
pub mod records {
    pub use crate::records::{
        AppendResponse, StreamMessage, append_entry, append_response, stream_message, vote_request,
    };
}

/// A run as an HTML page.
pub mod report {
    pub use crate::report::Report;
}

/// Scripted scenarios.
pub mod script {
    pub use crate::script::retell;
}

/// The initial settings of a simulated cluster.
pub mod setup {
    pub use crate::setup::{EPOCH, stream};
}

/// The shrinking of a failing run.
pub mod shrink {
    pub use crate::shrink::shrink_with;
}

/// Single steps on a cluster, for fuzzers and property tests.
pub mod steps {
    pub use crate::steps::{GROUP, Life, Step};
}

/// One run from one seed.
pub mod workload {
    pub use crate::workload::{
        Groups, Options, Outcome, attempt, attempt_jetstream_on, attempt_on, quick_timers, run,
    };
}
