//! `jetwake peer`: adds a server to the members of a stream or of the meta group, or removes one.

use std::io::Write;
use std::time::Duration;

use crate::client::{Client, ClientError, META_GROUP};
use crate::text::printable;
use clap::{Args, Subcommand};
use jetwake::ids::PeerId;
use jetwake::internals::MemberChange;
use jetwake::wire::ApiError;
use tokio::time::timeout;

use super::access::{AccessArguments, add_peers};
use super::{Failure, block_on, print_stderr};

/// Time limit for a membership change. A new server must first receive all of the stream's data.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(600);

/// Add or remove a member of a stream or of the meta group, one server at a time.
#[derive(Args)]
pub(super) struct PeerArguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Add a server to a stream, or to the meta group.
    #[command(long_about = ADD_HELP)]
    Add(ServerArguments),
    /// Remove a server from a stream or from the meta group, whether it is running or not.
    ///
    /// The leader refuses if a quorum of the remaining members is not reachable. Afterwards you can
    /// delete the server from the settings of the other nodes, and send them SIGHUP. The meta group
    /// moves the replicas of a server that has left it to other servers.
    Remove(ServerArguments),
}

const ADD_HELP: &str = r#"Add a server to a stream of the settings files, or to the meta group. The other nodes do
not restart.

To add n4 to the stream ORDERS, whose members are n1, n2 and n3:
  1. Create its certificate: jetwake certify --dir certs n4
  2. Add n4 to [peers] in the settings of the other nodes, and send each of them SIGHUP.
  3. Start n4 with all servers in [peers], and with these lines in the stream's section:
       servers = ["n1", "n2", "n3"]    # the current members
       joins = true
  4. Run: jetwake peer add ORDERS n4

The leader sends n4 the log and all messages, and then makes it a member. The command returns when
that change is committed. If n4 stops making progress, it fails and the members stay as they are.

To add an embedded server to the meta group, so that it can hold streams that are created at run time,
give it `joins = true` under [jetstream] in step 3, and run: jetwake peer add --meta n4
A server of `jetwake serve` joins by itself."#;

#[derive(Args)]
#[command(allow_missing_positional = true)]
struct ServerArguments {
    /// Change the members of the meta group instead of a stream's.
    #[arg(long, conflicts_with = "stream")]
    meta: bool,

    /// The stream.
    #[arg(required_unless_present = "meta")]
    stream: Option<String>,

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
    let ServerArguments { meta, stream, server, access } = server;
    let stream = stream.unwrap_or_else(|| META_GROUP.into());
    let peer = PeerId::from_name(&server);
    let change = if done == "added" { MemberChange::Add(peer) } else { MemberChange::Remove(peer) };
    let (mut nodes, access) = access.load()?;
    block_on(async {
        if meta {
            add_peers(&mut nodes, &access).await;
        }
        let mut refused = false;
        let mut names: Vec<String> = nodes.iter().filter_map(|node| node.name.clone()).collect();
        names.push(server.clone());
        // Only the leader makes the change. A follower forwards it or replies that it is not the
        // leader.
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
                    writeln!(std::io::stdout(), "{server} was {done}")?;
                    return Ok(());
                }
                Ok(Err(ClientError::Refused(error))) if error.is(&ApiError::CLUSTER_NOT_LEADER) => {
                }
                Ok(Err(error @ ClientError::Refused(_))) => {
                    refused = true;
                    // Errors from nodes contain peer ids. Replace them with the names.
                    let why = names.iter().fold(error.to_string(), |why, name| {
                        why.replace(&PeerId::from_name(name).to_string(), name)
                    });
                    print_stderr(&format!("node {name}: {why}"));
                }
                Ok(Err(error)) => print_stderr(&format!("warning: {error}")),
                Err(_) => {
                    print_stderr(&format!("node {name}: no response within {CHANGE_TIMEOUT:?}"))
                }
            }
        }
        Err(match refused {
            true => anyhow::anyhow!("{server} was not {done}"),
            false if meta => anyhow::anyhow!("none of these nodes leads the meta group"),
            false => anyhow::anyhow!("none of these nodes is the leader of {stream}"),
        }
        .into())
    })
}
