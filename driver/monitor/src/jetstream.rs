//! nats-server's `/jsz`, and the `jetstream` part of its `/varz`. Upstream: `Jsz` in `monitor.go`.

use std::collections::BTreeMap;

use bytes::Bytes;
use jetwake::Time;
use jetwake::command::Role;
use jetwake::ids::{ByteCount, GroupId, PeerId};
use jetwake::node::names::{Kind, Names};
use jetwake::node::{Node, health};
use jetwake::status::{Health, Status};
use jetwake::wire::{API_LEVEL, GoTime};
use serde_json::{Value, json};

use super::inspector::failure;
use super::probe::STEP;
use super::{About, Sample};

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
    /// The bytes of each account on all servers, in memory and in files.
    account_bytes: BTreeMap<String, [u64; 2]>,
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
        if !self.leads && info["cluster"]["leader"].is_string() {
            // A follower hears only from the leader.
            let members = info["jetwake"]["members"].as_array().into_iter().flatten();
            let others = members.filter_map(Value::as_str).filter(|name| *name != self.server);
            let describe = |name| {
                let peer = PeerId::from_name(name).to_string();
                json!({ "name": name, "current": info["cluster"]["leader"] == name, "active": 0, "peer": peer })
            };
            info["cluster"]["replicas"] = others.map(describe).collect();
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

fn sum<'a>(streams: impl IntoIterator<Item = &'a Value>, pointer: &str) -> u64 {
    streams.into_iter().filter_map(|info| info.pointer(pointer)?.as_u64()).sum()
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
            |it: Replica| Replica { info: infos.remove(&it.id).unwrap_or_default(), ..it };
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

    fn of(&self, kind: Kind) -> impl Iterator<Item = &Replica> {
        self.replicas.iter().filter(move |replica| replica.kind == kind)
    }

    fn stats<'a>(&self, streams: impl IntoIterator<Item = &'a Value>) -> Value {
        let (memory, files): (Vec<_>, Vec<_>) =
            streams.into_iter().partition(|info| info["config"]["storage"] == "memory");
        json!({
            "memory": sum(memory.clone(), "/state/bytes"),
            "storage": sum(files.clone(), "/state/bytes"),
            "reserved_memory": sum(memory, "/config/max_bytes"),
            "reserved_storage": sum(files, "/config/max_bytes"),
            "accounts": self.accounts.len() + 1,
            "ha_assets": self.replicas.iter().filter(|replica| replica.status.members.len() > 1).count(),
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
            "replicas": cluster["replicas"],
            "cluster_size": size, "quorum_needed": size / 2 + 1, "pending": 0,
            "snapshot": { "pending_entries": log.records, "pending_size": log.bytes },
        })
    }

    pub(crate) fn varz(&self, about: &About) -> Value {
        let streams: Vec<_> = self.of(Kind::Stream).map(Replica::info).collect();
        json!({ "config": self.config(about), "stats": self.stats(&streams), "meta": self.meta(about), "limits": about.limits })
    }

    pub(crate) fn jsz(&self, about: &About, options: &Value) -> Value {
        let streams: Vec<_> = self.of(Kind::Stream).map(Replica::info).collect();
        let led = |kind| self.of(kind).filter(|replica| replica.leads).count();
        let mut page = json!({
            "server_id": about.id, "now": humantime::format_rfc3339_nanos(super::system::now()).to_string(),
            "config": self.config(about), "limits": about.limits, "total": self.accounts.len() + 1, "meta_cluster": self.meta(about),
            "streams": streams.len(), "streams_leader": led(Kind::Stream),
            "consumers": self.of(Kind::Consumer).count(), "consumers_leader": led(Kind::Consumer),
            "messages": sum(&streams, "/state/messages"), "bytes": sum(&streams, "/state/bytes"),
        });
        for (key, value) in self.stats(&streams).as_object().into_iter().flatten() {
            page[key] = value.clone();
        }
        let with_streams = is_set(options, &["streams", "consumers", "consumer"]);
        let named = text(options, &["account", "acc"]);
        if named.is_none() && !with_streams && !is_set(options, &["accounts"]) {
            return page;
        }
        let known = self.accounts.iter().map(String::as_str).chain([GLOBAL]);
        let mut accounts: BTreeMap<_, _> = known.map(|name| (name, Vec::new())).collect();
        for (stream, info) in self.of(Kind::Stream).zip(streams) {
            accounts.entry(stream.split_name().0).or_default().push((stream, info));
        }
        accounts.retain(|name, _| named.is_none_or(|named| named == *name));
        let describe = |(name, streams): (&str, Vec<(&Replica, Value)>)| {
            let mut account = self.stats(streams.iter().map(|(_, info)| info));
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
            if with_streams {
                account["stream_detail"] = self.details(streams, options);
            }
            account
        };
        if !accounts.is_empty() {
            let number = |key| {
                let number = options[key].as_u64().or_else(|| text(options, &[key])?.parse().ok());
                number.filter(|it| *it > 0 && named.is_none()).map(|it| it as usize)
            };
            let shown = accounts.into_iter().skip(number("offset").unwrap_or(0));
            page["account_details"] =
                shown.take(number("limit").unwrap_or(usize::MAX)).map(describe).collect();
        }
        page
    }

    fn details(&self, streams: Vec<(&Replica, Value)>, options: &Value) -> Value {
        let mut consumers = BTreeMap::<&str, Vec<&Replica>>::new();
        for consumer in self.of(Kind::Consumer) {
            let stream = consumer.name.split('.').next().unwrap_or_default();
            consumers.entry(stream).or_default().push(consumer);
        }
        let only_led = is_set(options, &["stream-leader-only", "stream_leader_only"]);
        let shown = streams.into_iter().filter(|(stream, _)| stream.leads || !only_led);
        let describe = |(stream, mut info): (&Replica, Value)| {
            let own = consumers.remove(&*stream.name).unwrap_or_default();
            info["name"] = stream.split_name().1.into();
            info["state"]["consumer_count"] = own.len().into();
            let mut own: Vec<_> =
                own.iter().filter(|it| !it.info.is_empty()).map(|it| it.info()).collect();
            if !is_set(options, &["config"]) {
                own.iter_mut().chain([&mut info]).for_each(|info| info["config"] = Value::Null);
            }
            if is_set(options, &["raft"]) {
                let group = |it: &Value| json!({ "name": it["name"], "raft_group": it["cluster"]["raft_group"] });
                info["stream_raft_group"] = info["cluster"]["raft_group"].clone();
                info["consumer_raft_groups"] = own.iter().map(group).collect();
            }
            info["consumer_detail"] = own.into();
            info
        };
        shown.map(describe).collect()
    }
}
