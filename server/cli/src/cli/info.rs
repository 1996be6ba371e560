//! `jetwake info`: shows each node's view of a stream.

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;

use crate::client::{Access, Client, ClientError, META_GROUP, NodeAddress};
use crate::decode::JsonEscaper;
use crate::text::printable;
use anyhow::anyhow;
use clap::Args;
use jetwake::command::Answer;
use jetwake::event::Request;
use jetwake::wire::ApiError;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::access::AccessArguments;
use super::{Failure, block_on, print_stderr};

/// Time limit for one request to a node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of further requests, `APPLY_WAIT` apart, within which a replica must apply its backlog.
const APPLY_PROBES: u32 = 10;
const APPLY_WAIT: Duration = Duration::from_millis(50);

/// Show the state of a stream, or of all streams, on each of the given nodes.
///
/// Prints one line for each node and stream: the leader as the node knows it, the number of
/// members, the contents of the node's replica, and its health. Disk damage, repair progress and
/// settings that differ between nodes follow below that line. Fails if a node does not answer, or
/// does not know the named stream. For a stream that a client created, a node without a replica
/// names the servers that have one.
#[derive(Args)]
pub(super) struct InfoArguments {
    /// The stream, a consumer as STREAM.CONSUMER, or .meta for the meta group. Without it, the meta
    /// group and all streams of the given nodes are listed.
    stream: Option<String>,

    /// Also list all consumers.
    #[arg(long, conflicts_with = "stream")]
    consumers: bool,

    /// Print each node's full response, one JSON object per line.
    #[arg(long)]
    json: bool,

    /// Exit with 1 unless every node answers and every replica on the nodes is healthy.
    #[arg(long)]
    check: bool,

    #[command(flatten)]
    access: AccessArguments,
}

/// A node that has answered every request so far.
struct Node<'a> {
    address: &'a NodeAddress,
    client: Client,
}

/// One node's view of one stream.
struct Replica {
    stream: String,
    server: String,
    /// None if the node does not know the stream. An error if it knows the stream's assignment, but
    /// has no replica.
    info: Option<Value>,
}

pub(super) fn run(arguments: InfoArguments) -> Result<(), Failure> {
    let InfoArguments { stream, consumers, json, check, access } = arguments;
    let (addresses, access) = access.load()?;
    let named = stream.as_deref();
    if named == Some("") {
        return Err(Failure::Usage("the stream's name is empty".into()));
    }
    let (replicas, failed) = block_on(query_nodes(&addresses, &access, named, consumers, check))?;
    let out = &mut std::io::stdout();
    let printed = match json {
        true => print_json(out, &replicas),
        false => print_table(out, &replicas, named.is_none()),
    };
    let mut unhealthy = 0;
    let streams = replicas.chunk_by(|one, other| one.stream == other.stream).filter(|_| check);
    for (replica, all) in streams.flat_map(|all| all.iter().map(move |replica| (replica, all))) {
        if let Some(problem) = replica.problem(all) {
            unhealthy += 1;
            print_stderr(&printable(&format!(
                "{} on {}: {problem}",
                replica.stream, replica.server
            )));
        }
    }
    // The verdict comes first: a closed pipe counts as success.
    let nodes = addresses.len();
    match (failed, unhealthy, named) {
        (0, 0, _) => Ok(printed?),
        (0, 1, _) => Err(anyhow!("1 replica is not healthy").into()),
        (0, ..) => Err(anyhow!("{unhealthy} replicas are not healthy").into()),
        (.., None) => Err(anyhow!("{failed} of {nodes} nodes did not answer").into()),
        (.., Some(stream)) => {
            Err(anyhow!("{failed} of {nodes} nodes returned no info for {stream:?}").into())
        }
    }
}

/// Queries each node for the named stream, or for all streams that any of the nodes keeps. Returns
/// the responses, sorted by stream, and the number of nodes that failed.
async fn query_nodes(
    addresses: &[NodeAddress],
    access: &Access,
    named: Option<&str>,
    consumers: bool,
    check: bool,
) -> Result<(Vec<Replica>, usize), Failure> {
    let mut failed = 0;
    let mut fail = |error: anyhow::Error| {
        failed += 1;
        print_stderr(&format!("error: {}", printable(&error.to_string())));
    };
    let mut nodes = Vec::new();
    let mut streams: Option<BTreeSet<String>> = named.map(|name| [name.to_owned()].into());
    for address in addresses {
        let connected = async {
            let client = with_timeout(address, Client::connect(address, access)).await?;
            let mut node = Node { address, client };
            if named.is_none()
                && let Some(listed) = node.streams(consumers).await?
            {
                streams.get_or_insert_default().extend(listed);
            }
            Ok(node)
        };
        match connected.await {
            Ok(node) => nodes.push(node),
            Err(error) => fail(error),
        }
    }
    if streams.is_none() && !nodes.is_empty() {
        return Err(anyhow!("these nodes are too old to list their streams: name a stream").into());
    }
    let mut replicas = Vec::new();
    for mut node in nodes {
        for stream in streams.iter().flatten() {
            let request =
                if check { node.settled_info(stream).await } else { node.info(stream).await };
            match request {
                Ok(None) if named.is_some() => {
                    fail(anyhow!("node {}: {}", node.address, ApiError::STREAM_NOT_FOUND));
                }
                Ok(info) => {
                    let server = node.client.server().to_owned();
                    replicas.push(Replica { stream: stream.clone(), server, info });
                }
                Err(error) => {
                    fail(error);
                    break;
                }
            }
        }
    }
    replicas.sort_by(|a, b| a.stream.cmp(&b.stream));
    Ok((replicas, failed))
}

/// Waits up to [`REQUEST_TIMEOUT`] for a response. An error names the node.
async fn with_timeout<T>(
    node: &NodeAddress,
    request: impl Future<Output = Result<T, ClientError>>,
) -> anyhow::Result<T> {
    timeout(REQUEST_TIMEOUT, request)
        .await
        .map_err(|_| anyhow!("node {node}: no response within {REQUEST_TIMEOUT:?}"))?
        .map_err(|error| match error {
            ClientError::Refused(error) => anyhow!("node {node}: {error}"),
            error => error.into(),
        })
}

impl Node<'_> {
    /// Returns the node's info on a stream, as [`Replica::info`] holds it.
    async fn info(&mut self, stream: &str) -> anyhow::Result<Option<Value>> {
        let answer =
            with_timeout(self.address, self.client.request(stream, &Request::Info)).await?;
        let unexpected = || anyhow!("node {}: expected an answer in JSON", self.address);
        let Answer::Json(json) = answer else { return Err(unexpected()) };
        let info: Value = serde_json::from_slice(&json).map_err(|_| unexpected())?;
        match crate::client::refusal(&json) {
            None => Ok(Some(info)),
            Some(error) if error.is(&ApiError::STREAM_NOT_FOUND) => {
                Ok(info["jetwake"].is_object().then_some(info))
            }
            Some(error) => Err(anyhow!("node {}: {error}", self.address)),
        }
    }

    /// Like [`Self::info`], but a replica counts as healthy if it only has committed records left
    /// to apply, as it nearly always has under load, and applies them promptly.
    async fn settled_info(&mut self, stream: &str) -> anyhow::Result<Option<Value>> {
        let is_applying = |info: &Value| health(info).starts_with("applying");
        let index = |info: &Value, name| info["jetwake"][name].as_u64();
        let Some(mut info) = self.info(stream).await? else { return Ok(None) };
        let backlog = index(&info, "commit");
        for _ in 0..APPLY_PROBES {
            if !is_applying(&info) {
                break;
            }
            sleep(APPLY_WAIT).await;
            let Some(later) = self.info(stream).await? else { return Ok(None) };
            info = later;
            if is_applying(&info) && index(&info, "applied") >= backlog {
                info["jetwake"]["health"] = "healthy".into();
                info["jetwake"]["healthy"] = true.into();
            }
        }
        Ok(Some(info))
    }

    /// Returns the streams that the node knows, with the meta group and optionally the consumers, or
    /// `None` if its version cannot list them.
    async fn streams(&mut self, consumers: bool) -> anyhow::Result<Option<Vec<String>>> {
        let address = self.address;
        let Some(listed) = self.info("").await? else {
            print_stderr(&format!("warning: node {address} is too old to list its streams"));
            return Ok(None);
        };
        let names = serde_json::from_value(listed["streams"].clone());
        let mut names: Vec<String> =
            names.map_err(|_| anyhow!("node {address}: expected a list of streams"))?;
        names.extend((listed["meta"] == true).then(|| META_GROUP.into()));
        names.extend(texts(&listed["consumers"]).filter(|_| consumers).map(str::to_owned));
        Ok(Some(names))
    }
}

/// The reason why a node that knows a stream's assignment has no replica; `None` if it has one.
fn no_replica(info: &Value) -> Option<&str> {
    info["error"]["description"].as_str()
}

fn health(info: &Value) -> &str {
    match &info["jetwake"] {
        own if own["removed"] == true => "removed from this stream",
        own if own["rejoining"] == true && own["healthy"] == true => "waiting to be added again",
        own => own["health"].as_str().unwrap_or("-"),
    }
}

fn is_outside(own: &Value) -> bool {
    own["removed"] == true || own["rejoining"] == true
}

impl Replica {
    /// The reason why this replica fails `--check`, if it does.
    fn problem(&self, all: &[Self]) -> Option<&str> {
        let Some(info) = &self.info else {
            let others = all.iter().filter(|other| other.stream == self.stream);
            let infos = others.filter_map(|other| Some(&other.info.as_ref()?["jetwake"]));
            let is_member = infos
                .filter(|info| !is_outside(info))
                .any(|info| texts(&info["members"]).any(|member| member == self.server));
            return is_member.then_some("the node is a member, but does not keep the stream");
        };
        if let Some(why) = no_replica(info) {
            let is_assigned = texts(&info["jetwake"]["members"]).any(|name| name == self.server);
            return is_assigned.then_some(why);
        }
        let healthy = info["jetwake"]["healthy"] == true && !is_outside(&info["jetwake"]);
        (!healthy).then(|| health(info))
    }
}

fn texts(array: &Value) -> impl Iterator<Item = &str> {
    array.as_array().into_iter().flatten().filter_map(Value::as_str)
}

fn print_json(out: &mut impl Write, replicas: &[Replica]) -> std::io::Result<()> {
    for Replica { server, info, .. } in replicas {
        let Some(mut info) = info.clone().filter(|info| no_replica(info).is_none()) else {
            continue;
        };
        if let Some(own) = info.get_mut("jetwake").and_then(Value::as_object_mut) {
            own.insert("node".into(), server.as_str().into());
        }
        writeln!(JsonEscaper(&mut *out), "{info}")?;
    }
    Ok(())
}

fn print_table(out: &mut impl Write, replicas: &[Replica], all: bool) -> std::io::Result<()> {
    let width =
        replicas.iter().map(|it| printable(&it.stream).chars().count()).fold(12, usize::max);
    let mut line = |stream: &str, server: &str, rest: &str| {
        if all {
            write!(out, "{:width$} ", printable(stream))?;
        }
        writeln!(out, "{:12} {}", printable(server), printable(rest))
    };
    let titles = ["members", "messages", "bytes", "first", "last", "deleted"];
    line("stream", "node", &columns("leader", titles, "health"))?;
    for Replica { stream, server, info } in replicas {
        let Some(info) = info.as_ref().filter(|info| no_replica(info).is_none()) else {
            let why = info.as_ref().and_then(no_replica).unwrap_or("does not keep this stream");
            line(stream, server, &columns("-", ["-"; 6], why))?;
            continue;
        };
        let numbers = [
            "/jetwake/cluster_size",
            "/state/messages",
            "/state/bytes",
            "/state/first_seq",
            "/state/last_seq",
            "/state/num_deleted",
        ];
        let mut numbers = numbers
            .map(|at| info.pointer(at).and_then(Value::as_u64).unwrap_or_default().to_string());
        if info["state"].is_null() {
            numbers[1..].fill("-".into());
        }
        let leader = info["cluster"]["leader"].as_str().filter(|name| !name.is_empty());
        line(stream, server, &columns(leader.unwrap_or("-"), numbers, health(info)))?;
        if let Some(pending) = info["num_ack_pending"].as_u64() {
            let [delivered, floor] = ["delivered", "ack_floor"].map(|at| &info[at]["stream_seq"]);
            let state = format!(
                "delivered to {delivered}, acknowledged to {floor}, {pending} unacknowledged"
            );
            line(stream, server, &state)?;
        }
        for remark in remarks(&info["jetwake"]) {
            line(stream, server, &remark)?;
        }
    }
    Ok(())
}

fn columns(leader: &str, numbers: [impl std::fmt::Display; 6], health: &str) -> String {
    let [members, messages, bytes, first, last, deleted] = numbers;
    format!(
        "{leader:12} {members:>7} {messages:>12} {bytes:>14} {first:>12} {last:>12} {deleted:>10}  \
         {health}"
    )
}

/// The lines below a replica's line, from the `jetwake` object of its info.
fn remarks(own: &Value) -> Vec<String> {
    let mut remarks: Vec<_> = texts(&own["settings_differ"]).map(str::to_owned).collect();
    remarks.extend(own["aside"].as_str().map(|why| format!("halted: {why}")));
    if own["new"] == true {
        remarks.push("joining: waiting to be added or to catch up".into());
        return remarks;
    }
    remarks.extend(texts(&own["found"]).map(|found| format!("found at startup: {found}")));
    if let Some(lost) = own["impaired"]["lost"].as_str() {
        remarks.push(format!("impaired (not voting or acknowledging): the disk lost {lost}"));
        remarks.extend(own["impaired"]["waits"].as_str().map(|waits| format!("repair: {waits}")));
    }
    remarks
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn replica(server: &str, own: Option<Value>) -> Replica {
        let info = own.map(|own| json!({ "jetwake": own }));
        Replica { stream: "S".into(), server: server.into(), info }
    }

    #[test]
    fn removed_nodes_and_members_without_the_stream_fail_the_check() {
        let differs = json!({ "healthy": true, "members": ["a", "b"], "settings_differ": ["x"] });
        let removed = json!({ "healthy": true, "removed": true, "members": ["c"] });
        let all = [
            replica("a", Some(differs)),
            replica("b", None),
            replica("c", None),
            replica("d", Some(removed)),
        ];
        let missing = "the node is a member, but does not keep the stream";
        let expected = [None, Some(missing), None, Some("removed from this stream")];
        assert_eq!(all.each_ref().map(|one| one.problem(&all)), expected);
    }

    #[test]
    fn text_from_nodes_is_escaped() {
        let own = json!({ "health": "\x1b[2J", "settings_differ": ["max_msgs\u{9b} differs"] });
        let replicas = [replica("n\x07", Some(own))];
        let (mut table, mut lines) = (Vec::new(), Vec::new());
        print_table(&mut table, &replicas, false).unwrap();
        let table = String::from_utf8(table).unwrap();
        assert!(table.ends_with("  \\x1b[2J\nn\\x07        max_msgs\\u{9b} differs\n"), "{table}");
        print_json(&mut lines, &replicas).unwrap();
        let line = String::from_utf8(lines).unwrap();
        assert!(!line.trim_end().contains(char::is_control), "{line:?}");
        let read: Value = serde_json::from_str(&line).unwrap();
        assert_eq!(read["jetwake"]["settings_differ"][0], "max_msgs\u{9b} differs");
    }
}
