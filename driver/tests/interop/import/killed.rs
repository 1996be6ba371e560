//! The stores that a kill leaves: files that nats-server rebuilds or completes, and logs ahead of the files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use async_nats::Client;
use futures_util::future::select;
use jetwake::internals::Random;
use jetwake::internals::file_store::Checksum;
use jetwake::wire::ConsumerState;
use serde_json::json;

use super::{
    assert_dump, consume, dump, fetch, fill, first_client, single, stream_file, swap, swap_cluster,
};
use crate::bed::{self, Bed, META, Plan, Release, api, create, granted, publish, store};
use crate::random::seeds;
use crate::support::{
    Ports, Processes, Run, assert_contains, ensure, eventually, jetwake, tree, utf8,
};

#[tokio::test]
async fn what_nats_server_rebuilds_or_completes_is_no_obstacle() {
    let Some(mut bed) = single(Release::Newest).await else { return };
    let client = bed.client(0).await;
    for name in ["PURGED", "INDEX", "STAGED", "UNSTAGED", "LAST"] {
        fill(&client, json!({"name": name}), 3, 5).await;
    }
    // nats-server 2.15.3 then writes an index that contradicts itself.
    bed::delete(&client, "STREAM.MSG.DELETE.PURGED", &json!({"seq": 3})).await;
    granted(&client, "STREAM.PURGE.PURGED", &json!({"seq": 3})).await;
    store(&client, "PURGED.later", "").await;
    create(&client, &json!({"name": "SOURCED", "sources": [{"name": "INDEX"}]})).await;
    super::reaches(&client, "SOURCED", "messages", 3).await;
    let config = json!({"durable_name": "C", "ack_policy": "explicit", "deliver_policy": "last"});
    let request = json!({"stream_name": "LAST", "config": config});
    granted(&client, "CONSUMER.CREATE.LAST.C", &request).await;
    let path = |file: &str| stream_file(&bed, 0, file);
    let outdated = fs::read(path("STAGED/meta.inf")).unwrap();
    let sealed = json!({"name": "STAGED", "subjects": ["STAGED.*"], "sealed": true});
    granted(&client, "STREAM.UPDATE.STAGED", &sealed).await;
    let before = dump(&client).await;
    bed.stop(0);

    let path = |file: &str| stream_file(&bed, 0, file);
    fs::rename(path("STAGED/meta.inf"), path("STAGED/meta.inf.new")).unwrap();
    fs::write(path("STAGED/meta.inf"), outdated).unwrap();
    for file in ["UNSTAGED/meta.inf.new", "UNSTAGED/meta.key.new", "SOURCED/sources.db"] {
        fs::write(path(file), "{").unwrap();
    }
    let mut index = fs::read(path("INDEX/msgs/index.db")).unwrap();
    index.truncate(index.len() - 8);
    index[1] = 99;
    index.extend(Checksum::keyed("INDEX").of(&[&index]).to_le_bytes());
    fs::write(path("INDEX/msgs/index.db"), index).unwrap();
    fs::remove_file(path("LAST/obs/C/o.dat")).unwrap();
    jetwake(&["import", "--check", utf8(&bed.dir(0))]).run().succeeds();
    swap(&mut bed, 0, &[]);
    assert_dump(&first_client(&bed, 0).await, &before).await;
}

#[tokio::test]
async fn a_pending_message_below_the_ack_floor_is_still_owed() {
    let Some(mut bed) = single(Release::Newest).await else { return };
    let client = bed.client(0).await;
    fill(&client, json!({"name": "S"}), 4, 5).await;
    consume(&client, "S", &[true, false, true, true]).await;
    bed.stop(0);
    // A filtered purge can leave such a state.
    let path = stream_file(&bed, 0, "S/obs/C/o.dat");
    let (mut state, base) = ConsumerState::decode(&fs::read(&path).unwrap().into()).unwrap();
    state.ack_floor = state.delivered;
    fs::write(&path, state.to_bytes(base)).unwrap();
    swap(&mut bed, 0, &[]);
    let info = granted(&first_client(&bed, 0).await, "CONSUMER.INFO.S.C", &json!({})).await;
    assert_eq!([&info["num_ack_pending"], &info["ack_floor"]["stream_seq"]], [1, 1]);
}

#[tokio::test]
async fn a_work_queue_drops_the_messages_whose_removal_a_kill_has_prevented() {
    let Some(mut bed) = Bed::start(&Plan::of(Release::Newest, 3)).await else { return };
    let client = bed.client(0).await;
    fill(&client, json!({"name": "W", "retention": "workqueue", "num_replicas": 3}), 4, 5).await;
    let of_stream = |bed: &Bed| {
        let all = (0..3).flat_map(|server| tree(&bed.dir(server)));
        let is_streams =
            |path: &PathBuf| ["/S-R3F-", "/W/msgs/"].iter().any(|it| utf8(path).contains(it));
        Vec::from_iter(all.filter(|path| path.is_file() && is_streams(path)))
    };
    let earlier =
        of_stream(&bed).into_iter().filter_map(|path| Some((fs::read(&path).ok()?, path)));
    let earlier = Vec::from_iter(earlier);
    consume(&client, "W", &[true, false, true]).await;
    (0..3).for_each(|server| bed.kill(server));
    of_stream(&bed).iter().for_each(|path| fs::remove_file(path).unwrap());
    earlier.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());

    let ports = Ports::claim();
    swap_cluster(&mut bed, &ports, 3);
    let client = first_client(&bed, 0).await;
    let info = granted(&client, "STREAM.INFO.W", &json!({"deleted_details": true})).await;
    let state = &info["state"];
    assert_eq!(
        json!([state["first_seq"], state["deleted"], state["last_seq"]]),
        json!([2, [3], 4])
    );
}

/// The stores of three killed servers of 2.15.4, named `n1` to `n3`. The stream `S` had 42 messages. Its consumer
/// `each` has fetched all of them, and `all` two. Then message 2 was deleted, and `each` has acknowledged the
/// later ones.
fn stores_of_2_15_4() -> Processes {
    let servers = Processes::new(|index| format!("n{}", index + 1));
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/interop/import/killed-2.15.4.tar.gz");
    Command::new("tar").args(["-xzf", archive, "-C"]).arg(servers.path("")).run().succeeds();
    servers
}

#[tokio::test]
async fn the_removal_of_a_pending_message_acknowledges_no_other() {
    let (mut servers, ports) = (stores_of_2_15_4(), Ports::claim());
    let routes = [0, 1, 2].map(|at| format!("n{}={}", at + 1, ports.address(at))).join(",");
    for at in 0..3 {
        let (address, name) = (ports.address(3 + at), format!("n{}", at + 1));
        let (host, port) = address.split_once(':').unwrap();
        let mut serve = jetwake(&["serve", "--until-stdin-closes", "-a", host, "-p", port]);
        serve.args(["--name", &name, "--routes", &routes, "--dir"]).arg(servers.dir(at));
        servers.launch(at, serve.env("JETWAKE_NATS_DEFAULTS", "true"));
    }
    let client = eventually("a client", async || async_nats::connect(ports.address(3)).await).await;
    for (name, delivered) in [("each", 42), ("all", 2)] {
        let info = granted(&client, &format!("CONSUMER.INFO.S.{name}"), &json!({})).await;
        let found = [&info["delivered"]["stream_seq"], &info["ack_floor"]["stream_seq"]];
        assert_eq!((found, &info["num_ack_pending"]), ([&json!(delivered), &json!(0)], &json!(1)));
    }
}

#[test]
fn an_unknown_record_in_a_consumers_log_is_an_obstacle() {
    const REMOVAL_OF_SECOND: [u8; 4] = [8, 2, 2, 1];
    const FIXED_PART: usize = 22;
    let servers = stores_of_2_15_4();
    let logs = tree(&servers.dir(0)).into_iter().filter(|path| utf8(path).contains("/C-R3F-"));
    for path in logs.filter(|path| path.ends_with("1.blk")) {
        let group = path.ancestors().nth(2).unwrap().file_name().unwrap().to_str().unwrap();
        let mut block = fs::read(&path).unwrap();
        let mut rest = &mut block[..];
        while let Some(length) = rest.first_chunk().map(|bytes| u32::from_le_bytes(*bytes)) {
            let record;
            (record, rest) = rest.split_at_mut(length as usize);
            let (body, sum) = record.split_at_mut(length as usize - 8);
            if let Some(at) = body.windows(4).position(|bytes| bytes == REMOVAL_OF_SECOND) {
                body[at] = 99;
                let parts = [&body[4..20], &body[FIXED_PART..]];
                sum.copy_from_slice(&Checksum::of_block(group, 1).of(&parts).to_le_bytes());
            }
        }
        fs::write(&path, block).unwrap();
    }
    let check = jetwake(&["import", "--check", "--name", "n1", utf8(&servers.dir(0))]).run();
    let errors = check.fails(1, "2 reason(s)");
    assert_contains(&errors, "found the operation 99");
    assert_contains(&errors, "stop all nats-servers in order");
}

/// What a client has been told about a stream whose consumer is `C`.
#[derive(Default)]
struct Told {
    /// The subjects of the stored messages.
    messages: BTreeMap<u64, String>,
    delivered: u64,
    acked: BTreeSet<u64>,
}

impl Told {
    async fn step(&mut self, client: &Client, stream: &str, random: &mut Random) {
        let subject = format!("{stream}.{}", random.bits() % 4);
        let next = self.messages.range(self.delivered + 1..).next().map(|(next, _)| *next);
        match (random.bits() % 10, next) {
            (0, _) => {
                let purge = json!({"filter": subject});
                granted(client, &format!("STREAM.PURGE.{stream}"), &purge).await;
                self.messages.retain(|_, stored| *stored != subject);
            }
            (1, Some(next)) => {
                let delete = json!({"seq": next, "no_erase": random.bits().is_multiple_of(2)});
                bed::delete(client, &format!("STREAM.MSG.DELETE.{stream}"), &delete).await;
                self.messages.remove(&next);
            }
            (2..6, Some(_)) => {
                let ack = fetch(client, stream).await;
                self.delivered = ack.split('.').nth_back(3).unwrap().parse().unwrap();
                if !random.bits().is_multiple_of(3) {
                    client.request(ack, "+ACK".into()).await.unwrap();
                    self.acked.insert(self.delivered);
                }
            }
            _ => _ = self.messages.insert(store(client, &subject, "x").await, subject),
        }
    }

    async fn check(&self, client: &Client, stream: &str) {
        for (sequence, subject) in &self.messages {
            let get = json!({"seq": sequence});
            let found = granted(client, &format!("STREAM.MSG.GET.{stream}"), &get).await;
            assert_eq!(found["message"]["subject"], *subject);
        }
        let info = granted(client, &format!("STREAM.INFO.{stream}"), &json!({})).await;
        assert_eq!(info["state"]["messages"], self.messages.len(), "{info}");
        let owed = self.messages.keys().filter(|sequence| !self.acked.contains(sequence)).count();
        eventually("exactly the messages without an ack", async || {
            let info = api(client, &format!("CONSUMER.INFO.{stream}.C"), &json!({})).await?;
            let counts = ["num_pending", "num_ack_pending"].map(|key| info[key].as_u64().unwrap());
            ensure(counts[0] + counts[1] == owed as u64, json!([owed, info]))
        })
        .await;
    }
}

/// One server is killed in the middle of a random script, and the others at its end, while a publisher is busy.
#[tokio::test]
async fn random_kills_of_a_cluster_lose_nothing_that_a_client_was_told() {
    for seed in seeds(0..2) {
        println!("seed {seed}");
        let Some(mut bed) = Bed::start(&Plan::of(Release::Newest, 3)).await else { return };
        let (client, mut random) = (bed.client(0).await, Random::new(seed));
        let mut streams = ["A", "B"].map(|name| (name, Told::default()));
        for name in ["A", "B", "BUSY"] {
            fill(&client, json!({"name": name, "num_replicas": 3}), 0, 0).await;
            consume(&client, name, &[]).await;
        }
        let first_kill = random.bits() % 150;
        for step in 0..100 {
            if step == first_kill {
                bed.kill(2);
                bed.leader(META).await;
                for name in ["A", "B", "BUSY"] {
                    granted(&client, &format!("STREAM.INFO.{name}"), &json!({})).await;
                    granted(&client, &format!("CONSUMER.INFO.{name}.C"), &json!({})).await;
                }
            }
            let (name, told) = &mut streams[random.bits() as usize % 2];
            told.step(&client, name, &mut random).await;
        }
        let mut acknowledged = 0;
        let busy = async {
            while let Ok(ack) = publish(&client, "BUSY.1", "x").await {
                acknowledged = ack["seq"].as_u64().unwrap();
            }
        };
        let kills = async {
            tokio::time::sleep(std::time::Duration::from_millis(random.bits() % 50)).await;
            bed.running().into_iter().for_each(|server| bed.kill(server));
        };
        select(std::pin::pin!(busy), std::pin::pin!(kills)).await;

        let ports = Ports::claim();
        swap_cluster(&mut bed, &ports, 3);
        let client = first_client(&bed, 0).await;
        for (name, told) in &streams {
            told.check(&client, name).await;
        }
        let info = granted(&client, "STREAM.INFO.BUSY", &json!({})).await;
        assert!(info["state"]["messages"].as_u64() >= Some(acknowledged), "{info}");
    }
}
