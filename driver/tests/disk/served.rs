//! The data directory of a real `jetwake serve`: bad sectors, an upgrade, and `jetwake check`.

mod backups;

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command as Program;

use bytes::Bytes;
use jetwake::command::Command;
use jetwake::event::Event;
use jetwake::ids::{GroupId, GroupName, Index, Term};
use jetwake::internals::Random;
use jetwake::wire::{AppendEntryBuilder, EntryKind, StorageType, StreamMessageView};
use serde_json::{Value, json};

use crate::rig::{Rig, copy};
use crate::support::{
    Ended, PROGRAM, Ports, Processes, Run, assert_contains, eventually, hex, jetwake, json_lines,
    node_name, noise, segments, tree,
};

const SECTOR: usize = 4096;
const KEY: &str = "a test key of thirty-two or more bytes";
const STREAMS: [(&str, &str); 2] = [("A", "none"), ("B", "s2")];
const MESSAGES: usize = 8;

fn payload(sequence: usize) -> String {
    // The third spans several sectors, even if it is compressed.
    let random = noise(&mut Random::new(1), if sequence == 3 { 4500 } else { 0 });
    format!("message {sequence} ").repeat(9) + &hex(&random)
}

struct Server {
    process: Processes,
    ports: Ports,
    key: &'static [&'static str],
}

impl Server {
    fn new(encrypted: bool) -> Self {
        let key: &[_] = if encrypted { &["--encryption-key-env", "KEY"] } else { &[] };
        Self { process: Processes::new(node_name), ports: Ports::claim(), key }
    }

    async fn start(&mut self, program: &str) -> Client {
        let (address, mut command) = (self.ports.address(0), Program::new(program));
        let conf = self.process.file(0, "conf");
        fs::write(&conf, format!("server_name: n1\nlisten: {address}")).unwrap();
        command.args(["serve", "--until-stdin-closes", "-sd"]).arg(self.process.dir(0));
        fs::write(self.process.file(0, "log"), "").unwrap();
        self.process.launch(0, command.arg("-c").arg(conf).args(self.key).env("KEY", KEY));
        self.process.logs(0, "Server is ready").await;
        Client(async_nats::connect(address).await.unwrap())
    }

    fn check(&self, flags: &[&str]) -> Ended {
        jetwake(&["check"])
            .arg(self.process.dir(0))
            .args(flags)
            .args(self.key)
            .env("KEY", KEY)
            .run()
    }

    /// Starts on a copy of the stopped server's directory for each sector, with that one damaged,
    /// and with the next three as well.
    async fn survives_each_bad_sector(&mut self) {
        let (dir, whole) = (self.process.dir(0), self.process.path("whole"));
        fs::rename(&dir, &whole).unwrap();
        let (mut random, mut cases) = (Random::new(1), 0);
        for path in tree(&whole).into_iter().filter(|path| path.is_file()) {
            let (name, bytes) = (path.strip_prefix(&whole).unwrap(), fs::read(&path).unwrap());
            // The first of the zeroed sectors at the end of a file stands for all of them.
            let used = bytes.chunks(SECTOR).rposition(|it| it != &[0; SECTOR][..it.len()]);
            for (at, sector) in bytes.chunks(SECTOR).take(used.map_or(1, |it| it + 2)).enumerate() {
                let adjacent = noise(&mut random, (bytes.len() - at * SECTOR).min(4 * SECTOR));
                let single = [vec![0; sector.len()], noise(&mut random, sector.len())];
                for bad in single.into_iter().chain(Some(adjacent).filter(|it| it.len() > SECTOR)) {
                    if bad != sector {
                        println!("sector {at} of {}, filled with {:?}", name.display(), &bad[..2]);
                        copy(&whole, &dir);
                        overwrite(&dir.join(name), at * SECTOR, &bad);
                        self.start(PROGRAM).await.finds_everything().await;
                        self.process.kill(0);
                        fs::remove_dir_all(&dir).unwrap();
                        cases += 1;
                    }
                }
            }
        }
        assert!(cases > 30, "only {cases} cases");
    }
}

fn overwrite(file: &Path, offset: usize, bytes: &[u8]) {
    fs::File::options().write(true).open(file).unwrap().write_all_at(bytes, offset as u64).unwrap();
}

struct Client(async_nats::Client);

impl Client {
    async fn request(&self, subject: &str, body: impl Into<Bytes>) -> async_nats::Message {
        self.0.request(subject.to_owned(), body.into()).await.expect(subject)
    }

    async fn json(&self, subject: &str, body: impl Into<Bytes>) -> Value {
        let response: Value =
            serde_json::from_slice(&self.request(subject, body).await.payload).unwrap();
        assert!(response["error"].is_null(), "{subject}: {response}");
        response
    }

    /// Creates the streams, and a consumer that has acknowledged two messages.
    async fn fill(&self) {
        for (name, compression) in STREAMS {
            let config = json!({ "name": name, "compression": compression, "allow_direct": true });
            self.json(&format!("$JS.API.STREAM.CREATE.{name}"), config.to_string()).await;
            for sequence in 1..=MESSAGES {
                self.json(name, payload(sequence)).await;
            }
        }
        let config = json!({ "durable_name": "C", "ack_policy": "explicit" });
        let consumer = json!({ "stream_name": "A", "config": config });
        self.json("$JS.API.CONSUMER.CREATE.A.C", consumer.to_string()).await;
        for _ in 0..2 {
            self.request(&self.next().await.reply.unwrap(), "+ACK").await;
        }
    }

    async fn next(&self) -> async_nats::Message {
        use futures_util::StreamExt;
        let inbox = self.0.new_inbox();
        let mut messages = self.0.subscribe(inbox.clone()).await.unwrap();
        self.0
            .publish_with_reply("$JS.API.CONSUMER.MSG.NEXT.A.C", inbox, "1".into())
            .await
            .unwrap();
        eventually("a delivery", async || messages.next().await).await
    }

    async fn finds_everything(&self) {
        for (name, _) in STREAMS {
            assert_eq!(self.json(name, "more").await["seq"], MESSAGES + 1);
            for sequence in 1..=MESSAGES {
                let (subject, body) =
                    (format!("$JS.API.DIRECT.GET.{name}"), json!({ "seq": sequence }));
                assert_eq!(
                    self.request(&subject, body.to_string()).await.payload,
                    payload(sequence)
                );
            }
        }
        assert_eq!(self.json("$JS.API.CONSUMER.INFO.A.C", "").await["ack_floor"]["stream_seq"], 2);
        assert_eq!(self.next().await.payload, payload(3));
    }
}

async fn no_bad_sector_costs_anything(end: fn(&mut Processes, usize)) {
    for mut server in [false, true].map(Server::new) {
        server.start(PROGRAM).await.fill().await;
        end(&mut server.process, 0);
        server.survives_each_bad_sector().await;
    }
}

#[tokio::test]
async fn no_bad_sector_costs_anything_after_a_stop() {
    no_bad_sector_costs_anything(Processes::stop).await;
}

#[tokio::test]
async fn no_bad_sector_costs_anything_after_a_kill() {
    no_bad_sector_costs_anything(Processes::kill).await;
}

#[tokio::test]
async fn a_directory_of_format_4_is_protected_after_one_start() {
    is_protected_after_one_start(4).await;
}

#[tokio::test]
async fn parity_of_the_first_version_restores_a_sector_and_is_replaced() {
    is_protected_after_one_start(5).await;
}

#[tokio::test]
async fn a_directory_of_format_7_opens_whole() {
    is_protected_after_one_start(7).await;
}

#[tokio::test]
async fn a_directory_of_format_6_opens_whole() {
    with_fixture(6).await.start(PROGRAM).await.finds_everything().await;
}

#[tokio::test]
async fn a_declared_restore_keeps_a_single_servers_data_and_skips_sequences() {
    let mut server = with_fixture(6).await;
    let declare = |key: &[&str]| {
        jetwake(&["declare-restore"]).arg(server.process.dir(0)).args(key).env("KEY", KEY).run()
    };
    declare(&[]).fails(1, "no key is set");
    assert_contains(declare(server.key).succeeds(), "is marked as restored, with 4 replica(s)");
    let client = server.start(PROGRAM).await;
    let ack = eventually("an ack", async || client.0.request("A", "new".into()).await.ok()).await;
    let ack: Value = serde_json::from_slice(&ack.payload).unwrap();
    assert!(ack["seq"].as_u64() > Some(1 << 32), "{ack}");
    let state = client.json("$JS.API.STREAM.INFO.A", "").await["state"].take();
    assert_eq!((&state["messages"], &state["num_deleted"]), (&json!(MESSAGES + 1), &Value::Null));
    assert_eq!(client.next().await.payload, payload(3));
}

/// A stopped server with a directory of an earlier format. `JETWAKE_WRITE_FORMAT_4` to `_7` names a
/// release with that format, which then writes the fixture again.
async fn with_fixture(version: u8) -> Server {
    let archive = &format!("{}/tests/disk/format-{version}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let mut server = Server::new(true);
    let dir = server.process.dir(0);
    let tar = |flags: &[&str]| Program::new("tar").args(flags).current_dir(&dir).run().succeeds();
    fs::create_dir(&dir).unwrap();
    if let Ok(program) = std::env::var(format!("JETWAKE_WRITE_FORMAT_{version}")) {
        server.start(&program).await.fill().await;
        server.process.kill(0);
        tar(&["-czf", archive, "--exclude=reserve.*", "."]);
    }
    tar(&["-xzf", archive]);
    server
}

async fn is_protected_after_one_start(version: u8) {
    let mut server = with_fixture(version).await;
    let dir = server.process.dir(0);
    let format = || fs::read_to_string(dir.join("format")).unwrap();
    assert_contains(server.check(&[]).succeeds(), "no damage found");
    assert_eq!(format(), format!("jetwake disk {version} encrypted\n"));
    if version == 5 {
        overwrite(&segments(&dir)[0], 0, &[1; SECTOR]);
        assert_contains(server.check(&[]).printed(), "at byte 0: a bad sector; parity restores it");
    }
    server.start(PROGRAM).await;
    server.process.kill(0);
    assert_eq!(format(), "jetwake disk 8 encrypted\n");
    server.survives_each_bad_sector().await;
}

#[tokio::test]
async fn check_lists_exports_and_discards_what_no_node_uses() {
    let mut server = Server::new(false);
    server.start(PROGRAM).await.fill().await;
    server.process.stop(0);
    let (dir, listed) = (server.process.dir(0), server.check(&[]).succeeds());
    let name = listed.split_once("stream B (group ").expect(&listed).1.split_once(')').unwrap().0;
    server.check(&["--discard", name]).fails(1, "a node may still use it");
    server.check(&["--discard", "_meta_"]).fails(1, "a node may still use it");
    server.check(&["--export", "other"]).fails(1, "not found");

    let (mut rig, mut last) = (Rig::with(&dir, &[]), 0);
    for (group, name) in [(GroupId(1), "stray"), (GroupId(2), name)] {
        let name = GroupName::new(name).unwrap();
        rig.ask(Command::OpenGroup { group, name, storage: StorageType::File });
        let Event::Opened { disk, .. } = rig.event() else { panic!("the group does not open") };
        last = disk.log.map_or(disk.store.unwrap_or_default().applied, |log| log.1).get();
    }
    let skip = StreamMessageView::skip(Default::default());
    let logged = StreamMessageView { subject: b"B", payload: b"logged", timestamp: 1, ..skip };
    let mut builder = AppendEntryBuilder::new();
    assert!(builder.push(EntryKind::Normal, &logged.to_bytes().unwrap()));
    rig.append(
        GroupId(2),
        last + 1,
        &builder.finish(None, Term::ZERO, Index::ZERO, Term::ZERO, Index::ZERO, Term::ZERO),
    );
    rig.ask(Command::SetAside(GroupId(2)));
    rig.disk.close();

    let (aside, listed) = (format!("{name}.aside-1"), server.check(&[]).succeeds());
    let line = listed.lines().find(|line| line.ends_with("KiB; set aside")).expect(&listed);
    assert_contains(line, &format!("stream B (group {aside}): 8 messages"));
    assert_contains(line, "sequences 1 to 8");
    assert_contains(&listed, "group stray: 0 messages, 0 log records; no assignment names it");
    assert_eq!(listed.matches("no assignment").count(), 1, "{listed}");

    overwrite(&segments(&dir)[0], SECTOR, &[0; SECTOR]);
    assert_contains(server.check(&[]).printed(), "at byte 4096: a bad sector; parity restores it");
    let exported = json_lines(&server.check(&["--export", &aside]).succeeds());
    let expected = (1..=MESSAGES).map(|at| json!([at, payload(at)])).chain([json!([0, "logged"])]);
    assert!(exported.iter().map(|it| json!([it["seq"], it["payload"]])).eq(expected));

    server.check(&["--discard", "stray"]).succeeds();
    server.start(PROGRAM).await;
    assert_contains(server.process.log(0), &format!("{aside}) is set aside"));
    server.check(&["--discard", &aside]).fails(1, "in use");
    server.process.stop(0);
    server.check(&["--discard", &aside]).succeeds();
    let listed = server.check(&[]).printed();
    assert!(
        listed.contains("8 messages") && !listed.contains("aside") && !listed.contains("stray"),
        "{listed}"
    );
}

#[tokio::test]
async fn the_deletion_of_a_stream_frees_the_segment_with_its_corrupt_messages() {
    let mut server = Server::new(false);
    let client = server.start(PROGRAM).await;
    client.json("$JS.API.STREAM.CREATE.A", r#"{"name":"A"}"#).await;
    for _ in 0..4 {
        client.json("A", noise(&mut Random::new(1), 1_000_000)).await;
    }
    server.process.stop(0);
    let damaged = segments(&server.process.dir(0)).remove(0);
    overwrite(&damaged, 1_500_000, &[0; 10 * SECTOR]);
    let client = server.start(PROGRAM).await;
    client.request("$JS.API.STREAM.MSG.GET.A", r#"{"seq":2}"#).await;
    server.process.logs(0, "are not served").await;
    server.process.stop(0);
    server.start(PROGRAM).await.json("$JS.API.STREAM.DELETE.A", "").await;
    eventually("free space", async || !damaged.exists()).await;
}
