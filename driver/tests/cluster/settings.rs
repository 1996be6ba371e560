//! Settings files: what they mean, and their documentation.

mod checks;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use jetwake::config::GroupKind;
use jetwake::event::Request;
use jetwake::ids::Sequence;
use jetwake::limits::{Limits, Timers};
use jetwake::wire::StreamConfig;
use jetwake_net::internals::client::Client;
use jetwake_tokio::server::Server;
use jetwake_tokio::settings::ServerConfig;
use serde_json::{Value, json};

use crate::support::{assert_contains, connect_to_node, ensure, eventually, tempdir};

pub(crate) const SERVER: &str =
    "name = 'n1'\nlisten = '127.0.0.1:0'\ndir = 'data'\ninsecure_plaintext = true\n";
pub(crate) const STREAM: &str = "[[stream]]\nname = 'S'\nsubjects = ['s.>']\n";
/// A stream in the form that the nats CLI writes.
pub(crate) const JSON: &str = r#"{"name": "J", "subjects": ["j.\u003e"], "retention": "limits",
    "max_consumers": -1, "max_msgs": 0, "max_bytes": 4096, "max_age": 60000000000, "placement": null,
    "storage": "file", "num_replicas": 3, "allow_direct": true, "consumer_limits": {},
    "option_of_a_newer_server": false, "metadata": {"_nats.level": "1", "team": "a"}}"#;

/// Writes a settings file, with `j.json` beside it.
pub(crate) fn write(text: &str) -> (tempfile::TempDir, std::path::PathBuf) {
    let dir = tempdir();
    let path = dir.path().join("node.toml");
    fs::write(&path, text).expect("a file");
    fs::write(dir.path().join("j.json"), JSON).expect("a file");
    (dir, path)
}

fn read(text: &str) -> Result<ServerConfig, String> {
    let (_dir, path) = write(text);
    ServerConfig::read(&path).map_err(|error| error.to_string())
}

fn first_stream(settings: &ServerConfig) -> StreamConfig {
    let GroupKind::Stream(config) = &settings.groups[0].kind else { panic!("not a stream") };
    config.clone()
}

fn stream(options: &str) -> Result<StreamConfig, String> {
    read(&format!("{SERVER}{STREAM}{options}")).map(|settings| first_stream(&settings))
}

fn limits(line: &str) -> Result<Limits, String> {
    read(&format!("{SERVER}{STREAM}[limits]\n{line}")).map(|settings| settings.limits)
}

#[test]
fn stream_options_take_units() {
    let cases = [
        ("max_bytes = '1GB'", "max_bytes", 1 << 30),
        ("max_bytes = '1G'", "max_bytes", 1_000_000_000),
        ("max_bytes = '512 mib'", "max_bytes", 512 << 20),
        ("max_bytes = '2Ti'", "max_bytes", 2 << 40),
        ("max_bytes = '100B'", "max_bytes", 100),
        ("max_bytes = -1", "max_bytes", -1),
        ("max_msg_size = '64KB'", "max_msg_size", 65_536),
        ("max_msgs = '10k'", "max_msgs", 10_000),
        ("max_age = '7d'", "max_age", 7 * 86_400 * 1_000_000_000),
        ("max_age = -1", "max_age", 0),
        ("max_age = '10s'", "duplicate_window", 10_000_000_000),
        ("max_age = '10s'\nsealed = true", "max_age", 0_i64),
    ];
    for (options, key, expected) in cases {
        assert_eq!(json!(stream(options).expect(options))[key], expected, "{options}");
    }
    assert_eq!(limits("message = '2k'").expect("a size").message.get(), 2000);
    assert_eq!(limits("snapshot_file = -1").expect("no limit").snapshot_file.get(), u64::MAX / 2);
}

#[test]
fn invalid_options_are_refused_by_name() {
    let cases = [
        ("max_agee = '1s'", "line 8, column 1: stream[0].max_agee: unknown field"),
        ("max_age = 60", "max_age: found 60, expected a duration"),
        ("max_age = '1ms'", "stream[0].max_age: max age needs to be >= 100ms"),
        ("max_age = '1s'\nduplicate_window = '2s'", "duplicate_window and max_age: duplicates"),
        ("max_bytes = '1.5GB'", "max_bytes: found \"1.5GB\", expected a whole number of bytes"),
        ("max_bytes = '9999999TB'", "max_bytes: found \"9999999TB\", expected less than"),
        ("max_msgs = '1KB'", "max_msgs: found \"1KB\", expected a whole number"),
        ("max_msgs = 0", "max_msgs: found 0, expected at least 1, or -1"),
        ("max_msg_size = '2GB'", "max_msg_size: invalid value"),
        ("discard = 'newest'", "discard: unknown variant `newest`"),
        ("discard_new_per_subject = true", "stream[0].discard: "),
        ("deny_purge = true\nallow_rollup_hdrs = true", "allow_rollup_hdrs and deny_purge: "),
        ("deny_purge = true\nallow_msg_schedules = true", "deny_purge: cannot be combined"),
        ("allow_msg_counter = true\nallow_msg_ttl = true", "allow_msg_counter and allow_msg_ttl: "),
        ("storage = 'memory'", "storage: found \"memory\", which is not supported"),
        ("mirror = { name = 'M' }", "mirror: found {\"name\":\"M\"}, which is not supported"),
        ("num_replicas = 3", "num_replicas: found 3, expected 1"),
        ("servers = 'n1, n9'", "servers: \"n9\" is not among the peers"),
        ("file = 'none.json'", "none.json: No such file"),
        ("[limits]\nlog_cache = -1", "limits.log_cache: found -1, expected 0 or more; only"),
        ("[limits]\nappend_entry_entries = '1M'", "limits.append_entry_entries: invalid value"),
    ];
    for (options, expected) in cases {
        let error = stream(options).expect_err(options);
        assert!(error.contains(expected), "{options}: {error}");
    }
}

#[test]
#[cfg(feature = "nats")]
fn jetstream_and_the_system_login_have_short_and_long_forms() {
    let read = |text: &str| {
        let (dir, path) = write(&format!("{SERVER}{text}"));
        ServerConfig::read(&path).map(|config| (dir, config)).map_err(|error| error.to_string())
    };
    let (_, short) =
        read("jetstream = true\nnats_system = 'nats://a'").expect("no stream is needed");
    assert_eq!(short.jetstream, Some(Default::default()));
    assert_eq!(short.nats_system.expect("a login").servers, ["nats://a"]);
    let sections = "[jetstream]\ntags = 'az:1'\nmax_file_store = '2GB'\n\
                    [nats_system]\nservers = ['nats://a', 'tls://b']\nnkey = 'seed'";
    let (dir, long) = read(sections).expect("valid");
    let (jetstream, login) =
        (long.jetstream.expect("a section"), long.nats_system.expect("a section"));
    assert_eq!((jetstream.tags, jetstream.max_file_store), (vec!["az:1".into()], Some(2 << 30)));
    assert_eq!((login.servers.len(), login.nkey), (2, Some(dir.path().join("seed"))));
    for (text, expected) in [
        ("jetstream = 1", "line 5, column 13: jetstream: expected true, false or a section"),
        ("[jetstream]\ntag = 'a'", "unknown field `tag`"),
        (
            "[jetstream]\ntags = [\"\\u001b\"]",
            "jetstream.tags: found \"\\u{1b}\", expected no control",
        ),
        ("[jetstream]\nmax_file_store = -1", "found -1, expected 0 or more"),
        ("[jetstream]\nservers = 'n1, n9'", "jetstream.servers: \"n9\" is not among the peers"),
        ("[jetstream]\njoins = true", "jetstream.joins: found no peers"),
        ("[jetstream]\njoins = true\nservers = 'n1'", "jetstream.joins: this server is already"),
        ("peers.n2 = 'a:1'\n[jetstream]\nservers = 'n2'", "jetstream.joins: expected true"),
        ("jetstream = true\ntransport = 'nats'\nnats.servers = 'a'", "nats.prefix: missing"),
        ("jetstream = true\nnats_system = []", "nats_system.servers: missing"),
        (
            "nats_clients.servers = 'a'\n[[stream]]\nname = 'A'\nsubjects = ['>']",
            "overlaps the reserved",
        ),
    ] {
        let error = read(text).expect_err(text);
        assert!(error.contains(expected), "{text}: {error}");
    }
}

/// Nodes of different versions compare the configuration, so nothing may be added or normalized.
#[test]
fn a_file_of_the_first_release_yields_the_same_stream() {
    for (window, nanoseconds) in [("0s", 0), ("5ms", 5_000_000)] {
        let peers: String = (2..8).map(|n| format!("n{n} = 'localhost:{n}'\n")).collect();
        let (_dir, path) = write(&format!(
            "{SERVER}[peers]\n{peers}[[stream]]\nname = 'S'\nsubjects = ['>']\nmax_msg_size = 0\n\
             duplicate_window = '{window}'\nmax_msgs = 5\nallow_atomic = true"
        ));
        let expected = StreamConfig {
            max_msg_size: 0,
            duplicate_window: nanoseconds,
            max_msgs: 5,
            allow_atomic: true,
            num_replicas: 7,
            ..StreamConfig::new("S", [">".into()])
        };
        assert_eq!(first_stream(&ServerConfig::read(&path).expect("valid")), expected);
    }
}

#[test]
fn a_json_file_is_a_stream() {
    let expected = StreamConfig {
        max_bytes: 4096,
        max_age: 60_000_000_000,
        duplicate_window: 60_000_000_000,
        metadata: [("team".into(), "a".into())].into(),
        ..StreamConfig::new("J", ["j.>".into()])
    };
    let keyed = read(&format!("{SERVER}[[stream]]\nfile = 'j.json'\nmax_msgs = 3")).expect("valid");
    assert_eq!(first_stream(&keyed), StreamConfig { max_msgs: 3, ..expected.clone() });
    let load = |json: &str| {
        let (dir, path) = write(&format!("{SERVER}[[stream]]\nfile = 'own.json'"));
        std::fs::write(dir.path().join("own.json"), json).unwrap();
        ServerConfig::read(&path).map_err(|error| error.to_string())
    };
    let info = load(&format!("\u{feff} {{\"config\": {JSON}, \"state\": {{}}}}")).expect("valid");
    assert_eq!(first_stream(&info), expected);
    for (old, new, expected) in [
        ("\"limits\"", "\"workqueue\"", "retention: found \"workqueue\", which is not supported"),
        ("false", "true", "option_of_a_newer_server: unknown or unsupported"),
        ("}}", "}", "invalid JSON: EOF while parsing an object at line 4"),
    ] {
        assert_contains(load(&JSON.replace(old, new)).expect_err(new), expected);
    }
}

#[test]
fn layout_and_commas_change_nothing() {
    let peers = "[peers]\nn2 = 'localhost:2'\nn3 = 'localhost:3'\n";
    let file = |servers| format!("{SERVER}{peers}{STREAM}servers = {servers}\n");
    let expected = read(&file("['n1', 'n2']")).expect("valid").groups;
    let windows = format!("\u{feff}  {}", file("['n1', 'n2']").replace('\n', "\r\n\t "));
    for text in [windows, file("'n1, n2,'"), file("['n1,n2']")] {
        assert_eq!(read(&text).expect(&text).groups, expected);
    }
    #[cfg(feature = "nats")]
    {
        let text = format!("{SERVER}{STREAM}[nats_clients]\nservers = 'nats://a, nats://b'");
        let service = read(&text).expect("valid").nats_clients.expect("clients are served");
        assert_eq!(service.access.servers, ["nats://a, nats://b"]);
    }
}

#[test]
fn errors_are_short_printable_and_without_passwords() {
    let long = "x ".repeat(100_000);
    let cases = [
        ("[nats]\npassword = 'secret".to_owned(), "line 6"),
        ("[nats]\npassword = secret".to_owned(), "line 6"),
        ("seed = 'secret'".to_owned(), "invalid type: string, expected u64 in `seed`"),
        ("transport = 'nats://u:secret@localhost'".to_owned(), "nats://***@localhost"),
        ("peers.n2 = 'u:secret@localhost:1'".to_owned(), "peers.n2: found a URL with credentials"),
        ("\"\\u001b[2J\" = 1".to_owned(), "unknown field `\\x1b[2J`"),
        ("cluster = \"\\u001b[2J\"".to_owned(), "cluster: found"),
        (format!("cluster = '{long}'"), "cluster: found 200000 bytes"),
        (format!("'{long}' = 1"), "unknown field `x x"),
        (format!("timers.heartbeat = '{long}'"), "line 5"),
        ("#".repeat(5 << 20), "larger than 4 MiB"),
    ];
    for (text, expected) in cases {
        let error = read(&format!("{SERVER}{text}\n{STREAM}")).expect_err(expected);
        assert!(error.len() < 1200, "{expected}: {} bytes", error.len());
        assert!(error.contains(expected), "{error}");
        assert!(!error.contains("secret") && !error.contains(char::is_control), "{error}");
    }
}

/// Messages as subject and header line.
type Messages = &'static [(&'static str, &'static str)];

#[tokio::test]
async fn stream_options_take_effect() {
    const A: (&str, &str) = ("a", "");
    // Options, messages, a part of the last reply, and the first and last sequence that remain.
    let cases: [(&str, Messages, &str, [u64; 2]); 14] = [
        ("max_age = '100ms'", &[A], "\"seq\":1", [2, 1]),
        ("max_msgs = 1", &[A, A], "\"seq\":2", [2, 2]),
        ("max_msgs = 1\ndiscard = 'new'", &[A, A], "maximum messages exceeded", [1, 1]),
        (
            "max_msgs_per_subject = 1\ndiscard = 'new'\ndiscard_new_per_subject = true",
            &[A, A],
            "per subject exceeded",
            [1, 1],
        ),
        ("first_seq = '1K'", &[A], "\"seq\":1000", [1000, 1000]),
        ("sealed = true", &[A], "sealed", [0, 0]),
        ("allow_rollup_hdrs = true", &[A, ("a", "Nats-Rollup: sub")], "\"seq\":2", [2, 2]),
        ("allow_msg_ttl = true", &[("a", "Nats-TTL: 1s"), A], "\"seq\":2", [2, 2]),
        ("subject_delete_marker_ttl = '1s'", &[("a", "Nats-TTL: 1s")], "\"seq\":1", [3, 2]),
        ("allow_msg_counter = true", &[("a", "Nats-Incr: +2"); 2], "\"val\":\"4\"", [1, 2]),
        (
            "allow_msg_schedules = true",
            &[("a", "Nats-Schedule: @at 2020-01-01T00:00:00Z\r\nNats-Schedule-Target: 10.b")],
            "\"seq\":1",
            [2, 2],
        ),
        // Only NATS clients go without the acknowledgement.
        ("no_ack = true", &[A], "\"seq\":1", [1, 1]),
        ("deny_delete = true\ndescription = 'd'\nmetadata.k = 'v'", &[A], "\"seq\":1", [1, 1]),
        ("deny_purge = true", &[A], "\"seq\":1", [1, 1]),
    ];
    let mut text = format!(
        "{SERVER}timers = {{ heartbeat = '10ms', election_min = '50ms', election_max = '99ms' }}\n"
    );
    for (n, (options, ..)) in cases.iter().enumerate() {
        text += &format!("[[stream]]\nname = 'S{n}'\nsubjects = ['{n}.>']\n{options}\n");
    }
    let (_dir, path) = write(&text);
    let config = ServerConfig::read(&path).expect("valid");
    let server = Server::start_with(&config, None).await.expect("it starts");
    let address = server.address().to_string();
    let checks = async {
        let mut client = connect_to_node(&address).await;
        for (n, (options, messages, expected, _)) in cases.iter().enumerate() {
            let stream = format!("S{n}");
            let mut reply = String::new();
            for (subject, line) in *messages {
                let header = (!line.is_empty()).then(|| format!("NATS/1.0\r\n{line}\r\n\r\n"));
                let (subject, header) = (format!("{n}.{subject}"), header.unwrap_or_default());
                let (subject, header, payload) = (subject.into(), header.into(), "".into());
                let publish = Request::Publish { subject, header, payload };
                reply = ask_leader(&mut client, &stream, &publish).await;
            }
            assert!(reply.contains(expected), "{options}: {reply}");
        }
        for (n, (.., [first, last])) in cases.iter().enumerate() {
            await_info(&mut client, &format!("S{n}"), |info| {
                info["state"]["first_seq"] == *first && info["state"]["last_seq"] == *last
            })
            .await;
        }
        assert_eq!(client.info("S11").await.expect("an info")["config"]["no_ack"], true);
        let config = &client.info("S12").await.expect("an info")["config"];
        assert_eq!([&config["description"], &config["metadata"]["k"]], ["d", "v"]);
        let denied = client.delete("S12", Sequence::new(1)).await.expect_err("denied").to_string();
        assert!(denied.contains("delete not permitted"), "{denied}");
        let purge = Request::Purge { filter: "".into(), before: Sequence::ZERO, keep: 0 };
        let denied = client.request_json("S13", &purge).await.expect_err("denied").to_string();
        assert!(denied.contains("purge not permitted"), "{denied}");
    };
    server.run(checks).await.expect("it runs");
}

/// Repeats a request until the node leads the stream, and returns the reply as text.
async fn ask_leader(client: &mut Client, stream: &str, request: &Request) -> String {
    await_info(client, stream, |info| info["cluster"]["leader"] == "n1").await;
    eventually("a leader", async || {
        let reply = format!("{:?}", client.request(stream, request).await).replace('\\', "");
        (!reply.contains("\"err_code\":10009")).then_some(reply)
    })
    .await
}

async fn await_info(client: &mut Client, stream: &str, holds: impl Fn(&Value) -> bool) {
    eventually(stream, async || {
        let info = client.info(stream).await.unwrap_or_default();
        ensure(holds(&info), info)
    })
    .await;
}

const MANUAL: &str = concat!(
    include_str!("../../../docs/configuration.md"),
    include_str!("../../../docs/limits.md")
);

/// The rows of the table in a section of the manual, each with its cells by the column's title.
fn table(section: &str) -> Vec<BTreeMap<&'static str, &'static str>> {
    let (_, rest) = MANUAL.split_once(&format!("\n## {section}\n")).expect(section);
    let rows = rest.lines().skip_while(|line| !line.starts_with('|'));
    let mut rows = rows.take_while(|line| line.starts_with('|'));
    let cells = |row: &'static str| row.split('|').map(str::trim);
    let titles = rows.next().expect(section);
    rows.skip(1).map(|row| cells(titles).zip(cells(row)).collect()).collect()
}

fn code(cell: &str) -> Option<&str> {
    cell.strip_prefix('`')?.strip_suffix('`')
}

#[test]
fn the_manual_has_every_key() {
    let documented = |section| table(section).into_iter().filter_map(|row| code(row["Key"]));
    let fields = |value: Value| value.as_object().expect("a struct").keys().cloned().collect();
    // The error for an unknown key lists the known ones.
    let listed = |section: &str| -> BTreeSet<String> {
        let error = read(&format!("{section}\nunknown = 1")).expect_err(section);
        let (_, list) = error.split_once("expected one of ").expect(&error);
        let list = list.split(" in ").next().unwrap_or(list);
        list.split(", ").map(|key| key.trim_matches('`').to_owned()).collect()
    };
    #[cfg(feature = "nats")]
    for key in documented("Server") {
        let error = read(&format!("{key} = 0.5")).expect_err(key);
        assert!(!error.contains("unknown field"), "{error}");
    }
    let sections = [
        #[cfg(feature = "nats")]
        ("Server", listed("")),
        ("JetStream", listed("[jetstream]")),
        #[cfg(feature = "nats")]
        ("NATS", listed("[nats]")),
        ("TLS", listed("[tls]")),
        ("Encryption", listed("[encryption]")),
        ("Streams", listed("[[stream]]")),
        ("Timers", fields(json!(Timers::default()))),
        ("Limits", fields(json!(Limits::default()))),
    ];
    for (section, keys) in sections {
        assert_eq!(documented(section).map(str::to_owned).collect::<BTreeSet<_>>(), keys);
    }
}

#[test]
fn the_manual_has_the_right_defaults_and_units() {
    let defaults = read(&format!("{SERVER}{STREAM}")).expect("valid");
    let same = |text: &str| {
        let ServerConfig { cluster, transport, groups, limits, timers, .. } =
            read(text).expect(text);
        assert!(cluster == defaults.cluster && transport == defaults.transport, "{text}");
        assert!(groups == defaults.groups, "{text}");
        assert!(limits == defaults.limits && timers == defaults.timers, "{text}");
    };
    for (section, header) in [("Streams", ""), ("Timers", "[timers]\n"), ("Limits", "[limits]\n")] {
        for row in table(section) {
            match (code(row["Key"]), code(row["Default"])) {
                (Some(key), Some(value)) => {
                    same(&format!("{SERVER}{STREAM}{header}{key} = {value}"))
                }
                _ => assert_eq!(section, "Streams", "{row:?} has no default"),
            }
        }
    }
    for row in table("Server").iter().filter(|row| !row["Key"].contains("plaintext")) {
        if let (Some(key), Some(value)) = (code(row["Key"]), code(row["Default"])) {
            same(&format!("{SERVER}{key} = {value}\n{STREAM}"));
        }
    }
    for row in table("Limits") {
        let takes_bytes = limits(&format!("{} = '1KB'", row["Key"].trim_matches('`'))).is_ok();
        assert_eq!(takes_bytes, row["Type"] == "bytes", "{row:?}");
    }
    let example = MANUAL.split("```").nth(1).and_then(|block| block.strip_prefix("toml"));
    assert_eq!(
        first_stream(&read(example.expect("an example")).expect("valid")).max_bytes,
        10 << 30
    );
}

#[test]
fn the_settings_of_the_leaf_mode_name_their_replacement() {
    for (text, field) in [
        ("nats_leaf = 'nats://hub'", "nats_leaf"),
        ("[jetstream.accounts.A]", "jetstream.accounts"),
    ] {
        let error = read(&format!("{SERVER}{text}")).expect_err(text).to_string();
        assert!(error.contains(field) && error.contains("from-node.md"), "{error}");
    }
}
