//! `jetwake move`: moves running streams to another cluster, one at a time.

use std::time::Duration;

use crate::moving::{FinishOptions, Move, SwitchOptions, reclaim};
use clap::{Args, Subcommand};

use super::nats_access::NatsArguments;
use super::{Failure, block_on};

/// Move running streams from one cluster to another, such as from nats-server to jetwake.
///
/// The two clusters have different JetStream domains, and a leaf connection joins them. Each stream
/// is mirrored, and then switched over with its sequences and consumers. Its publishers
/// pause only while the mirror makes up its last lag. Every step can be killed, repeated and undone.
#[derive(Args)]
#[command(after_help = AFTER)]
pub(super) struct MoveArguments {
    /// The JetStream domain of the old cluster.
    #[arg(long, value_name = "DOMAIN", value_parser = name)]
    from: String,

    /// The JetStream domain of the new cluster.
    #[arg(long, value_name = "DOMAIN", value_parser = name)]
    to: String,

    #[command(flatten)]
    nats: NatsArguments,

    #[command(subcommand)]
    step: MoveStep,
}

#[derive(Subcommand)]
enum MoveStep {
    /// Show where each stream is, and which cannot be moved.
    Status,
    /// Mirror streams to the new cluster, and wait until they have caught up. Clients notice nothing.
    Mirror {
        /// The streams. By default, all of the old cluster.
        #[arg(value_name = "STREAM", value_parser = name)]
        streams: Vec<String>,
    },
    /// Hand a stream's subjects and consumers over to the new cluster.
    Switch(SwitchArguments),
    /// Print the entries of a mappings block that forward the old cluster's clients to the switched
    /// streams.
    Mappings,
    /// Check that the mappings are loaded, and send the clients of the retired copies on.
    Sweep,
    /// Drop a stream's mirror or, after its switch, move it back with everything written since.
    Undo(SwitchArguments),
    /// End a stream's switch or undo while the new cluster is down. What that has stored since is left behind.
    Reclaim {
        /// The stream.
        #[arg(value_parser = name)]
        stream: String,
    },
    /// Delete the retired copy that a switch or undo has left.
    Finish {
        /// The stream.
        #[arg(value_parser = name)]
        stream: String,

        /// Do not wait for pulls at the retired copy to expire. Their clients get an error, at which
        /// many stop.
        #[arg(long)]
        end_pulls: bool,

        /// Delete it although no mappings forward the old cluster's clients. One that declares the
        /// stream there would then create a second one.
        #[arg(long)]
        unmapped: bool,
    },
}

#[derive(Args)]
struct SwitchArguments {
    /// The stream. The bucket B is the stream KV_B, and the object store B is OBJ_B.
    #[arg(value_parser = name)]
    stream: String,

    /// Give the switch up if the mirror has not caught up after this pause of the publishers.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = time)]
    max_pause: Duration,

    /// How long to wait for the consumers' pending acks. What is still pending is delivered again.
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = time)]
    drain: Duration,

    /// Copy the whole stream while its publishers pause, however long that takes, and use no mirror.
    /// A stream that cannot be mirrored, such as a work queue, is always copied.
    #[arg(long)]
    copy: bool,
}

impl SwitchArguments {
    const fn options(&self) -> SwitchOptions {
        SwitchOptions { max_pause: self.max_pause, drain: self.drain, copy: self.copy }
    }
}

const AFTER: &str = "\
Examples:
  move='jetwake move --server nats://127.0.0.1:4222 --from old --to new'
  $move mirror
  $move switch ORDERS
  $move mappings > moved.conf && nats-server --signal reload && $move sweep
  $move status

Connect to a server of the old cluster. The user must belong to the streams' account. It needs permission to publish to $JS.> and \
jetwake.move.>, and to subscribe to _INBOX.>.";

/// Parses the name of a stream or domain, which becomes one token of a subject.
fn name(text: &str) -> Result<String, &'static str> {
    let is_forbidden =
        |letter: char| ".*>".contains(letter) || letter.is_whitespace() || letter.is_control();
    match text.is_empty() || text.contains(is_forbidden) {
        true => Err("expected a name without dots, wildcards or spaces"),
        false => Ok(text.to_owned()),
    }
}

fn time(text: &str) -> Result<Duration, &'static str> {
    let time =
        humantime::parse_duration(text).ok().filter(|time| *time <= Duration::from_hours(24));
    time.ok_or("expected a time of at most a day, such as 500ms or 5s")
}

/// Runs the command.
pub(super) fn run(arguments: MoveArguments) -> Result<(), Failure> {
    let MoveArguments { from, to, nats, step } = arguments;
    if from == to {
        return Err(Failure::Usage("--to: expected another domain than that of --from".into()));
    }
    let access = nats.required()?;
    block_on(async {
        let sides = async || Move::connect(&access, from.clone(), to.clone()).await;
        Ok(match step {
            MoveStep::Status => sides().await?.status().await,
            MoveStep::Mirror { streams } => sides().await?.mirror(streams).await,
            MoveStep::Switch(switch) => {
                sides().await?.switch(&switch.stream, switch.options()).await
            }
            MoveStep::Mappings => sides().await?.mappings().await,
            MoveStep::Sweep => sides().await?.sweep().await,
            MoveStep::Undo(undo) => sides().await?.undo(&undo.stream, undo.options()).await,
            MoveStep::Reclaim { stream } => reclaim(&access, from, to, &stream).await,
            MoveStep::Finish { stream, end_pulls, unmapped } => {
                let options = FinishOptions { may_end_pulls: end_pulls, needs_mappings: !unmapped };
                sides().await?.finish(&stream, options).await
            }
        }?)
    })
}
