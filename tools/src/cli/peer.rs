//! `jetwake peer`: adds a server to those that keep a stream, or removes one.

use std::io::Write;
use std::time::Duration;

use crate::client::{Client, ClientError};
use crate::text::printable;
use clap::{Args, Subcommand};
use jetwake::ids::PeerId;
use jetwake::raft::Change;
use jetwake::wire::ApiError;
use tokio::time::timeout;

use super::access::AccessArguments;
use super::{Failure, block_on, print_stderr};

/// How long a change may take: a new server gets all that it lacks first.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(600);

/// Change which servers keep a stream, one at a time.
#[derive(Args)]
pub(super) struct PeerArguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Add a server. Its node runs with `joins = true` in the stream's settings and the others in
    /// `servers`; the other nodes need it among their peers: add it to their settings first, and
    /// send them SIGHUP.
    Add(ServerArguments),
    /// Remove a server, be it dead or alive.
    Remove(ServerArguments),
}

#[derive(Args)]
struct ServerArguments {
    /// The stream.
    stream: String,

    /// The server's name.
    server: String,

    #[command(flatten)]
    access: AccessArguments,
}

pub(super) fn run(arguments: PeerArguments) -> Result<(), Failure> {
    let (server, done) = match arguments.action {
        Action::Add(server) => (server, "added"),
        Action::Remove(server) => (server, "removed"),
    };
    let ServerArguments { stream, server, access } = server;
    let peer = PeerId::from_name(&server);
    let change = if done == "added" { Change::Add(peer) } else { Change::Remove(peer) };
    let (nodes, access) = access.load()?;
    block_on(async {
        let mut refused = false;
        let mut names: Vec<String> = nodes.iter().filter_map(|node| node.name.clone()).collect();
        names.push(server.clone());
        // Whoever leads does it; the others say that they do not lead, or hand it on.
        for node in &nodes {
            let mut name = node.to_string();
            let request = async {
                let mut client = Client::connect(node, &access).await?;
                name = printable(client.server()).into_owned();
                names.push(name.clone());
                client.change_members(&stream, change).await
            };
            match timeout(CHANGE_TIMEOUT, request).await {
                Ok(Ok(_)) => {
                    writeln!(std::io::stdout(), "{server} is {done}")?;
                    return Ok(());
                }
                Ok(Err(ClientError::Refused(error))) if error.is(&ApiError::CLUSTER_NOT_LEADER) => {
                }
                Ok(Err(error @ ClientError::Refused(_))) => {
                    refused = true;
                    // Nodes know servers by their ids.
                    let why = names.iter().fold(error.to_string(), |why, name| {
                        why.replace(&PeerId::from_name(name).to_string(), name)
                    });
                    print_stderr(&format!("node {name}: {why}"));
                }
                Ok(Err(error)) => print_stderr(&format!("warning: {error}")),
                Err(_) => {
                    print_stderr(&format!("node {name}: no answer within {CHANGE_TIMEOUT:?}"))
                }
            }
        }
        Err(match refused {
            true => anyhow::anyhow!("{server} is not {done}"),
            false => anyhow::anyhow!("none of these nodes leads {stream}"),
        }
        .into())
    })
}
