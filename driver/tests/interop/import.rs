//! `jetwake serve` takes the place of nats-servers, on their stores. `random::swap` covers the
//! combinations of settings and requests.

mod earlier;
mod killed;
mod rehearsed;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use async_nats::{Client, HeaderMap, Subject};
use futures_util::StreamExt;
use jetwake::internals::Random;
use serde_json::{Value, json};

use super::bed::{self, Bed, META, Plan, Release, api, create, granted, store};
use crate::support::{Ports, Run, assert_contains, ensure, eventually, jetwake, noise, tree, utf8};

const ACCOUNTS: &str = "accounts {
  APP { jetstream: enabled, users: [{ user: app, password: app }] }
  LAB { jetstream: enabled, users: [{ user: sys, password: sys }] }
}\n";

async fn single(release: Release) -> Option<Bed> {
    Bed::start(&Plan { accounts: Some(ACCOUNTS.into()), ..Plan::of(release, 1) }).await
}

/// The command that replaces a server, without the opt-in. The file `more.conf` may have further keys.
fn serve(bed: &Bed, server: usize) -> Command {
    let conf = bed.path(&format!("ours{server}.conf"));
    let more = fs::read_to_string(bed.path("more.conf")).unwrap_or_default();
    let accounts = if more.contains("accounts") { "" } else { ACCOUNTS };
    fs::write(&conf, format!("listen: {}\n{accounts}{more}", bed.address(server))).unwrap();
    let mut command = jetwake(&["serve", "-c", utf8(&conf), "--name", &bed::name(server), "--dir"]);
    command.arg(bed.dir(server));
    command
}

fn swap(bed: &mut Bed, server: usize, flags: &[&str]) {
    fs::write(bed.file(server, "log"), "").unwrap();
    let mut command = serve(bed, server);
    command.arg("--until-stdin-closes").args(flags).env("JETWAKE_NATS_DEFAULTS", "true");
    bed.launch(server, &mut command);
}

/// Replaces the first `count` servers by a cluster.
fn swap_cluster(bed: &mut Bed, ports: &Ports, count: usize) {
    let routes = (0..count).map(|it| format!("{}={}", bed::name(it), ports.address(it)));
    let flags = ["--routes", &Vec::from_iter(routes).join(","), "--insecure-plaintext"];
    (0..count).for_each(|server| swap(bed, server, &flags));
}

/// Connects as early as the server allows.
async fn first_client(bed: &Bed, server: usize) -> Client {
    let options = || async_nats::ConnectOptions::with_user_and_password("app".into(), "app".into());
    eventually("a connection", async || options().connect(bed.url(server)).await).await
}

/// The contents of nats-server's files.
pub(crate) fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let theirs = tree(dir).into_iter().filter(|it| !utf8(it).contains("_jetwake"));
    theirs.filter_map(|path| Some((path.clone(), fs::read(path).ok()?))).collect()
}

fn stream_file(bed: &Bed, server: usize, path: &str) -> PathBuf {
    bed.dir(server).join("jetstream/APP/streams").join(path)
}

async fn fill(client: &Client, mut config: Value, count: usize, size: usize) {
    let name = config["name"].as_str().unwrap().to_owned();
    config["subjects"] = json!([format!("{name}.*")]);
    create(client, &config).await;
    for number in 0..count {
        let payload = noise(&mut Random::new(number as u64), size);
        store(client, &format!("{name}.{}", number % 3), payload).await;
    }
}

/// Takes one message for each of `acks` from the consumer `C`, and acknowledges it or not.
async fn consume(client: &Client, stream: &str, acks: &[bool]) {
    let config = json!({"durable_name": "C", "ack_policy": "explicit", "ack_wait": 1u64 << 42});
    let request = json!({"stream_name": stream, "config": config});
    granted(client, &format!("CONSUMER.CREATE.{stream}.C"), &request).await;
    for is_acked in acks {
        let ack = fetch(client, stream).await;
        if *is_acked {
            client.request(ack, "+ACK".into()).await.unwrap();
        }
    }
}

/// Takes a message from the consumer `C`, and returns the subject for its ack.
async fn fetch(client: &Client, stream: &str) -> Subject {
    let (inbox, next) = (client.new_inbox(), format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.C"));
    let mut messages = client.subscribe(inbox.clone()).await.unwrap();
    let pull = async || {
        client.publish_with_reply(next.clone(), inbox.clone(), "1".into()).await.unwrap();
        tokio::time::timeout(bed::PATIENCE, messages.next()).await.unwrap()?.reply
    };
    eventually("a delivery", pull).await
}

async fn reaches(client: &Client, stream: &str, field: &str, value: u64) {
    eventually(field, async || {
        let info = api(client, &format!("STREAM.INFO.{stream}"), &json!({})).await?;
        ensure(info["state"][field] == value, info)
    })
    .await;
}

/// All streams of an account, with their messages and the consumer `C`.
async fn dump(client: &Client) -> Vec<String> {
    let names = granted(client, "STREAM.NAMES", &json!({})).await;
    let names = names["streams"].as_array().unwrap().iter().filter_map(Value::as_str);
    dump_of(client, &Vec::from_iter(names)).await
}

async fn dump_of(client: &Client, names: &[&str]) -> Vec<String> {
    let (mut lines, none) = (Vec::new(), json!({}));
    for name in names {
        let mut add = |of: &Value, fields: &str| {
            lines.extend(fields.split(' ').map(|it| format!("{name}{it} {:?}", of.pointer(it))));
        };
        let info = granted(client, &format!("STREAM.INFO.{name}"), &none).await;
        add(
            &info,
            "/config/num_replicas /config/sealed /state/messages /state/bytes /state/last_seq",
        );
        if let Ok(info) = api(client, &format!("CONSUMER.INFO.{name}.C"), &none).await {
            add(&info, "/delivered/stream_seq /ack_floor/stream_seq /num_ack_pending /num_pending");
            add(&info, "/num_redelivered");
        }
        for seq in 1..=info["state"]["last_seq"].as_u64().unwrap() {
            let found = api(client, &format!("STREAM.MSG.GET.{name}"), &json!({"seq": seq})).await;
            add(&found.unwrap_or_default(), "/message");
        }
    }
    lines
}

async fn assert_dump(client: &Client, expected: &[String]) {
    let found = dump(client).await;
    let only =
        |a: &[String], b: &[String]| Vec::from_iter(a.iter().filter(|it| !b.contains(it)).cloned());
    assert!(
        found == expected,
        "found {:#?}, expected {:#?}",
        only(&found, expected),
        only(expected, &found)
    );
}

with_both_releases!(
    a_server_swaps_goes_back_and_swaps_again,
    a_cluster_takes_the_best_replicas,
    logs_neither_add_messages_nor_acknowledge_them
);

async fn a_server_swaps_goes_back_and_swaps_again(release: Release) {
    let Some(mut bed) = single(release).await else { return };
    let (client, lab, none) = (bed.client(0).await, bed.system(0).await, json!({}));
    fill(&lab, json!({"name": "S"}), 2, 5).await;
    fill(&client, json!({"name": "S"}), 9, 5).await;
    fill(&client, json!({"name": "KV", "max_msgs_per_subject": 1}), 8, 5).await;
    fill(&client, json!({"name": "Z", "compression": "s2", "max_bytes": 100_000}), 30, 5000).await;
    fill(&client, json!({"name": "Q", "retention": "workqueue"}), 5, 5).await;
    fill(&client, json!({"name": "EMPTY"}), 0, 0).await;
    create(&client, &json!({"name": "M", "mirror": {"name": "S"}})).await;
    create(&client, &json!({"name": "SUM", "sources": [{"name": "S"}]})).await;
    for copy in ["M", "SUM"] {
        reaches(&client, copy, "last_seq", 9).await;
    }
    // No remaining message shows the source's position, and only the index that a key is gone.
    bed::delete(&client, "STREAM.MSG.DELETE.SUM", &json!({"seq": 9, "no_erase": true})).await;
    granted(&client, "STREAM.PURGE.SUM", &none).await;
    bed::delete(&client, "STREAM.MSG.DELETE.KV", &json!({"seq": 7})).await;
    consume(&client, "S", &[true, false, true]).await;
    consume(&client, "Q", &[true, false, true]).await;
    reaches(&client, "Q", "messages", 3).await;
    let created = granted(&client, "STREAM.INFO.S", &none).await["created"].take();
    let (before, of_lab) = (dump(&client).await, dump(&lab).await);
    bed.stop(0);
    let (dir, theirs) = (bed.dir(0), files(&bed.dir(0)));
    assert!(theirs.values().any(|file| file.starts_with(b"cmp")));

    serve(&bed, 0).run().fails(1, "set JETWAKE_NATS_DEFAULTS=true or run `jetwake import");
    let check = jetwake(&["import", "--check", utf8(&dir)]).run().succeeds();
    assert_contains(check, "8 streams, 2 consumers");
    assert!(!dir.join("jetstream/$G/_jetwake").exists());
    // Without its name, the server imports again.
    let name = if release == Release::Newest { "S1" } else { "other" };
    jetwake(&["import", "--name", name, utf8(&dir)]).run().succeeds();
    swap(&mut bed, 0, &[]);
    let client = first_client(&bed, 0).await;
    assert_dump(&client, &before).await;
    assert_dump(&bed.system(0).await, &of_lab).await;
    assert_eq!(bed.log(0).contains("imported stream"), name == "other");
    let info = granted(&client, "STREAM.INFO.S", &none).await;
    assert_eq!(info["created"], created);
    assert!(!info.to_string().contains("_jetwake"), "{info}");
    assert_eq!(store(&client, "S.new", "").await, 10);
    for copy in ["M", "SUM"] {
        let next = granted(&client, &format!("STREAM.MSG.GET.{copy}"), &json!({"seq": 10})).await;
        assert_eq!(next["message"]["subject"], "S.new");
    }
    bed::delete(&client, "STREAM.DELETE.KV", &none).await;
    let after = dump(&client).await;
    bed.stop(0);
    swap(&mut bed, 0, &[]);
    assert_dump(&first_client(&bed, 0).await, &after).await;
    bed.stop(0);
    assert!(files(&dir) == theirs, "a file of nats-server has changed");
    // nats-server's health check takes each of these for an account.
    for entry in fs::read_dir(dir.join("jetstream")).unwrap() {
        let name = entry.unwrap().file_name();
        assert!(["$G", "APP", "LAB"].iter().any(|it| name == *it), "{name:?}");
    }

    bed.run(0).await;
    assert_eq!(store(&bed.client(0).await, "KV.back", "").await, 9);
    bed.stop(0);
    serve(&bed, 0).run().fails(1, "away to import again");
    fs::remove_dir_all(dir.join("jetstream/$G/_jetwake")).unwrap();
    swap(&mut bed, 0, &[]);
    assert_eq!(store(&first_client(&bed, 0).await, "KV.again", "").await, 10);
}

#[tokio::test]
async fn damage_is_named_and_nothing_is_served() {
    let Some(mut bed) = single(Release::Newest).await else { return };
    let client = bed.client(0).await;
    fill(&client, json!({"name": "S", "max_bytes": 100_000}), 16, 5000).await;
    fill(&client, json!({"name": "T"}), 1, 1).await;
    consume(&client, "S", &[false]).await;
    bed.stop(0);
    type Damage = fn(&mut Vec<u8>);
    let cases: [(&str, Damage, &str); 8] = [
        ("msgs/1.blk", |it| it[6000] ^= 1, "1.blk: the record at byte 5033 is corrupt"),
        ("msgs/1.blk", |it| it.truncate(6000), "1.blk: the record at byte 5033 is corrupt"),
        ("msgs/2.blk", Vec::clear, "2.blk: message 7 is missing"),
        ("msgs/3.blk", |it| it[2] = 1, "3.blk: the record at byte 0 is corrupt"),
        ("msgs/3.blk", |it| it.truncate(6000), "3.blk: the record at byte 5033 is incomplete"),
        ("meta.inf", |it| it[14] ^= 1, "meta.inf: does not match meta.sum"),
        ("obs/C/o.dat", |it| it.truncate(4), "o.dat: "),
        ("meta.key", |it| it.push(1), "meta.key: the store is encrypted"),
    ];
    for (file, damage, error) in cases {
        let path = stream_file(&bed, 0, "S").join(file);
        let intact = fs::read(&path).unwrap_or_default();
        let mut damaged = intact.clone();
        damage(&mut damaged);
        fs::write(&path, damaged).unwrap();
        serve(&bed, 0).env("JETWAKE_NATS_DEFAULTS", "true").run().fails(1, error);
        fs::write(&path, intact).unwrap();
    }
    fs::remove_dir_all(stream_file(&bed, 0, "S")).unwrap();
    // A write that a kill has interrupted is no damage.
    let path = stream_file(&bed, 0, "T/msgs/1.blk");
    fs::write(&path, &fs::read(&path).unwrap().repeat(2)[..50]).unwrap();
    swap(&mut bed, 0, &[]);
    let client = first_client(&bed, 0).await;
    assert_eq!(granted(&client, "STREAM.NAMES", &json!({})).await["streams"], json!(["T"]));
    assert_eq!(store(&client, "T.next", "").await, 2);
}

#[tokio::test]
async fn a_killed_import_goes_on_before_the_first_client() {
    let Some(mut bed) = single(Release::Newest).await else { return };
    let client = bed.client(0).await;
    for number in 0..40 {
        fill(&client, json!({"name": format!("S{number}")}), 3, 5).await;
        consume(&client, &format!("S{number}"), &[true]).await;
    }
    let before = dump(&client).await;
    bed.stop(0);
    swap(&mut bed, 0, &[]);
    bed.logs(0, "imported stream").await;
    bed.kill(0);
    swap(&mut bed, 0, &[]);
    assert_dump(&first_client(&bed, 0).await, &before).await;
}

async fn a_cluster_takes_the_best_replicas(release: Release) {
    let Some(mut bed) = Bed::start(&Plan::of(release, 3)).await else { return };
    let (client, none) = (bed.client(0).await, json!({}));
    for name in ["R1A", "R1B", "R1C"] {
        fill(&client, json!({"name": name}), 3, 5).await;
        consume(&client, name, &[true, false]).await;
    }
    let mut before = dump(&client).await;
    for name in ["S", "GONE", "UNLOGGED", "WORN"] {
        fill(&client, json!({"name": name, "num_replicas": 3}), 4, 5).await;
    }
    fill(&client, json!({"name": "TORN", "num_replicas": 3, "max_bytes": 100_000}), 16, 5000).await;
    fill(&client, json!({"name": "VOLATILE", "num_replicas": 3, "storage": "memory"}), 0, 0).await;
    consume(&client, "S", &[true]).await;
    // The last server wins a tie, so it is the one to miss the further changes.
    bed.stop(2);
    bed.leader(META).await;
    bed::delete(&client, "STREAM.DELETE.GONE", &none).await;
    store(&client, "S.late", "").await;
    store(&client, "UNLOGGED.late", "").await;
    let unlogged = |server| stream_file(&bed, server, "UNLOGGED/msgs/1.blk");
    let size = |server| fs::metadata(unlogged(server)).unwrap().len();
    eventually("the delayed write", async || size(0) > size(2).max(4 * 45)).await;
    consume(&client, "S", &[false, true]).await;
    eventually("the ack", async || {
        let info = api(&client, "CONSUMER.INFO.S.C", &none).await?;
        ensure(info["num_ack_pending"] == 1, info)
    })
    .await;
    before.extend(dump_of(&client, &["S", "TORN", "UNLOGGED", "VOLATILE", "WORN"]).await);
    for server in 0..2 {
        bed.kill(server);
        // As if the kill had come before the delayed writes.
        fs::write(stream_file(&bed, server, "S/obs/C/o.dat"), "").unwrap();
        if release.effective() == Release::Newest {
            let block = stream_file(&bed, server, "S/msgs/1.blk");
            fs::write(&block, &fs::read(&block).unwrap()[..4 * 38]).unwrap();
        }
    }
    fs::write(stream_file(&bed, 1, "WORN/msgs/1.blk"), [[40, 0, 0, 0]; 20].concat()).unwrap();
    fs::remove_file(stream_file(&bed, 1, "TORN/msgs/2.blk")).unwrap();
    let _ = fs::remove_file(stream_file(&bed, 1, "TORN/msgs/index.db"));
    for (path, contents) in files(&bed.dir(0)).into_iter().chain(files(&bed.dir(1))) {
        if path.starts_with(bed.dir(0)) && path.ends_with("_meta_/peers.idx") {
            fs::remove_file(path).unwrap();
        } else if utf8(&path).contains("/_js_/S-")
            && String::from_utf8_lossy(&contents).contains("UNLOGGED.late")
        {
            fs::remove_dir_all(path.ancestors().nth(2).unwrap()).unwrap();
        }
    }
    serve(&bed, 0).env("JETWAKE_NATS_DEFAULTS", "true").run().fails(1, "belongs to a cluster");

    let ports = Ports::claim();
    let routes = [0, 1, 2].map(|it| format!("{}={}", bed::name(it), ports.address(it))).join(",");
    let flags = ["--routes", &routes, "--insecure-plaintext"];
    (1..3).for_each(|server| swap(&mut bed, server, &flags));
    bed.logs(2, "the import waits for the servers").await;
    // An operator may still repair files.
    bed.kill(2);
    fs::write(stream_file(&bed, 2, "S/obs/C/o.dat"), "").unwrap();
    swap(&mut bed, 2, &flags);
    swap(&mut bed, 0, &flags);
    let client = first_client(&bed, 0).await;
    assert_dump(&client, &before).await;
    assert_contains(bed.log(0), "WORN/msgs/1.blk: the record at byte 0 is corrupt: using another");

    // A server that loses jetwake's files does not import its store again.
    for name in ["R1A", "R1B", "R1C"] {
        bed::delete(&client, &format!("STREAM.DELETE.{name}"), &none).await;
    }
    bed.stop(2);
    fs::remove_dir_all(bed.dir(2).join("jetstream/$G/_jetwake")).unwrap();
    swap(&mut bed, 2, &flags);
    let names = granted(&first_client(&bed, 2).await, "STREAM.NAMES", &none).await;
    assert_eq!(names["streams"], json!(["S", "TORN", "UNLOGGED", "VOLATILE", "WORN"]));
}

#[tokio::test]
async fn messages_wait_for_a_consumer_in_memory_and_consumers_outlast_their_limit() {
    let Some(mut bed) = single(Release::Newest).await else { return };
    let client = bed.client(0).await;
    let add = async |stream: &str, config: Value| {
        let call = format!("CONSUMER.CREATE.{stream}.{}", config["durable_name"].as_str().unwrap());
        granted(&client, &call, &json!({"stream_name": stream, "config": config})).await;
    };
    let interest = json!({"name": "I", "subjects": ["I.*"], "retention": "interest"});
    create(&client, &interest).await;
    add("I", json!({"durable_name": "C", "ack_policy": "explicit", "mem_storage": true})).await;
    fill(&client, interest.clone(), 3, 5).await;
    create(&client, &json!({"name": "MANY"})).await;
    for name in ["A", "B"] {
        add("MANY", json!({"durable_name": name})).await;
    }
    if Release::has_newest() {
        granted(&client, "STREAM.UPDATE.MANY", &json!({"name": "MANY", "max_consumers": 1})).await;
    }
    for declaration in ["STREAM.CREATE.I", "STREAM.UPDATE.I"] {
        bed.stop(0);
        swap(&mut bed, 0, &[]);
        let client = first_client(&bed, 0).await;
        granted(&client, declaration, &interest).await;
        store(&client, "I.unwanted", "").await;
        reaches(&client, "I", "messages", 3).await;
    }
    let client = first_client(&bed, 0).await;
    reaches(&client, "MANY", "consumer_count", 2).await;
    consume(&client, "I", &[true; 3]).await;
    reaches(&client, "I", "messages", 0).await;
}

#[tokio::test]
async fn lowered_limits_and_an_empty_state_lose_nothing() {
    let Some(mut bed) = single(Release::Newest).await else { return };
    let client = bed.client(0).await;
    let mut limited = json!({"name": "L", "subjects": ["L.*"], "max_bytes": 100_000});
    fill(&client, limited.clone(), 16, 5000).await;
    fill(&client, json!({"name": "I", "retention": "interest"}), 0, 0).await;
    let config = json!({"durable_name": "C", "ack_policy": "explicit", "deliver_policy": "new"});
    granted(&client, "CONSUMER.CREATE.I.C", &json!({"stream_name": "I", "config": config})).await;
    store(&client, "I.1", "").await;
    client.drain().await.unwrap();
    bed.stop(0);
    let path = stream_file(&bed, 0, "L/msgs/index.db");
    let index = fs::read(&path).unwrap();
    bed.run(0).await;
    let client = bed.client(0).await;
    limited["max_msgs"] = 2.into();
    granted(&client, "STREAM.UPDATE.L", &limited).await;
    let before = dump(&client).await;
    client.drain().await.unwrap();
    bed.kill(0);
    // As if the kill had come before the delayed writes.
    fs::write(path, index).unwrap();
    fs::write(stream_file(&bed, 0, "I/obs/C/o.dat"), "").unwrap();

    let limits = ACCOUNTS.replace("enabled", "{ max_file: 1000 }") + "max_connections: 1";
    fs::write(bed.path("more.conf"), limits).unwrap();
    swap(&mut bed, 0, &[]);
    let client = first_client(&bed, 0).await;
    assert_dump(&client, &before).await;
    let ack = client.request("I.2", "".into()).await.unwrap();
    assert_contains(String::from_utf8_lossy(&ack.payload), "10002");
}

async fn logs_neither_add_messages_nor_acknowledge_them(release: Release) {
    let Some(mut bed) = Bed::start(&Plan::of(release, 3)).await else { return };
    let client = bed.client(0).await;
    let replicated = async |mut config: Value, count: usize| {
        // With this key, the files of 2.10 look like those of 2.11.
        config["metadata"] = json!({"_nats.req.level": "0"});
        config["num_replicas"] = 3.into();
        fill(&client, config, count, 5).await;
    };

    // The consumer's log begins after its first deliveries.
    fill(&client, json!({"name": "GROWN"}), 5, 5).await;
    consume(&client, "GROWN", &[false, false]).await;
    let grown = json!({"name": "GROWN", "subjects": ["GROWN.*"], "num_replicas": 3});
    granted(&client, "STREAM.UPDATE.GROWN", &grown).await;
    eventually("the new replicas", async || {
        let info = api(&client, "CONSUMER.INFO.GROWN.C", &json!({})).await?;
        ensure([0, 1].iter().all(|it| info["cluster"]["replicas"][it]["current"] == true), info)
    })
    .await;
    client.request(fetch(&client, "GROWN").await, "+ACK".into()).await.unwrap();

    let interest = json!({"name": "I", "retention": "interest"});
    replicated(interest, 0).await;
    let config = json!({
        "durable_name": "C", "ack_policy": "explicit", "deliver_policy": "new", "mem_storage": true
    });
    granted(&client, "CONSUMER.CREATE.I.C", &json!({"stream_name": "I", "config": config})).await;
    replicated(json!({"name": "NAK"}), 1).await;
    consume(&client, "NAK", &[]).await;
    for nak in ["-NAK", "-NAK", r#"-NAK {"delay": 900000000000}"#] {
        client.request(fetch(&client, "NAK").await, nak.into()).await.unwrap();
    }

    replicated(json!({"name": "AGAIN"}), 2).await;
    consume(&client, "AGAIN", &[]).await;
    let [first, _] = [fetch(&client, "AGAIN").await, fetch(&client, "AGAIN").await];
    client.request(first, "-NAK".into()).await.unwrap();
    consume(&client, "AGAIN", &[true]).await;
    store(&client, "I.1", "").await;

    for (name, filter) in [("KEY", "KEY.1"), ("KEYS", "*.1"), ("SNAPSHOT", "SNAPSHOT.1")] {
        replicated(json!({"name": name, "max_msgs_per_subject": 1}), 9).await;
        granted(&client, &format!("STREAM.PURGE.{name}"), &json!({"filter": filter})).await;
    }
    store(&client, "KEYS.1", "after the purge").await;

    let once = json!({
        "name": "ONCE", "discard": "new", "max_msgs_per_subject": 1, "discard_new_per_subject": true
    });
    for (config, header) in [
        (json!({"name": "ROLLUP"}), "Nats-Rollup"),
        (json!({"name": "ID"}), "Nats-Expected-Last-Msg-Id"),
        (json!({"name": "COUNT", "discard": "new", "max_msgs": 3}), "Other"),
        (json!({"name": "BYTES", "discard": "new", "max_bytes": 150}), "Other"),
        (once, "Other"),
    ] {
        // nats-server 2.15 halts a replicated stream at this refusal.
        if config["name"] == "ID" && release.effective() == Release::Newest {
            continue;
        }
        let subject = format!("{}.1", config["name"].as_str().unwrap());
        replicated(config, 3).await;
        // A snapshot follows the first refusal.
        for _ in 0..2 {
            let mut headers = HeaderMap::new();
            headers.insert(header, "all");
            let ack = client.request_with_headers(subject.clone(), headers, "".into()).await;
            assert_contains(String::from_utf8_lossy(&ack.unwrap().payload), "err_code");
        }
    }
    for server in 0..3 {
        // It fails if the server has just made one.
        let _ = bed.snapshot(server, "SNAPSHOT").await;
    }
    let (before, ports) = (dump(&client).await, Ports::claim());
    (0..3).for_each(|server| bed.kill(server));
    swap_cluster(&mut bed, &ports, 3);
    assert_dump(&first_client(&bed, 0).await, &before).await;
}

#[tokio::test]
async fn a_stream_goes_on_without_the_replica_of_a_removed_server() {
    let Some(mut bed) = Bed::start(&Plan::of(Release::Newest, 3)).await else { return };
    let (client, system, ports) = (bed.client(0).await, bed.system(0).await, Ports::claim());
    fill(&client, json!({"name": "S", "num_replicas": 3}), 3, 5).await;
    bed.stop(2);
    bed.leader(META).await;
    granted(&system, "SERVER.REMOVE", &json!({"peer": bed::name(2)})).await;
    eventually("the removal", async || {
        let info = api(&client, "STREAM.INFO.S", &json!({})).await?;
        ensure(info["cluster"]["replicas"].as_array().is_some_and(|it| it.len() == 1), info)
    })
    .await;
    (0..2).for_each(|server| bed.stop(server));
    swap_cluster(&mut bed, &ports, 2);
    let info = granted(&first_client(&bed, 0).await, "STREAM.INFO.S", &json!({})).await;
    assert_eq!([&info["config"]["num_replicas"], &info["state"]["messages"]], [2, 3]);
    assert_contains(bed.log(0) + &bed.log(1), "lowering its replicas from 3 to the 2");
}

#[tokio::test]
async fn a_lost_server_and_an_emptied_one_wait_for_the_whole_import() {
    let Some(mut bed) = Bed::start(&Plan::of(Release::Newest, 3)).await else { return };
    let (client, ports, mut names) = (bed.client(0).await, Ports::claim(), Vec::new());
    for name in ["A", "B", "C", "D", "E", "F", "G", "H", "I"] {
        fill(&client, json!({"name": name}), 3, 5).await;
        consume(&client, name, &[true]).await;
        names.extend((!stream_file(&bed, 2, name).exists()).then_some(name));
    }
    fill(&client, json!({"name": "R", "num_replicas": 3}), 3, 5).await;
    let before = dump_of(&client, &[&names[..], &["R"]].concat()).await;
    (0..3).for_each(|server| bed.stop(server));
    let groups = tree(&bed.dir(0)).into_iter().find(|it| it.ends_with("_meta_/peers.idx")).unwrap();
    fs::remove_dir_all(groups.ancestors().nth(2).unwrap()).unwrap();
    fs::remove_dir_all(bed.dir(2)).unwrap();
    let routes = [0, 1, 2].map(|it| format!("{}={}", bed::name(it), ports.address(it))).join(",");
    let flags = ["--routes", &routes, "--insecure-plaintext"];
    (1..3).for_each(|server| swap(&mut bed, server, &flags));
    bed.logs(2, "clients must wait").await;
    swap(&mut bed, 0, &flags);
    let client = first_client(&bed, 2).await;
    assert_dump(&client, &before).await;
    for name in names {
        let info = granted(&client, &format!("STREAM.INFO.{name}"), &json!({})).await;
        let holder = usize::from(stream_file(&bed, 1, name).exists());
        assert_eq!(info["cluster"]["leader"], bed::name(holder), "{name}");
    }

    // As if all had been killed just before the end, and one had then lost jetwake's files.
    first_client(&bed, 0).await;
    (0..3).for_each(|server| bed.kill(server));
    let own = |server| bed.dir(server).join("jetstream/$G/_jetwake");
    fs::remove_dir_all(own(1)).unwrap();
    let journal = own(0).join("import");
    fs::write(&journal, fs::read_to_string(&journal).unwrap().replace("Done", "Begun")).unwrap();
    fs::remove_file(own(2).join("import")).unwrap();
    swap_cluster(&mut bed, &ports, 3);
    assert_dump(&first_client(&bed, 0).await, &before).await;
}

#[tokio::test]
async fn deleted_streams_and_messages_stay_deleted() {
    let Some(mut bed) = Bed::start(&Plan::of(Release::Newest, 3)).await else { return };
    let (client, ports) = (bed.client(0).await, Ports::claim());
    let config = |name| json!({"name": name, "num_replicas": 3, "max_bytes": 100_000});
    fill(&client, config("AGAIN"), 9, 5).await;
    fill(&client, config("HOLE"), 16, 5000).await;
    (0..3).for_each(|server| bed.stop(server));
    let early = [0, 1].map(|server| files(&stream_file(&bed, server, "HOLE/msgs")));
    for server in 0..3 {
        bed.run(server).await;
    }
    let client = bed.client(0).await;
    // nats-server places a stream only on servers that it has met.
    create(&client, &config("MET")).await;
    bed.stop(2);
    bed.leader(META).await;
    bed::delete(&client, "STREAM.DELETE.AGAIN", &json!({})).await;
    fill(&client, config("AGAIN"), 2, 7).await;
    for seq in 7..=12 {
        bed::delete(&client, "STREAM.MSG.DELETE.HOLE", &json!({"seq": seq, "no_erase": true}))
            .await;
    }
    let before = dump(&client).await;
    (0..2).for_each(|server| bed.kill(server));
    // As if the kill had come between the removal of the block and the delayed writes.
    for (path, contents) in early.into_iter().flatten().filter(|it| !it.0.ends_with("2.blk")) {
        fs::write(path, contents).unwrap();
    }
    let peers = tree(&bed.dir(2)).into_iter().find(|it| it.ends_with("_meta_/peers.idx"));
    fs::remove_file(peers.unwrap()).unwrap();
    swap_cluster(&mut bed, &ports, 3);
    assert_dump(&first_client(&bed, 0).await, &before).await;
}

#[tokio::test]
async fn an_old_volume_keeps_no_client_from_a_cluster_in_use() {
    let Some(mut bed) = Bed::start(&Plan::of(Release::Newest, 3)).await else { return };
    let ports = Ports::claim();
    fill(&bed.client(0).await, json!({"name": "S", "num_replicas": 3}), 1, 5).await;
    (0..3).for_each(|server| bed.stop(server));
    (0..2).for_each(|server| fs::remove_dir_all(bed.dir(server)).unwrap());
    swap_cluster(&mut bed, &ports, 2);
    fill(&first_client(&bed, 0).await, json!({"name": "S", "num_replicas": 2}), 2, 5).await;
    let routes = [0, 2].map(|it| format!("{}={}", bed::name(it), ports.address(it))).join(",");
    swap(&mut bed, 2, &["--routes", &routes, "--insecure-plaintext"]);
    bed.logs(2, "already has another stream").await;
    assert!(!bed.log(0).contains("clients must wait"));
    assert_eq!(store(&first_client(&bed, 0).await, "S.next", "").await, 3);
}
