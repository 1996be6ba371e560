//! Sends the same requests to a cluster of real JetStream servers and to jetwake, and compares the
//! responses field by field. `docs/differences.md` lists the intended differences.
//!
//! Each file in `differential/` is a script with one request a line:
//!
//! ```text
//! SUBJECT [{HEADER: VALUE}]... [PAYLOAD] [~ FIELD...]
//! ```
//!
//! A subject that begins with a capital letter is below `$JS.API.`. The fields after `~` are JSON
//! pointers to values that differ by intention; the line fails if one of them is the same. The line
//! `advisories N` compares the next N advisories of the stream `WATCHED`, and `leader SUBJECT`
//! repeats an info request until the response names a leader. `until POINTER VALUE SUBJECT` repeats
//! one until the response has that value.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use async_nats::{Client, HeaderMap, Message, RequestErrorKind, Subscriber};
use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::bed::{self, PATIENCE, api, nats_tool};
use super::listener::System;
use super::rig::{Layout, Rig};
use crate::support::eventually;

/// Fields whose values are times or ids. Only their presence is compared, and whether a time is zero.
const VOLATILE: [&str; 13] = [
    "active",
    "created",
    "ts",
    "first_ts",
    "last_ts",
    "time",
    "timestamp",
    "last_active",
    "pause_remaining",
    "id",
    "_nats.ver",
    "_nats.level",
    "Nats-Time-Stamp",
];

/// Three nats-servers with JetStream, and three servers of `jetwake serve`.
struct Pair {
    /// The real side, and then ours.
    rigs: [Rig; 2],
    clients: [Client; 2],
}

impl Pair {
    /// Starts both sides, and waits until they can place three replicas. `None` if Go is missing.
    async fn start() -> Option<Self> {
        let (real, ours) = (Rig::spawn(Layout::nats(3))?, Rig::spawn(Layout::jetwake(3))?);
        let clients = [real.client(0).await, ours.client(0).await];
        for client in &clients {
            let probe = json!({"name": "PROBE", "num_replicas": 3});
            let create = async || api(client, "STREAM.CREATE.PROBE", &probe).await;
            eventually("a stream is created", create).await;
            api(client, "STREAM.DELETE.PROBE", &json!({})).await.expect("it is deleted");
        }
        Some(Self { rigs: [real, ours], clients })
    }

    /// Runs a scenario on both sides, and describes each unexpected difference.
    ///
    /// Some responses of a JetStream cluster depend on races between its servers. The scenario
    /// therefore runs there up to four times, and a difference counts unless a run has jetwake's value
    /// in that field. It runs on jetwake only once.
    async fn differences(
        &self,
        scenario: impl AsyncFn(&Client, &Rig) -> Transcript,
    ) -> Vec<String> {
        let run = async |side: usize| scenario(&self.clients[side], &self.rigs[side]).await;
        let (real, ours) = tokio::join!(run(0), run(1));
        let mut found = unexpected(&real, &ours);
        for _ in 0..3 {
            if found.is_empty() {
                break;
            }
            println!("JetStream runs again because of {found:#?}");
            self.delete_real_streams().await;
            let again = unexpected(&run(0).await, &ours);
            // A run that failed differs in an enclosing field instead.
            found.retain(|field, _| {
                again.keys().any(|other| is_within(field, other) || is_within(other, field))
            });
        }
        found.iter().map(|(field, values)| format!("{field}: {values}")).collect()
    }

    /// Deletes what a scenario that failed on the real side has left there.
    async fn delete_real_streams(&self) {
        let (client, empty) = (&self.clients[0], json!({}));
        let names = api(client, "STREAM.NAMES", &empty).await.expect("a list");
        for name in names["streams"].as_array().into_iter().flatten().filter_map(Value::as_str) {
            api(client, &format!("STREAM.DELETE.{name}"), &empty).await.expect("it is deleted");
        }
    }
}

/// Each request of a scenario, with its normalized response.
type Transcript = Vec<(String, Value)>;

/// Whether a JSON pointer is `outer`, or points into it.
fn is_within(path: &str, outer: &str) -> bool {
    path.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The fields that differ although their request has no mark for them, or the reverse.
fn unexpected(real: &Transcript, ours: &Transcript) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    for ((line, real), (_, ours)) in real.iter().zip(ours) {
        let (request, intended) = line.split_once(" ~ ").unwrap_or((line, ""));
        let mut found = BTreeMap::new();
        compare(String::new(), real, ours, &mut found);
        // Either system may or may not have reached its origins when it responds to a change.
        found.retain(|path, _| !path.ends_with("/lag") || request.contains("STREAM.INFO"));
        for field in intended.split_whitespace() {
            if found.extract_if(.., |path, _| is_within(path, field)).count() == 0 {
                found.insert(field.into(), "does not differ".into());
            }
        }
        all.extend(found.into_iter().map(|(path, both)| (format!("{request}\n    {path}"), both)));
    }
    all
}

async fn run_script(client: &Client, system: System, name: &str, script: &str) -> Transcript {
    let subjects = "$JS.EVENT.ADVISORY.*.*.WATCHED";
    let of_streams = client.subscribe(subjects).await.expect("a subscription");
    let of_consumers = client.subscribe(format!("{subjects}.*")).await.expect("another");
    let mut advisories = [of_streams, of_consumers];
    let mut transcript = Vec::new();
    for (number, line) in (1..).zip(script.lines()) {
        let request = line.split_once(" ~ ").map_or(line, |(request, _)| request);
        let response = match request.split_once(' ') {
            _ if line.is_empty() || line.starts_with('#') => continue,
            Some(("advisories", count)) => {
                take_advisories(&mut advisories, count.parse().expect("a number")).await
            }
            Some(("leader", subject)) => {
                eventually("a leader", async || {
                    let info = api(client, subject, &json!({})).await?;
                    info["cluster"]["leader"].as_str().map(drop).ok_or(info.clone())
                })
                .await;
                continue;
            }
            Some(("until", rest)) => {
                let [pointer, value, subject] = rest.split(' ').collect::<Vec<_>>()[..] else {
                    panic!("{line}: expected a pointer, a value and a subject");
                };
                eventually(line, async || {
                    let info = api(client, subject, &json!({})).await?;
                    let found = info.pointer(pointer).map(Value::to_string);
                    (found.as_deref() == Some(value)).then_some(()).ok_or(info)
                })
                .await;
                continue;
            }
            _ => match ask(client, system, request).await {
                // A JetStream cluster can respond before its subscriptions reach every server.
                response if system == System::Nats && response == "no responders" => {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    ask(client, system, request).await
                }
                response => response,
            },
        };
        transcript.push((format!("{name}:{number}: {line}"), response));
    }
    transcript
}

/// Sends one line's request, and returns the normalized response.
async fn ask(client: &Client, system: System, line: &str) -> Value {
    let (subject, mut rest) = line.split_once(' ').unwrap_or((line, ""));
    let prefix = if subject.starts_with(char::is_uppercase) { "$JS.API." } else { "" };
    let mut headers = HeaderMap::new();
    while rest.starts_with("{Nats-")
        && let Some((field, after)) = rest[1..].split_once('}')
    {
        let (name, value) = field.split_once(": ").expect("a header has a value");
        headers.insert(name, value);
        rest = after.trim_start();
    }
    let request = async_nats::Request::new().timeout(Some(PATIENCE)).headers(headers);
    let request = request.payload(rest.to_owned().into());
    match client.send_request(format!("{prefix}{subject}"), request).await {
        Ok(response) => normalized(content(&response)),
        Err(error) if error.kind() == RequestErrorKind::NoResponders => json!("no responders"),
        Err(error) => panic!("{system:?}: {line}: {error}"),
    }
}

/// A message's JSON body, or else its status, headers and text.
fn content(message: &Message) -> Value {
    let json = serde_json::from_slice(&message.payload).ok().filter(Value::is_object);
    json.unwrap_or_else(|| {
        let fields = message.headers.iter().flat_map(HeaderMap::iter);
        let headers: BTreeMap<_, _> =
            fields.map(|(name, values)| (name.to_string(), values[0].to_string())).collect();
        let status = message.status.map(|status| status.as_u16());
        let body = String::from_utf8_lossy(&message.payload);
        json!({"status": status, "text": message.description, "headers": headers, "body": body})
    })
}

/// Waits for so many advisories, and returns them by subject.
async fn take_advisories([streams, consumers]: &mut [Subscriber; 2], count: usize) -> Value {
    let (mut all, mut found) = (futures_util::stream::select(streams, consumers), json!({}));
    for taken in 0.. {
        let patience = if taken < count { PATIENCE / 6 } else { Duration::from_millis(100) };
        let Ok(Some(advisory)) = timeout(patience, all.next()).await else { break };
        found[advisory.subject.as_str()] = normalized(content(&advisory));
    }
    found
}

/// Replaces times, ids and the names of servers.
fn normalized(mut value: Value) -> Value {
    match &mut value {
        Value::Array(items) => {
            for item in items {
                // In a list, only a standalone JetStream adds its version to the metadata.
                if let Some(Value::Object(metadata)) = item.pointer_mut("/config/metadata") {
                    metadata.retain(|key, _| !VOLATILE.contains(&key.as_str()));
                }
                *item = normalized(item.take());
            }
        }
        Value::Object(fields) => {
            // The text of a JSON error comes from the parser.
            if fields.get("err_code") == Some(&json!(10025)) {
                fields.remove("description");
            }
            // Servers report their usage with a delay, and count their own requests.
            if let Some(api) = fields.get_mut("api") {
                *api = json!({"level": api["level"], "total": api["total"].is_u64()});
                fields.extend(["memory", "storage"].map(|key| (key.into(), json!(true))));
            }
            for (key, field) in fields {
                let count = |list: &Value| list.as_array().map_or(0, Vec::len);
                *field = match key.as_str() {
                    _ if field == "0001-01-01T00:00:00Z" => continue,
                    "leader" => json!(true),
                    // Within one cluster, nats-server lists them in random order.
                    "alternates" | "sources" if field.is_array() => {
                        let mut all = field.as_array().cloned().unwrap_or_default();
                        all.sort_by_key(|one| one["name"].to_string());
                        normalized(all.into())
                    }
                    "cluster" if field.is_string() => json!(true),
                    // The last word is the hash of the origin's creation time.
                    "Nats-Stream-Source" => {
                        json!(field.as_str().and_then(|text| Some(text.rsplit_once(' ')?.0)))
                    }
                    "replicas" => json!(count(field)),
                    "cluster" if field.is_object() => {
                        let named = |name: &str| field[name].is_string();
                        let accounts = [&field["system_account"], &field["traffic_account"]];
                        json!([named("name"), named("leader"), count(&field["replicas"]), accounts])
                    }
                    key if VOLATILE.contains(&key) => json!(true),
                    _ => normalized(field.take()),
                };
            }
        }
        _ => {}
    }
    value
}

/// Collects the JSON pointers at which two values differ.
fn compare(path: String, real: &Value, ours: &Value, found: &mut BTreeMap<String, String>) {
    match (real, ours) {
        (Value::Object(left), Value::Object(right)) => {
            for key in left.keys().chain(right.keys()) {
                let absent = json!("<absent>");
                let [real, ours] = [left, right].map(|side| side.get(key).unwrap_or(&absent));
                compare(format!("{path}/{key}"), real, ours, found);
            }
        }
        (Value::Array(left), Value::Array(right)) if left.len() == right.len() => {
            for (index, (real, ours)) in left.iter().zip(right).enumerate() {
                compare(format!("{path}/{index}"), real, ours, found);
            }
        }
        _ if real == ours => {}
        _ => drop(found.insert(path, format!("JetStream {real}, jetwake {ours}"))),
    }
}

/// `JETWAKE_SCRIPT=NAME` runs one script. Each must delete the streams that it creates.
#[tokio::test]
async fn responses_match_those_of_jetstream() {
    let Some(pair) = Pair::start().await else { return };
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/interop/differential");
    let entries = std::fs::read_dir(folder).expect("the folder of scripts");
    let mut paths: Vec<_> = entries.map(|entry| entry.expect("a file").path()).collect();
    paths.sort();
    let only = std::env::var("JETWAKE_SCRIPT").unwrap_or_default();
    let mut failures = Vec::new();
    for path in paths {
        let name = path.file_name().expect("a file").to_string_lossy();
        if name.starts_with(&only) {
            let script = std::fs::read_to_string(&path).expect("a text file");
            let run = async |client: &Client, rig: &Rig| {
                run_script(client, rig.layout.system, &name, &script).await
            };
            failures.extend(pair.differences(run).await);
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

#[tokio::test]
async fn client_libraries_and_the_nats_tool_see_the_same_on_both() {
    let Some(pair) = Pair::start().await else { return };
    let manager = bed::build("manager", "go.mod", ".", "manager");
    let tool = nats_tool().expect("Go was found before");
    let commands = [
        "stream add T --subjects t.> --replicas 3 --defaults --json",
        "pub t.a one --jetstream",
        "pub t.b two --jetstream",
        "stream subjects T --json",
        "stream get T 2 --json",
        "stream edit T --max-msgs 1 --force --json",
        "consumer add T C --pull --defaults",
        "consumer ls T --json",
        "consumer info T C --json",
        "consumer pause T C 1h --force",
        "consumer resume T C --force",
        "stream info T --json",
        "stream ls --json",
        "stream report",
        "account info",
        "consumer cluster step-down T C",
        "consumer rm T C --force",
        "stream purge T --force",
        "stream cluster step-down T",
        "stream rm T --force",
    ];
    let scenario = async |client: &Client, rig: &Rig| {
        let (url, system) = (&*rig.url(0), rig.layout.system);
        let run = async |program: &Path, arguments: &[&str]| {
            let output = run_for_json(program, arguments).await;
            assert!(output.is_ok() || system == System::Nats, "{arguments:?}: {output:?}");
            normalized(output.unwrap_or_else(Value::from))
        };
        let mut transcript = vec![("nats.go".into(), run(&manager, &[url]).await)];
        transcript.push((
            "async-nats".into(),
            manage_with_async_nats(client.clone(), system).await.into(),
        ));
        for command in commands {
            let arguments: Vec<_> =
                ["--server", url].into_iter().chain(command.split(' ')).collect();
            transcript.push((format!("nats {command}"), run(&tool, &arguments).await));
        }
        transcript
    };
    let failures = pair.differences(scenario).await;
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

/// Returns a program's output, which is null unless it is JSON, or else the text of its failure.
async fn run_for_json(program: &Path, arguments: &[&str]) -> Result<Value, String> {
    let home = tempfile::tempdir().expect("a temporary directory");
    let mut command = std::process::Command::new(program);
    command.env("HOME", home.path()).env("XDG_CONFIG_HOME", home.path()).args(arguments);
    // The other side's requests would time out if this blocked the runtime.
    let output = tokio::task::spawn_blocking(move || command.output()).await;
    let output = output.expect("no panic").expect("the program runs");
    match output.status.success() {
        true => Ok(serde_json::from_slice(&output.stdout).unwrap_or_default()),
        false => Err(String::from_utf8_lossy(&output.stderr).into()),
    }
}

/// Manages a stream and a consumer through async-nats's types, and returns what it saw.
async fn manage_with_async_nats(client: Client, system: System) -> Vec<String> {
    use async_nats::jetstream::{self, consumer::pull, stream};
    use futures_util::TryStreamExt;
    let js = jetstream::new(client);
    let (name, subjects) = ("R".into(), vec!["r.>".into()]);
    let mut config = stream::Config { name, subjects, num_replicas: 3, ..Default::default() };
    let mut stream = js.get_or_create_stream(&config).await.expect("a stream");
    let ack = js.publish("r.a", "one".into()).await.expect("sent").await;
    assert!(ack.is_ok() || system == System::Nats, "a publish directly after the create: {ack:?}");
    config.max_messages = 10;
    let updated = js.update_stream(&config).await.expect("an update").config.max_messages;
    let durable = pull::Config { durable_name: Some("C".into()), ..Default::default() };
    let consumer = stream.get_or_create_consumer("C", durable).await.expect("a consumer");
    let ephemeral = stream.create_consumer(pull::Config::default()).await.expect("a consumer");
    let ephemeral = ephemeral.cached_info();
    stream.delete_consumer(&ephemeral.name).await.expect("it is deleted");
    let names: Vec<_> = stream.consumer_names().try_collect().await.expect("a list");
    let subjects = stream.info_with_subjects(">").await.expect("info");
    let subjects: Vec<_> = subjects.try_collect().await.expect("subjects");
    let account = js.query_account().await.expect("account info");
    let seen = [
        format!("{ack:?} {updated} {names:?} {subjects:?}"),
        format!("{} {:?}", consumer.cached_info().num_pending, ephemeral.config.inactive_threshold),
        format!("{} {}", account.streams, stream.info().await.expect("info").state.bytes),
        format!("{:?}", js.delete_stream("R").await.map(|status| status.success)),
        format!("{:?}", js.get_stream("R").await.err()),
    ];
    seen.into()
}
