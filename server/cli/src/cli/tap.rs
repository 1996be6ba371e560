//! `jetwake tap`: shows the replication traffic of a live cluster.

use std::io::{IsTerminal, stdout};
use std::path::PathBuf;
use std::time::Duration;

use crate::tap::{Show, TapError, TapOptions, run as tap};
use clap::Args;

use super::nats_access::NatsArguments;
use super::{Failure, block_on, uses_colours};

/// Watch the Raft and catchup traffic of a live nats-server cluster.
///
/// Shows each group's leader, term, log position and lagging followers; elections and their causes;
/// and the progress and rate of catchups. A terminal shows a live table with recent events below
/// it. Other outputs get one line per event. The command publishes nothing, unless --group names a
/// stream.
///
/// The user must belong to the system account, and needs permission to subscribe to $NRG.>, $JSC.>
/// and $SYS.SERVER.*.STATSZ. To look up a stream by name, it also publishes one request to
/// $SYS.REQ.SERVER.PING.JSZ and subscribes to _INBOX.>.
#[derive(Args)]
#[command(after_help = EXAMPLE)]
pub(super) struct TapArguments {
    #[command(flatten)]
    nats: NatsArguments,

    /// Record all messages in this file, for `jetwake decode --trace` and `jetwake replay`.
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,

    /// Show only this group, or the group of this stream (may be repeated). A recording still
    /// contains all groups. Fails if the group sends nothing within 15 s.
    #[arg(long)]
    group: Vec<String>,

    /// Write JSON lines: {"story":...} for each event, and {"state":...} every second.
    #[arg(long)]
    json: bool,

    /// Stop after this time, such as 30s. By default the command runs until SIGINT.
    #[arg(long = "for", value_name = "DURATION")]
    time: Option<humantime::Duration>,
}

const EXAMPLE: &str = "\
Examples:
  jetwake tap --server nats://127.0.0.1:4222 --creds sys.creds
  jetwake tap --server nats://127.0.0.1:4222 --user sys --password ... --for 1m --record it.jsonl
  jetwake decode --trace it.jsonl --group _meta_
  jetwake replay it.jsonl";

/// Runs the command.
pub(super) fn run(arguments: TapArguments) -> Result<(), Failure> {
    let TapArguments { nats, record, group, json, time } = arguments;
    let access = nats.required()?;
    let show = match stdout().is_terminal() {
        _ if json => Show::Json,
        true => Show::Live { colours: uses_colours(&stdout()) },
        false => Show::Story,
    };
    let time = time.map_or(Duration::MAX, Into::into);
    let stop = async move {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => {}
            () = tokio::time::sleep(time) => {}
        }
    };
    let options = TapOptions { show, record, groups: group };
    block_on(async {
        match tap(&access, options, &mut stdout().lock(), stop).await {
            Err(TapError::Io(error)) => Err(error.into()),
            tapped => Ok(tapped?),
        }
    })
}
