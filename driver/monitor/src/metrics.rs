//! Encodes one scrape as OpenMetrics text. `docs/monitoring.md` lists every metric.

use std::fmt::{Display, Write};

use jetwake::command::Role;
use jetwake::internals::health::GroupHealth;
use jetwake::internals::names::Kind;
use jetwake::ledger::Part;
use jetwake::status::{Catchup, Gap, MemoryUse};
use jetwake_disk::internals::Usage;
use jetwake_net::internals::Counters;
use serde_json::Value;

use super::latency::Latencies;
use super::probe::Sample;

/// The values of one scrape.
#[derive(Debug)]
pub(crate) struct Scrape {
    pub(crate) sample: Sample,
    /// The `/varz` of the process's own listener for NATS clients, if it has one.
    pub(crate) listener: Option<Value>,
    /// None if the directory walk timed out.
    pub(crate) disk: Option<Usage>,
    /// Of the log and the store.
    pub(crate) fsyncs: [Latencies; 2],
    pub(crate) http_dropped: u64,
}

/// The name, help text and value of a gauge that each stream has.
type StreamGauge = (&'static str, &'static str, fn(&GroupHealth, &Value) -> Option<u64>);

const STREAM_GAUGES: [StreamGauge; 14] = [
    ("healthy", "1 if /healthz finds the stream healthy.", |group, _| {
        Some(group.problem.is_none().into())
    }),
    ("has_leader", "1 if the node knows a leader.", |group, _| {
        Some(group.status.leader.is_some().into())
    }),
    ("term", "Current Raft term.", |group, _| Some(group.status.term.get())),
    ("members", "Members that the quorum is counted from.", |group, _| {
        Some(group.status.cluster_size as u64)
    }),
    ("last_index", "Index of the last log record.", |group, _| Some(group.status.last.index.get())),
    ("commit_index", "Index of the last committed record.", |group, _| {
        Some(group.status.commit.get())
    }),
    ("apply_lag_records", "Committed records that are not applied yet.", |group, _| {
        Some(group.status.commit.since(group.status.machine_applied))
    }),
    ("log_bytes", "Bytes of log records that are not compacted.", |_, info| {
        info["jetwake"]["log"]["bytes"].as_u64()
    }),
    ("stream_messages", "Messages in this replica.", |_, info| info["state"]["messages"].as_u64()),
    ("stream_bytes", "Bytes of messages in this replica.", |_, info| {
        info["state"]["bytes"].as_u64()
    }),
    ("stream_last_sequence", "Sequence of the last message.", |_, info| {
        info["state"]["last_seq"].as_u64()
    }),
    ("stream_settings_differences", "Differences in settings between nodes.", |_, info| {
        Some(info["jetwake"]["settings_differ"].as_array().map_or(0, Vec::len) as u64)
    }),
    ("impaired", "1 while the replica recovers lost data and does not vote.", |_, info| {
        Some(info["jetwake"]["impaired"].is_object().into())
    }),
    ("damage_found", "Damaged items found on disk at start.", |group, _| {
        Some(group.status.found.len() as u64)
    }),
];

const ROLES: [(&str, Option<Role>); 5] = [
    ("leader", Some(Role::Leader)),
    ("follower", Some(Role::Follower)),
    ("candidate", Some(Role::Candidate)),
    ("observer", Some(Role::Observer)),
    ("none", None),
];

const LISTENER_COUNTERS: [(&str, &str); 3] = [
    ("permission_denials", "Operations that a user's permissions denied."),
    ("failed_logins", "Clients refused for their credentials or TLS handshake."),
    ("slow_consumers", "Connections closed because they did not keep up."),
];

impl Scrape {
    pub(crate) fn into_text(self) -> String {
        let mut out = Families(String::new());
        let version = [([("version", env!("CARGO_PKG_VERSION"))], 1)];
        out.gauge("build_info", "Always 1.", version);
        self.streams(&mut out);
        self.consumers(&mut out);
        self.totals(&mut out);
        self.memory(&mut out);
        self.disk(&mut out);
        self.nats_clients(&mut out);
        self.transport(&mut out);
        for (name, help) in LISTENER_COUNTERS {
            if let Some(count) = self.listener.as_ref().and_then(|varz| varz[name].as_u64()) {
                out.counter(name, help, [([], count)]);
            }
        }
        out.0 + "# EOF\n"
    }

    fn streams(&self, out: &mut Families) {
        let Sample { health, infos, commits, .. } = &self.sample;
        let parse = |id| serde_json::from_slice(infos.get(&id)?).ok();
        let infos: Vec<Value> =
            health.groups.iter().map(|it| parse(it.id).unwrap_or_default()).collect();
        let groups = || health.groups.iter().zip(&infos).filter(|(group, _)| group.has_metrics);
        for (name, help, value) in STREAM_GAUGES {
            let rows = groups().filter_map(|(group, info)| {
                Some(([("stream", &*group.name)], value(group, info)?))
            });
            out.gauge(name, help, rows);
        }

        let roles = groups().flat_map(|(group, _)| {
            ROLES.map(|(name, role)| {
                ([("stream", &*group.name), ("role", name)], (group.status.role == role).into())
            })
        });
        out.gauge("role", "1 for the node's current role.", roles);

        let led = groups().filter(|(group, _)| group.status.role == Some(Role::Leader));
        let replicas = led.flat_map(|(group, info)| {
            info["cluster"]["replicas"].as_array().into_iter().flatten().filter_map(|replica| {
                Some(([("stream", &*group.name), ("replica", replica["name"].as_str()?)], replica))
            })
        });
        let lags = replicas.clone().map(|(labels, it)| (labels, it["lag"].as_u64().unwrap_or(0)));
        out.gauge("replica_lag", "Records or messages that a follower is missing.", lags);
        let online = replicas.map(|(labels, it)| (labels, (it["offline"] != true).into()));
        out.gauge("replica_online", "1 if the leader is in contact with a follower.", online);

        let catchups = groups().flat_map(|(group, info)| {
            let log = log_gap(group.status.catchup);
            let records = log.map(|gap| (gap.have.since(gap.from), gap.want.since(gap.have)));
            let stream = &info["jetwake"]["catchup"];
            let messages = stream["done"].as_u64().zip(stream["left"].as_u64());
            [("records", records), ("messages", messages)].map(|(unit, progress)| {
                ([("stream", &*group.name), ("unit", unit)], progress.unwrap_or_default())
            })
        });
        let done = catchups.clone().map(|(labels, (done, _))| (labels, done));
        out.gauge("catchup_done", "Received in the running catchup.", done);
        let remaining = catchups.map(|(labels, (_, remaining))| (labels, remaining));
        out.gauge("catchup_remaining", "Still missing in the running catchup.", remaining);

        let none = Latencies::default();
        let commits =
            groups().map(|(it, _)| ([("stream", &*it.name)], commits.get(&it.id).unwrap_or(&none)));
        out.histogram("commit_latency_seconds", "Time from a publish to its ack.", commits);
    }

    fn consumers(&self, out: &mut Families) {
        let backlogs = &self.sample.health.backlogs;
        let rows = |value: fn(&jetwake::consumer::Backlog) -> u64| {
            backlogs.iter().map(move |(name, it)| ([("consumer", &**name)], value(it)))
        };
        out.gauge("deferred_messages", "Messages that wait for their key.", rows(|it| it.deferred));
        out.gauge("letters_waiting", "Dead letters not yet stored.", rows(|it| it.letters_waiting));
        out.gauge("letters_refused", "Waiting letters refused.", rows(|it| it.letters_refused));
        out.counter("letters_dropped", "Dead letters given up.", rows(|it| it.letters_dropped));
    }

    fn totals(&self, out: &mut Families) {
        let health = &self.sample.health;
        let totals = [("stream", Kind::Stream), ("consumer", Kind::Consumer), ("meta", Kind::Meta)];
        let of = |kind| health.totals.get(&kind).copied().unwrap_or_default();
        let totals = totals.map(|(name, kind)| ([("kind", name)], of(kind)));
        let replicas = totals.map(|(label, totals)| (label, totals.replicas));
        out.gauge("replicas", "Replicas on this node.", replicas);
        let led = totals.map(|(label, totals)| (label, totals.led));
        out.gauge("replicas_leading", "Replicas on this node that lead their group.", led);
        let unhealthy = totals.map(|(label, totals)| (label, totals.unhealthy));
        out.gauge("replicas_unhealthy", "Unhealthy replicas on this node.", unhealthy);
        let catchups = [([], self.sample.catchup_bytes)];
        out.gauge("catchup_bytes", "Unacknowledged bytes of served stream catchups.", catchups);
        let assigned = [
            ([("kind", "stream")], health.assigned_streams),
            ([("kind", "consumer")], health.assigned_consumers),
        ];
        out.gauge("meta_assignments", "Streams or consumers that clients have created.", assigned);
    }

    fn memory(&self, out: &mut Families) {
        let MemoryUse {
            budget, streams, logs, buffers, caches, catchups, is_short, ledger, ..
        } = self.sample.memory;
        let clients = self.listener.as_ref().and_then(|varz| varz["client_memory"].as_u64());
        let parts = [
            ("streams", streams),
            ("logs", logs),
            ("buffers", buffers),
            ("caches", caches),
            ("catchups", catchups),
        ];
        let parts = parts
            .map(|(part, bytes)| (part, bytes.get()))
            .into_iter()
            .chain(clients.map(|it| ("clients", it)));
        out.gauge(
            "memory_bytes",
            "Bytes that a part of the server holds.",
            parts.map(|(part, bytes)| ([("part", part)], bytes)),
        );
        out.gauge(
            "memory_budget_bytes",
            "The memory budget, or 0 without one.",
            [([], budget.unwrap_or_default().get())],
        );
        out.gauge(
            "memory_ledger_bytes",
            "Bytes that the memory ledger counts for a part.",
            Part::ALL.iter().map(|part| ([("part", part.name())], ledger.held()[*part])),
        );
        out.gauge("memory_short", "1 while the budget slows publishers.", [([], is_short.into())]);
    }

    fn disk(&self, out: &mut Families) {
        let [log, store] = &self.fsyncs;
        let fsyncs = [([("database", "log")], log), ([("database", "store")], store)];
        out.histogram("fsync_latency_seconds", "Duration of a database's fsync.", fsyncs);
        let parts = self.disk.iter().flat_map(|usage| usage.parts);
        let parts = parts.map(|(part, bytes)| ([("part", part)], bytes));
        out.gauge("disk_bytes", "Bytes allocated in the data directory.", parts);
        let available = self.disk.as_ref().and_then(|usage| Some(([], usage.available?)));
        out.gauge("disk_available_bytes", "Free bytes on the data's file system.", available);
    }

    fn nats_clients(&self, out: &mut Families) {
        let Sample { drops, nats, nats_connected, nats_backlog, .. } = &self.sample;
        let connected = nats_connected.map(|connected| ([], connected.into()));
        out.gauge("nats_connected", "1 if the connection for NATS clients is up.", connected);
        let backlog = [([], *nats_backlog)];
        out.gauge("nats_backlog_bytes", "Unanswered messages of NATS clients.", backlog);
        let unsent = drops.answers.get() + nats.unconnected + nats.oversized;
        for (name, help, count) in [
            ("nats_messages_received", "Messages from NATS clients.", nats.received),
            ("nats_messages_sent", "Responses, deliveries and advisories.", nats.sent),
            ("nats_messages_unrouted", "Messages that nothing here takes.", nats.unrouted),
            ("nats_api_requests", "JetStream API requests answered.", nats.api_requests),
            ("nats_api_errors", "JetStream API requests that failed.", nats.api_errors),
            ("nats_acks_ignored", "Consumer acks that had no effect.", nats.ignored_acks),
            ("nats_disconnects", "Losses of the connection.", drops.nats_disconnects.get()),
            ("nats_pauses", "Times that the backlog paused input.", drops.nats_pauses.get()),
            ("client_messages_dropped", "Messages refused by the backlog.", nats.over_backlog),
            ("answers_dropped", "Answers that could not be sent.", unsent),
        ] {
            out.counter(name, help, [([], count)]);
        }
    }

    fn transport(&self, out: &mut Families) {
        // No `..`: a new counter must get a metric.
        let Counters {
            connections_accepted,
            connections_refused,
            frames_refused,
            bytes_received,
            bytes_sent,
            messages_sent,
            messages_received,
            messages_unheard,
            messages_refused,
            messages_unconnected,
            messages_over_bound,
            requests,
        } = &*self.sample.counters;
        let drops = &self.sample.drops;
        for (name, help, count) in [
            ("connections_accepted", "Connections of peers and clients.", connections_accepted),
            ("connections_refused", "Connections that failed the handshake.", connections_refused),
            ("frames_refused", "Invalid frames that closed a connection.", frames_refused),
            ("received_bytes", "Bytes read from peers and clients.", bytes_received),
            ("sent_bytes", "Bytes written to peers and clients.", bytes_sent),
            ("peer_messages_sent", "Messages queued for peers.", messages_sent),
            ("peer_messages_received", "Messages from peers.", messages_received),
            ("requests", "Requests from clients.", requests),
            ("requests_denied", "Requests that a role does not allow.", &drops.requests_denied),
        ] {
            out.counter(name, help, [([], count.get())]);
        }
        let dropped = [
            ("no_subscriber", messages_unheard),
            ("refused", messages_refused),
            ("not_connected", messages_unconnected),
            ("queue_full", messages_over_bound),
            ("unsendable", &drops.messages_unsendable),
        ];
        let dropped = dropped.map(|(reason, count)| ([("reason", reason)], count.get()));
        out.counter("peer_messages_dropped", "Dropped messages from or to peers.", dropped);

        let mut refusals = drops.refusals();
        for (code, count) in &self.sample.nats.refusals {
            *refusals.entry(*code).or_default() += count;
        }
        let codes: Vec<_> = refusals.iter().map(|(code, n)| (code.to_string(), *n)).collect();
        let codes = codes.iter().map(|(code, count)| ([("err_code", &**code)], *count));
        out.counter("requests_refused", "Requests answered with an error.", codes);
        let open = [([], self.sample.open_requests as u64)];
        out.gauge("requests_open", "Requests that wait for their answer.", open);
        let dropped = [([], self.http_dropped)];
        out.counter("http_connections_dropped", "HTTP connections closed by a limit.", dropped);
        let expires = self.sample.certificate_expires;
        let expires = expires.map(|time| ([], time.as_nanos() / 1_000_000_000));
        out.gauge("certificate_expiry_timestamp_seconds", "Certificate expiry.", expires);
    }
}

/// The part of the log that a running catchup fetches.
const fn log_gap(catchup: Catchup) -> Option<Gap> {
    match catchup {
        Catchup::Waiting(gap)
        | Catchup::OwnDisk(gap)
        | Catchup::Log(gap)
        | Catchup::Snapshot { gap, .. }
        | Catchup::Parts { gap, .. }
        | Catchup::Stalled { gap, .. } => Some(gap),
        _ => None,
    }
}

/// Writes metric families from rows of labels and values.
struct Families(String);

type Labels<'a, const N: usize> = [(&'static str, &'a str); N];

impl Families {
    fn gauge<'l, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl IntoIterator<Item = (Labels<'l, N>, u64)>,
    ) {
        self.describe(name, help, "gauge");
        for (labels, value) in rows {
            // OpenMetrics gauges are signed.
            self.row(name, "", &labels, &i64::try_from(value).unwrap_or(i64::MAX));
        }
    }

    fn counter<'l, const N: usize>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl IntoIterator<Item = (Labels<'l, N>, u64)>,
    ) {
        self.describe(name, help, "counter");
        rows.into_iter().for_each(|(labels, value)| self.row(name, "_total", &labels, &value));
    }

    fn histogram<'l>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl IntoIterator<Item = (Labels<'l, 1>, &'l Latencies)>,
    ) {
        self.describe(name, help, "histogram");
        for ([label], latencies) in rows {
            self.row(name, "_sum", &[label], &format_args!("{:?}", latencies.total.as_secs_f64()));
            self.row(name, "_count", &[label], &latencies.count());
            for (limit, count) in latencies.buckets() {
                self.row(name, "_bucket", &[("le", &limit), label], &count);
            }
        }
    }

    fn describe(&mut self, name: &str, help: &str, kind: &str) {
        // Writing to a string cannot fail.
        let _ = writeln!(self.0, "# HELP jetwake_{name} {help}\n# TYPE jetwake_{name} {kind}");
    }

    fn row(&mut self, name: &str, suffix: &str, labels: &[(&str, &str)], value: &dyn Display) {
        self.0.extend(["jetwake_", name, suffix]);
        for (index, (key, text)) in labels.iter().enumerate() {
            // The format has no escape for other control characters, which a terminal would act on.
            let text = text
                .split('\n')
                .map(jetwake_net::internals::text::printable)
                .collect::<Vec<_>>()
                .join("\n");
            let text = text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            self.0.extend([if index == 0 { "{" } else { "," }, key, "=\"", &text, "\""]);
        }
        let _ = writeln!(self.0, "{} {value}", if labels.is_empty() { "" } else { "}" });
    }
}
