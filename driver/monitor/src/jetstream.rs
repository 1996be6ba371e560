//! nats-server's `/jsz`, and the `jetstream` part of its `/varz`. Upstream: `Jsz` in `monitor.go`.

use std::collections::BTreeMap;
use std::fmt::Write;

use bytes::Bytes;
use jetwake::Time;
use jetwake::command::Role;
use jetwake::ids::{ByteCount, GroupId, PeerId};
use jetwake::internals::health;
use jetwake::internals::names::{Kind, Names};
use jetwake::node::Node;
use jetwake::status::{Health, ReplicaTotals, Status};
use jetwake::wire::{API_LEVEL, GoTime};
use serde_json::{Value, json};

use super::inspector::{About, failure};
use super::probe::{STEP, Sample};

/// The name of the global account.
const GLOBAL: &str = "$G";

/// The state of a node's JetStream.
#[derive(Debug, Default)]
pub(crate) struct JetStreamSample {
    pub(crate) replicas: Vec<Replica>,
    /// The group at which the next step begins.
    pub(crate) next: Option<GroupId>,
    /// The names of the further accounts.
    accounts: Vec<String>,
    /// Whether no client can use the global account.
    pub(crate) hides_idle_global: bool,
    /// The bytes of each account on all servers, in memory and in files.
    account_bytes: BTreeMap<String, [u64; 2]>,
    totals: ReplicaTotals,
    domain: String,
    max_memory: u64,
    max_storage: u64,
    api_requests: u64,
    api_errors: u64,
}

/// The node's replica of a stream, a consumer or the meta group.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) id: GroupId,
    pub(crate) kind: Kind,
    /// `STREAM` or `STREAM.CONSUMER`, after `ACCOUNT/` outside the global account.
    pub(crate) name: String,
    pub(crate) leads: bool,
    /// The name of this node.
    pub(crate) server: String,
    /// The time at which a client created the stream or consumer.
    pub(crate) created: Option<GoTime>,
    pub(crate) status: Status,
    pub(crate) health: Health,
    pub(crate) sampled: Time,
    /// The answer to `Request::Info`, or empty if it was not asked for.
    pub(crate) info: Bytes,
}

impl Replica {
    /// The account, and the name within it.
    pub(crate) fn split_name(&self) -> (&str, &str) {
        self.name.split_once('/').unwrap_or((GLOBAL, &self.name))
    }

    pub(crate) fn info(&self) -> Value {
        let info = serde_json::from_slice(&self.info).ok().filter(Value::is_object);
        let mut info = info.unwrap_or_else(|| json!({}));
        if let Some(created) = self.created {
            info["created"] = json!(created);
        }
        if let Some(name) = info["cluster"]["leader"].as_str().filter(|_| !self.leads) {
            // A follower hears only from the leader, and cannot tell whether the others are current.
            let peer = PeerId::from_name(name).to_string();
            let leader = json!({ "name": name, "current": true, "active": 0, "peer": peer });
            info["cluster"]["replicas"] = json!([leader]);
        }
        if let Some((stream, _)) =
            self.split_name().1.split_once('.').filter(|_| self.kind == Kind::Consumer)
        {
            info["stream_name"] = stream.into();
        }
        info
    }
}

/// Whether one of these options is on. Over HTTP, the values are text.
pub(crate) fn is_set(options: &Value, names: &[&str]) -> bool {
    names.iter().map(|name| &options[name]).any(|it| *it == true || *it == "true" || *it == "1")
}

/// The first of these options that has a text.
pub(crate) fn text<'a>(options: &'a Value, names: &[&str]) -> Option<&'a str> {
    names.iter().find_map(|name| options[name].as_str().filter(|it| !it.is_empty()))
}

/// Whether `/jsz` with these options describes accounts.
pub(crate) fn shows_accounts(options: &Value) -> bool {
    text(options, &["account", "acc"]).is_some()
        || is_set(options, &["accounts", "streams", "consumers", "consumer"])
}

/// Appends an object, and to that a list whose items `write_item` appends one by one. A tree of all of
/// them would take twenty times the memory of their text.
fn write_with_list<T>(
    out: &mut String,
    object: &Value,
    (name, items): (&str, impl IntoIterator<Item = T>),
    mut write_item: impl FnMut(&mut String, T),
) {
    let fields = object.to_string();
    let _ = write!(out, r#"{},"{name}":["#, fields.strip_suffix('}').unwrap_or_default());
    for (position, item) in items.into_iter().enumerate() {
        out.push_str(if position > 0 { "," } else { "" });
        write_item(out, item);
    }
    out.push_str("]}");
}

/// The sizes of these streams.
fn totals_of(streams: &[&Replica]) -> ReplicaTotals {
    let mut totals = ReplicaTotals::default();
    for info in streams.iter().map(|stream| stream.info()) {
        let (bytes, reserved) = match info["config"]["storage"] == "memory" {
            true => (&mut totals.memory_bytes, &mut totals.reserved_memory),
            false => (&mut totals.file_bytes, &mut totals.reserved_files),
        };
        *bytes += info["state"]["bytes"].as_u64().unwrap_or(0);
        *reserved = reserved.wrapping_add(info["config"]["max_bytes"].as_u64().unwrap_or(0));
    }
    totals
}

impl JetStreamSample {
    /// Describes one step of replicas, without their infos.
    pub(crate) fn step(
        node: &Node,
        names: &Names,
        now: Time,
        from: GroupId,
        accounts: Vec<String>,
    ) -> Self {
        let mut rest = names.groups().skip_while(|(id, _)| *id < from);
        let replicas = rest.by_ref().take(STEP).filter_map(|(id, named)| {
            let (status, created) = (node.status(id)?, health::created(node, id));
            let (leads, health) = (status.role == Some(Role::Leader), node.health(id, now)?);
            let (kind, name, server) = (named.kind, named.name.clone(), node.config().name.clone());
            let (sampled, info) = (now, Bytes::new());
            Some(Replica { id, kind, name, leads, server, created, status, health, sampled, info })
        });
        let (server, counters) = (node.options().server.as_ref(), node.client_counters());
        let signed = |bytes: ByteCount| bytes.get().min(i64::MAX as u64);
        let numbered = [GLOBAL].into_iter().chain(accounts.iter().map(String::as_str)).zip(0..);
        Self {
            account_bytes: numbered
                .filter_map(|(name, at)| Some((name.into(), health::account_bytes(node, at)?)))
                .collect(),
            replicas: replicas.collect(),
            next: rest.next().map(|(id, _)| id),
            accounts,
            hides_idle_global: false,
            totals: ReplicaTotals::of(node),
            domain: node.config().domain.clone(),
            max_memory: server.map_or(0, |server| signed(server.memory)),
            max_storage: server.map_or(0, |server| signed(server.disk)),
            api_requests: counters.api_requests,
            api_errors: counters.api_errors,
        }
    }

    /// Appends the next step.
    pub(crate) fn with_step(mut self, Sample { jetstream, mut infos, .. }: Sample) -> Self {
        let complete =
            // A copy has no spare capacity.
            |it: Replica| Replica { info: Bytes::copy_from_slice(&infos.remove(&it.id).unwrap_or_default()), ..it };
        self.replicas.extend(jetstream.replicas.into_iter().map(complete));
        Self { replicas: self.replicas, ..jetstream }
    }

    /// Checks this server's replicas of the account, stream or consumer that the options name.
    pub(crate) fn check(&self, options: &Value) -> Result<(), Value> {
        let [account, stream, consumer] =
            ["account", "stream", "consumer"].map(|key| text(options, &[key]));
        let Some(account) = account.filter(|_| stream.is_some() || consumer.is_none()) else {
            return Err(failure(400, "a consumer needs its stream, and a stream its account"));
        };
        let mut named = self
            .of(Kind::Stream)
            .chain(self.of(Kind::Consumer))
            .filter(|replica| {
                let (owner, name) = replica.split_name();
                let mut parts = name.split('.');
                owner == account
                    && [stream, consumer].into_iter().flatten().all(|it| parts.next() == Some(it))
            })
            .peekable();
        let is_known = account == GLOBAL || self.accounts.iter().any(|it| it == account);
        if named.peek().is_none() && (stream.is_some() || !is_known) {
            let name = consumer.or(stream).unwrap_or(account);
            return Err(failure(404, &format!("{name:?} not found in this server's JetStream")));
        }
        let ill = named.find(|it| !matches!(it.health, Health::Healthy | Health::Applying { .. }));
        ill.map_or(Ok(()), |it| Err(failure(503, &format!("{}: {}", it.name, it.health))))
    }

    fn usable_accounts(&self) -> impl Iterator<Item = &str> {
        let has_messages = self.account_bytes.get(GLOBAL).is_some_and(|bytes| *bytes != [0; 2]);
        let global = (!self.hides_idle_global || has_messages).then_some(GLOBAL);
        self.accounts.iter().map(String::as_str).chain(global)
    }

    fn of(&self, kind: Kind) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(move |replica| replica.kind == kind)
    }

    /// The memory of the sample.
    pub(crate) fn bytes(&self) -> usize {
        let texts = |replica: &Replica| replica.info.len() + replica.name.len();
        self.replicas.capacity() * size_of::<Replica>()
            + self.replicas.iter().map(texts).sum::<usize>()
    }

    fn stats(&self, sizes: &ReplicaTotals) -> Value {
        json!({
            "memory": sizes.memory_bytes,
            "storage": sizes.file_bytes,
            "reserved_memory": sizes.reserved_memory,
            "reserved_storage": sizes.reserved_files,
            "accounts": self.usable_accounts().count(),
            "ha_assets": self.totals.replicated,
            "api": { "level": API_LEVEL, "total": self.api_requests, "errors": self.api_errors },
        })
    }

    fn config(&self, about: &About) -> Value {
        json!({
            "max_memory": self.max_memory, "max_storage": self.max_storage, "domain": self.domain,
            "store_dir": about.store_dir, "sync_always": true, "sync_interval": 0, "strict": true,
        })
    }

    /// The meta group, unless it has only one member.
    fn meta(&self, about: &About) -> Value {
        let Some(meta) = self.of(Kind::Meta).find(|meta| meta.status.members.len() > 1) else {
            return Value::Null;
        };
        let (size, log) = (meta.status.members.len(), meta.status.size);
        let cluster = &meta.info()["cluster"];
        let peer = cluster["leader"].as_str().map(|name| PeerId::from_name(name).to_string());
        json!({
            "name": about.cluster, "leader": cluster["leader"], "peer": peer,
            "replicas": if meta.leads { &cluster["replicas"] } else { &Value::Null },
            "cluster_size": size, "quorum_needed": size / 2 + 1, "pending": 0,
            "snapshot": { "pending_entries": log.records, "pending_size": log.bytes },
        })
    }

    pub(crate) fn varz(&self, about: &About) -> Value {
        json!({ "config": self.config(about), "stats": self.stats(&self.totals), "meta": self.meta(about), "limits": about.limits })
    }

    pub(crate) fn jsz(&self, about: &About, options: &Value) -> String {
        let totals = &self.totals;
        let mut page = json!({
            "server_id": about.id, "now": humantime::format_rfc3339_nanos(super::system::now()).to_string(),
            "config": self.config(about), "limits": about.limits, "total": self.usable_accounts().count(), "meta_cluster": self.meta(about),
            "streams": totals.streams, "streams_leader": totals.streams_led,
            "consumers": totals.consumers, "consumers_leader": totals.consumers_led,
            "messages": totals.messages, "bytes": totals.memory_bytes + totals.file_bytes,
        });
        for (key, value) in self.stats(totals).as_object().into_iter().flatten() {
            page[key] = value.clone();
        }
        let accounts = shows_accounts(options).then(|| self.with_accounts(&page, about, options));
        accounts.flatten().unwrap_or_else(|| page.to_string())
    }

    /// The page with the accounts that the options select; `None` if they name an unknown one.
    fn with_accounts(&self, page: &Value, about: &About, options: &Value) -> Option<String> {
        let with_streams = is_set(options, &["streams", "consumers", "consumer"]);
        let named = text(options, &["account", "acc"]);
        let mut accounts: BTreeMap<_, _> =
            self.usable_accounts().map(|name| (name, Vec::new())).collect();
        for stream in self.of(Kind::Stream) {
            accounts.entry(stream.split_name().0).or_default().push(stream);
        }
        accounts.retain(|name, _| named.is_none_or(|named| named == *name));
        let mut consumers = BTreeMap::<&str, Vec<&Replica>>::new();
        for consumer in self.of(Kind::Consumer) {
            let stream = consumer.name.split('.').next().unwrap_or_default();
            consumers.entry(stream).or_default().push(consumer);
        }
        let only_led = is_set(options, &["stream-leader-only", "stream_leader_only"]);
        let describe = |out: &mut String, (name, streams): (&str, Vec<&Replica>)| {
            let mut account = self.stats(&totals_of(&streams));
            (account["name"], account["id"]) = (name.into(), name.into());
            if let Some(&bytes) = self.account_bytes.get(name) {
                [account["memory"], account["storage"]] = bytes.map(Value::from);
            }
            // Upstream: `accountDetail`, which reports an account's limits under these names.
            let limits = about.accounts.get(name).copied().unwrap_or_default();
            for (key, limit) in
                [("reserved_memory", limits.max_memory), ("reserved_storage", limits.max_file)]
            {
                if let Some(limit) = limit {
                    account[key] = limit.into();
                }
            }
            if !with_streams {
                return out.push_str(&account.to_string());
            }
            let shown = streams.iter().filter(|stream| stream.leads || !only_led);
            write_with_list(out, &account, ("stream_detail", shown), |out, stream| {
                let consumers = consumers.get(&*stream.name).map_or(&[][..], Vec::as_slice);
                describe_stream(out, stream, consumers, options);
            });
        };
        let number = |key| {
            let number = options[key].as_u64().or_else(|| text(options, &[key])?.parse().ok());
            number.filter(|it| *it > 0 && named.is_none()).map(|it| it as usize)
        };
        (!accounts.is_empty()).then(|| {
            let shown = accounts.into_iter().skip(number("offset").unwrap_or(0));
            let (shown, mut out) =
                (shown.take(number("limit").unwrap_or(usize::MAX)), String::new());
            write_with_list(&mut out, page, ("account_details", shown), describe);
            out
        })
    }
}

fn describe_stream(out: &mut String, stream: &Replica, consumers: &[&Replica], options: &Value) {
    let info_of = |replica: &Replica| {
        let mut info = replica.info();
        if !is_set(options, &["config"]) {
            info["config"] = Value::Null;
        }
        info
    };
    let (mut info, with_raft) = (info_of(stream), is_set(options, &["raft"]));
    info["name"] = stream.split_name().1.into();
    info["state"]["consumer_count"] = consumers.len().into();
    let described = || consumers.iter().filter(|consumer| !consumer.info.is_empty());
    if with_raft {
        let group = |info: Value| json!({ "name": info["name"], "raft_group": info["cluster"]["raft_group"] });
        info["stream_raft_group"] = info["cluster"]["raft_group"].clone();
        info["consumer_raft_groups"] = described().map(|consumer| group(consumer.info())).collect();
    }
    write_with_list(out, &info, ("consumer_detail", described()), |out, consumer| {
        let _ = write!(out, "{}", info_of(consumer));
    });
}
