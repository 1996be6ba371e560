//! `jetwake rescue`: lists the groups that cannot elect a leader or have two histories, and continues
//! each from the replica that the operator chooses.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use clap::Args;
use jetwake::event::Request;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::access::AccessArguments;
#[cfg(feature = "nats")]
use super::nats_access::NatsArguments;
use super::{Failure, block_on, print_stderr};
use crate::client::Client;
use crate::text::printable;

/// Time limit for one request, in which a server waits for its peers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the command waits for replicas without a leader to find out whether they are stuck.
const DECISION_TIMEOUT: Duration = Duration::from_secs(25);
/// How long it waits for the confirmed groups. With the default timers, the consent ends then.
const RESCUE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum confirmations in one run.
const MAX_ROUNDS: u32 = 4;
/// The time after which a group that is still stuck gets the same confirmation again.
const REPEAT_AFTER: Duration = Duration::from_secs(10);

/// List the groups that have lost their quorum or have two histories, and continue them.
///
/// Without --confirm or --keep nothing changes. Start every server that still has its data first: a
/// rescue keeps only what one running replica has. The other replicas set their data aside, and copy
/// that one.
///
/// Name a `jetwake serve` with --server, as an operator's user, or a
/// node's cluster port with --node. The exit status is 1 while a group has no leader, or a conflict.
#[derive(Args)]
pub(super) struct RescueArguments {
    /// Only this group: `[ACCOUNT/]STREAM` with its consumers, `STREAM.CONSUMER`, or a plain group. A
    /// stuck meta group is always included, because the others depend on it.
    group: Option<String>,

    /// Continue the listed groups from their best survivors, and those that turn out to be stuck
    /// afterwards. In a conflict, keep the history that serves. The list says what that loses.
    #[arg(long)]
    confirm: bool,

    /// Continue the listed groups from this server's replicas instead. In a conflict, keep the history
    /// that this server has, whether it serves or waits. The other is set aside.
    #[arg(long, value_name = "SERVER", conflicts_with = "confirm")]
    keep: Option<String>,

    /// Print the server's list as JSON.
    #[arg(long)]
    json: bool,

    /// The JetStream domain, with --server.
    #[cfg(feature = "nats")]
    #[arg(long, value_name = "NAME", requires = "servers")]
    domain: Option<String>,

    #[command(flatten)]
    access: AccessArguments,

    #[cfg(feature = "nats")]
    #[command(flatten)]
    nats: NatsArguments,
}

#[derive(Deserialize)]
struct List {
    groups: Vec<Group>,
    omitted: u64,
    undecided: u64,
    matched: u64,
    unreachable: Vec<String>,
    offline: Vec<String>,
    #[serde(default)]
    copies: Vec<AsideCopy>,
    #[serde(default)]
    halted: Vec<Halted>,
    #[serde(skip)]
    json: Value,
}

#[derive(Deserialize)]
struct Group {
    name: String,
    kind: String,
    survivor: String,
    may_lose: String,
    replicas: Vec<Replica>,
    conflict: Option<Conflict>,
}

#[derive(Deserialize)]
struct Conflict {
    server: String,
    keep_may_lose: String,
    unassigned: bool,
}

#[derive(Deserialize)]
struct Replica {
    server: String,
    state: String,
    complete: bool,
    last_index: u64,
    messages: Option<u64>,
    last_seq: Option<u64>,
}

#[derive(Deserialize)]
struct AsideCopy {
    server: String,
    name: String,
    stream: String,
    unassigned: bool,
    messages: u64,
    last_seq: u64,
}

#[derive(Deserialize)]
struct Halted {
    server: String,
    name: String,
    reason: String,
}

enum Connection {
    Node(Box<Client>),
    #[cfg(feature = "nats")]
    Nats {
        client: async_nats::Client,
        subject: String,
    },
}

struct Session {
    connection: Connection,
    group: Option<String>,
    keep: Option<String>,
}

impl Session {
    async fn request(&mut self, confirm: bool) -> anyhow::Result<List> {
        // nats-server refuses a quorum of zero, so a list changes nothing there either.
        let mut body =
            json!({ "quorum_needed": u8::from(confirm), "dry_run": !confirm, "group": self.group });
        // A server of release 0.3.0 refuses this field, also if it is null.
        if let Some(server) = self.keep.as_ref().filter(|_| confirm) {
            body["keep"] = json!(server);
        }
        let payload = body.to_string().into();
        let response = async {
            anyhow::Ok(match &mut self.connection {
                Connection::Node(client) => {
                    let subject = "$JS.API.META.RESCUE".into();
                    let request = Request::Api { client: Default::default(), subject, payload };
                    client.request_json("", &request).await?
                }
                #[cfg(feature = "nats")]
                Connection::Nats { client, subject } => {
                    let response = client.request(subject.clone(), payload).await;
                    let hint = || {
                        format!(
                            "{subject} failed; it needs a user of the system account, or use --node"
                        )
                    };
                    serde_json::from_slice::<Value>(&response.with_context(hint)?.payload)?
                }
            })
        };
        let json =
            timeout(REQUEST_TIMEOUT, response).await.context("the server does not respond")??;
        if let Some(why) = json["error"]["description"].as_str() {
            bail!("{}", printable(why));
        }
        let list = List::deserialize(&json).context("the response is not a list of groups")?;
        Ok(List { json, ..list })
    }

    /// Fails if no server knows the named group.
    fn check_name(&self, list: &List) -> anyhow::Result<()> {
        let Some(name) = self.group.as_deref().filter(|_| list.matched == 0) else { return Ok(()) };
        if list.copies.iter().any(|it| name.rsplit('/').next() == Some(&it.stream)) {
            return Ok(());
        }
        let hint = match list.groups.iter().any(|group| group.kind == "meta") {
            true => "; a recently created one appears after `jetwake rescue .meta --confirm`",
            false => "",
        };
        bail!(
            "no running server has a replica of {}; outside the global account, write ACCOUNT/STREAM{hint}",
            printable(name)
        )
    }

    /// Lists the groups until `is_final` holds, or the time is up.
    async fn list(
        &mut self,
        limit: Duration,
        is_final: impl Fn(&List) -> bool,
    ) -> anyhow::Result<List> {
        let start = Instant::now();
        loop {
            let list = self.request(false).await?;
            if is_final(&list) || start.elapsed() >= limit {
                return Ok(list);
            }
            sleep(Duration::from_millis(250)).await;
        }
    }
}

impl Group {
    fn describe(&self) -> Vec<String> {
        let Self { name, kind, survivor, may_lose, replicas, conflict } = self;
        let mut lines = vec![match conflict {
            Some(Conflict { server, .. }) => {
                format!(
                    "{kind} {name}: conflict: {survivor} serves, and {server} has another history"
                )
            }
            None => format!("{kind} {name}: the best survivor is {survivor}"),
        }];
        for replica in replicas {
            lines.push(format!("  {}: {}", replica.server, replica.describe()));
        }
        if let Some(Conflict { server, keep_may_lose, unassigned }) = conflict {
            lines.push(format!("  --confirm loses {may_lose}"));
            lines.push(format!("  --keep {server} loses {keep_may_lose}"));
            if *unassigned {
                lines.push(format!("  for that, first scale the group up or move it, so that it is on {server} again"));
            }
            return lines;
        }
        lines.push(format!("  may be lost: {may_lose}"));
        if replicas.iter().any(|replica| replica.state == "forked") {
            lines.push("  the histories differ: --keep SERVER keeps that server's, and loses what only the others have".into());
        }
        lines
    }
}

impl Replica {
    fn describe(&self) -> String {
        let is_damaged = self.state == "intact" && !self.complete;
        let mut text = if is_damaged { "damaged".into() } else { self.state.replace('_', " ") };
        if let ("set_aside", Some(messages), Some(last)) =
            (&*self.state, self.messages, self.last_seq)
        {
            text += &format!(", {messages} messages up to sequence {last}");
        } else if self.last_index > 0 {
            text += &format!(", up to record {}", self.last_index);
            if let (Some(messages), Some(last)) = (self.messages, self.last_seq) {
                // A replica counts no further than the first message that it cannot read.
                let bound = if self.complete { "" } else { "at least " };
                text += &format!(", {bound}{messages} messages up to sequence {last}");
            }
            if !self.complete {
                text += ", some data is missing or corrupt";
            }
        }
        text
    }
}

impl List {
    const fn is_done(&self) -> bool {
        self.groups.is_empty() && self.undecided == 0
    }

    fn conflicts(&self) -> impl Iterator<Item = &Conflict> {
        self.groups.iter().filter_map(|group| group.conflict.as_ref())
    }

    /// Whether only conflicts remain that the confirmed list did not have.
    fn has_only_new_conflicts(&self, confirmed: &Self) -> bool {
        let is_new_conflict = |group: &Group| {
            let was_listed = |other: &Group| other.name == group.name && other.conflict.is_some();
            group.conflict.is_some() && !confirmed.groups.iter().any(was_listed)
        };
        self.undecided == 0 && self.groups.iter().all(is_new_conflict)
    }

    /// The next step after a list that changed nothing.
    fn hint(&self) -> String {
        let next = match self.conflicts().next() {
            Some(Conflict { server, .. }) => {
                format!("add --confirm, or --keep {}", printable(server))
            }
            None if self.unreachable.is_empty() && self.groups.is_empty() => {
                "try again later".into()
            }
            None if self.unreachable.is_empty() => "add --confirm".into(),
            None if self.groups.is_empty() => {
                "start the missing servers, or try again later".into()
            }
            None => "start the missing servers, or add --confirm".into(),
        };
        format!("nothing was changed: {next}")
    }

    fn lacks_survivor_of(&self, confirmed: &Self) -> bool {
        confirmed.groups.iter().any(|group| self.unreachable.contains(&group.survivor))
    }

    /// Whether only confirmed groups are stuck, with the same survivors. A server whose meta replica has
    /// yielded opens its groups again, and they forget the consent.
    fn repeats(&self, confirmed: &Self) -> bool {
        let was_confirmed = |group: &Group| {
            group.conflict.is_none()
                && confirmed
                    .groups
                    .iter()
                    .any(|other| other.name == group.name && other.survivor == group.survivor)
        };
        self.undecided == 0
            && !self.groups.is_empty()
            && self.groups.iter().all(was_confirmed)
            && self.unreachable == confirmed.unreachable
    }

    /// Whether the confirmed rescues have revealed further stuck groups or better survivors. If another
    /// server has stopped meanwhile, or has returned with another history, the operator must decide again.
    fn follows_from(&self, confirmed: &Self) -> bool {
        let is_new = |group: &Group| {
            !confirmed
                .groups
                .iter()
                .any(|it| it.name == group.name && it.survivor == group.survivor)
        };
        let was_in_conflict =
            |server: &str| confirmed.conflicts().any(|other| other.server == server);
        self.undecided == 0
            && self.groups.iter().any(is_new)
            && self.conflicts().all(|conflict| was_in_conflict(&conflict.server))
            && self.unreachable.iter().all(|it| confirmed.unreachable.contains(it))
    }

    fn print(&self, as_json: bool) -> std::io::Result<()> {
        let mut out = std::io::stdout().lock();
        if as_json {
            return writeln!(out, "{}", self.json);
        }
        let mut lines = Vec::new();
        for group in &self.groups {
            lines.extend(group.describe());
        }
        lines.extend(self.groups.is_empty().then(|| "no group is stuck".into()));
        lines.extend((self.omitted > 0).then(|| format!("and {} more groups", self.omitted)));
        if self.undecided > 0 {
            lines.push(format!("{} replicas are still waiting for a leader", self.undecided));
        }
        if !self.unreachable.is_empty() {
            lines.push(format!("no response from {}", self.unreachable.join(", ")));
        }
        if !self.offline.is_empty() {
            lines.push(format!("no running server has a replica of {}", self.offline.join(", ")));
        }
        for Halted { server, name, reason } in &self.halted {
            lines.push(format!("{server} has halted its replica of {name}: {reason}"));
        }
        for AsideCopy { server, name, stream, unassigned, messages, last_seq } in &self.copies {
            let has = if *unassigned { "has no assignment for" } else { "has set aside" };
            let of = if stream.is_empty() { String::new() } else { format!(" of stream {stream}") };
            lines.push(format!(
                "{server} {has} {name}: {messages} messages{of} up to sequence {last_seq}"
            ));
        }
        if !self.copies.is_empty() {
            lines.push(
                "`jetwake check DIR --backup NAME --to NEWDIR` makes a backup of such a copy, with any later \
                 messages in its log"
                    .into(),
            );
        }
        lines.iter().try_for_each(|line| writeln!(out, "{}", printable(line)))
    }
}

async fn connect(arguments: RescueArguments) -> Result<Connection, Failure> {
    #[cfg(feature = "nats")]
    if let Some(nats) = arguments.nats.access() {
        let client = crate::nats_client::connect(&nats, "jetwake rescue", |_| {}).await?;
        let domain = arguments.domain.map_or(String::new(), |domain| format!("{domain}."));
        return Ok(Connection::Nats { client, subject: format!("$JS.{domain}API.META.RESCUE") });
    }
    let (nodes, access) = arguments.access.load().map_err(|failure| match failure {
        Failure::Usage(why) => Failure::Usage(format!("{why}; or --server nats://HOST:PORT")),
        other => other,
    })?;
    for node in &nodes {
        match Client::connect(node, &access).await {
            Ok(client) => return Ok(Connection::Node(Box::new(client))),
            Err(error) => print_stderr(&format!("warning: {error}")),
        }
    }
    Err(anyhow!("none of these nodes is reachable").into())
}

pub(super) fn run(arguments: RescueArguments) -> Result<(), Failure> {
    let (group, keep, json) = (arguments.group.clone(), arguments.keep.clone(), arguments.json);
    let confirm = arguments.confirm || keep.is_some();
    block_on(async {
        let mut session = Session { connection: connect(arguments).await?, group, keep };
        // While this request waits for servers that have just failed, the groups notice that too.
        session.request(false).await?;
        let list = session.list(DECISION_TIMEOUT, |list| list.undecided == 0).await?;
        session.check_name(&list)?;
        if list.groups.is_empty() || !confirm {
            list.print(json)?;
            return if list.groups.is_empty() && list.undecided == 0 {
                Ok(())
            } else {
                Err(anyhow!(list.hint()).into())
            };
        }
        let mut rounds = 0;
        let (confirmed, rest) = loop {
            let confirmed = session.request(true).await?;
            confirmed.print(json)?;
            rounds += 1;
            let since = Instant::now();
            let goes_on = |list: &List| {
                let is_forgotten = since.elapsed() >= REPEAT_AFTER && list.repeats(&confirmed);
                rounds < MAX_ROUNDS && (list.follows_from(&confirmed) || is_forgotten)
            };
            let is_over = |list: &List| {
                list.has_only_new_conflicts(&confirmed)
                    || list.lacks_survivor_of(&confirmed)
                    || goes_on(list)
            };
            let rest = session.list(RESCUE_TIMEOUT, is_over).await?;
            if !goes_on(&rest) {
                break (confirmed, rest);
            }
        };
        if rest.lacks_survivor_of(&confirmed) {
            rest.print(json)?;
            return Err(anyhow!(
                "a survivor no longer responds: start it before you run the command again"
            )
            .into());
        }
        if rest.is_done() {
            print_stderr("rescued: each of these groups has a leader");
            return Ok(());
        }
        rest.print(json)?;
        if rest.has_only_new_conflicts(&confirmed) {
            return Err(
                anyhow!("these conflicts need another choice: run the command again").into()
            );
        }
        Err(anyhow!("not every group has a leader yet: run the command again").into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(name: &str, survivor: &str, unreachable: &[&str]) -> List {
        let group = json!({ "name": name, "kind": "", "survivor": survivor, "may_lose": "", "replicas": [] });
        let list = json!({
            "groups": [group], "omitted": 0, "undecided": 0, "matched": 1, "unreachable": unreachable, "offline": [],
        });
        List::deserialize(list).unwrap()
    }

    #[test]
    fn a_consent_extends_to_later_groups_unless_another_server_has_stopped() {
        let confirmed = list("A", "n1", &["n3"]);
        assert!(list("B", "n1", &["n3"]).follows_from(&confirmed));
        assert!(list("A", "n2", &[]).follows_from(&confirmed));
        assert!(!list("A", "n1", &["n3"]).follows_from(&confirmed));
        assert!(!list("B", "n1", &["n2", "n3"]).follows_from(&confirmed));
    }

    #[test]
    fn a_consent_is_repeated_only_for_the_same_groups_survivors_and_servers() {
        let confirmed = list("A", "n1", &["n3"]);
        assert!(list("A", "n1", &["n3"]).repeats(&confirmed));
        for other in [list("B", "n1", &["n3"]), list("A", "n2", &["n3"]), list("A", "n1", &[])] {
            assert!(!other.repeats(&confirmed));
        }
    }

    #[test]
    fn a_consent_does_not_extend_to_a_server_that_returns_with_another_history() {
        let in_conflict = |name: &str, server: &str| {
            let mut list = list(name, "n1", &[]);
            let conflict =
                Conflict { server: server.into(), keep_may_lose: String::new(), unassigned: false };
            list.groups[0].conflict = Some(conflict);
            list
        };
        assert!(!in_conflict("B", "n3").follows_from(&list("A", "n1", &["n3"])));
        assert!(!in_conflict("B", "n3").follows_from(&in_conflict("A", "n2")));
        assert!(in_conflict("B", "n3").follows_from(&in_conflict("A", "n3")));
    }
}
