//! `jetwake check --backup` on the directory of one server, and the restore into another.

use async_nats::HeaderMap;
use jetwake::command::StoreChange;
use jetwake::ids::{Sequence, StoreId};

use super::*;
use crate::support::{remove_parity, utf8};

fn group_of(server: &Server, stream: &str) -> String {
    let listed = server.check(&[]).printed();
    let rest = listed.split_once(&format!("stream {stream} (group ")).expect(&listed).1;
    rest.split_once(')').unwrap().0.into()
}

fn open_group(rig: &Rig, name: &str) -> jetwake::event::Opened {
    let name = GroupName::new(name).unwrap();
    rig.ask(Command::OpenGroup { group: GroupId(1), name, storage: StorageType::File });
    let Event::Opened { disk, .. } = rig.event() else { panic!("the group does not open") };
    disk
}

/// The configuration, the state and the messages of stream A.
async fn contents(client: &Client) -> Vec<Value> {
    let mut info = client.json("$JS.API.STREAM.INFO.A", "").await;
    let mut all = Vec::new();
    for sequence in
        info["state"]["first_seq"].as_u64().unwrap()..=info["state"]["last_seq"].as_u64().unwrap()
    {
        let response = client
            .request("$JS.API.STREAM.MSG.GET.A", json!({ "seq": sequence }).to_string())
            .await;
        all.push(serde_json::from_slice(&response.payload).unwrap());
    }
    info["config"]["metadata"].as_object_mut().unwrap().remove("_jetwake.unclaimed_through");
    all.extend(["messages", "bytes", "first_seq", "last_seq"].map(|it| info["state"][it].take()));
    all.push(info["config"].take());
    all
}

/// Restores stream A into a new server, and returns its contents after a restart.
async fn restored(backup: &Path) -> Vec<Value> {
    let mut server = Server::new(false);
    let client = server.start(PROGRAM).await;
    let begun = client
        .json("$JS.API.STREAM.RESTORE.A", fs::read(backup.join("backup.json")).unwrap())
        .await;
    let subject = begun["deliver_subject"].as_str().unwrap();
    for chunk in fs::read(backup.join("stream.arc.s2")).unwrap().chunks(64 << 10) {
        assert_eq!(client.request(subject, chunk.to_vec()).await.payload, "");
    }
    client.json(subject, "").await;
    server.process.stop(0);
    contents(&server.start(PROGRAM).await).await
}

async fn publish(client: &Client, fields: &[(&'static str, &str)]) {
    let mut headers = HeaderMap::new();
    fields.iter().for_each(|(name, value)| headers.insert(*name, *value));
    client.0.request_with_headers("A", headers, payload(3).into()).await.unwrap();
}

#[tokio::test]
async fn a_replica_returns_with_its_sequences_times_headers_and_configuration() {
    for (mut config, count, deleted) in [
        (json!({ "compression": "s2", "metadata": { "a": "b" } }), 40, &[1, 7, 40][..]),
        (json!({ "first_seq": 100, "retention": "workqueue" }), 3, &[]),
        (json!({ "retention": "interest" }), 3, &[]),
        (json!({}), 2, &[1, 2]),
        (json!({ "first_seq": 100 }), 0, &[]),
        (json!({}), 0, &[]),
    ] {
        let mut server = Server::new(true);
        let client = server.start(PROGRAM).await;
        config["name"] = "A".into();
        client.json("$JS.API.STREAM.CREATE.A", config.to_string()).await;
        let consumer = json!({ "stream_name": "A", "config": { "durable_name": "C", "ack_policy": "explicit" } });
        client.json("$JS.API.CONSUMER.CREATE.A.C", consumer.to_string()).await;
        for number in 0..count {
            publish(&client, &[("Number", &number.to_string())]).await;
        }
        for sequence in deleted {
            client
                .json("$JS.API.STREAM.MSG.DELETE.A", json!({ "seq": sequence }).to_string())
                .await;
        }
        let expected = contents(&client).await;
        server.process.stop(0);
        let to = server.process.path("backups/a");
        server
            .check(&["--backup", "_meta_", "--to", utf8(&to)])
            .fails(1, "no configuration of a stream");
        let flags = ["--backup", &group_of(&server, "A"), "--to", utf8(&to)];
        server.check(&flags[..2]).fails(2, "--to");
        assert_contains(server.check(&flags).succeeds(), "nats backup restore stream");
        server.check(&flags).fails(1, "expected a new or empty directory");
        assert_eq!(restored(&to).await, expected, "{config}");
    }
}

#[tokio::test]
async fn a_replica_that_is_set_aside_returns_with_the_messages_that_only_its_log_has() {
    let mut server = Server::new(false);
    let client = server.start(PROGRAM).await;
    let mut config = json!({ "name": "A", "allow_atomic": true });
    client.json("$JS.API.STREAM.CREATE.A", config.to_string()).await;
    publish(&client, &[("Nats-Msg-Id", "first")]).await;
    server.process.stop(0);
    let name = group_of(&server, "A");
    let early = open_group(&Rig::with(&server.process.dir(0), &[]), &name);

    let client = server.start(PROGRAM).await;
    publish(&client, &[("Nats-Expected-Last-Msg-Id", "first")]).await;
    publish(&client, &[("Nats-Expected-Last-Msg-Id", "wrong")]).await;
    config["subject_transform"] = json!({ "src": "A", "dest": "moved" });
    client.json("$JS.API.STREAM.UPDATE.A", config.to_string()).await;
    publish(&client, &[("Nats-Batch-Id", "b"), ("Nats-Batch-Sequence", "1")]).await;
    publish(
        &client,
        &[("Nats-Batch-Id", "b"), ("Nats-Batch-Sequence", "2"), ("Nats-Batch-Commit", "1")],
    )
    .await;
    let expected = contents(&client).await;
    server.process.kill(0);

    // The kill has lost all changes of the store since the start.
    let rig = Rig::with(&server.process.dir(0), &[]);
    open_group(&rig, &name);
    let later = vec![(Sequence::new(2), Sequence::MAX)];
    for change in [StoreChange::Remove(later), StoreChange::Configure(early.configured.unwrap())] {
        rig.ask(Command::Store {
            id: StoreId::new(1),
            group: GroupId(1),
            change,
            mark: early.store.unwrap(),
        });
    }
    rig.ask(Command::SetAside(GroupId(1)));
    rig.disk.close();

    let aside = format!("{name}.aside-1");
    assert_contains(server.check(&[]).succeeds(), &format!("--backup {aside} --to NEWDIR"));
    let to = server.process.path("backup");
    assert_contains(
        server.check(&["--backup", &aside, "--to", utf8(&to)]).succeeds(),
        "wrote 4 messages",
    );
    assert_eq!(restored(&to).await, expected);
}

#[tokio::test]
async fn a_backup_names_the_corrupt_messages_and_has_the_others() {
    let mut server = Server::new(false);
    let client = server.start(PROGRAM).await;
    client.json("$JS.API.STREAM.CREATE.A", r#"{"name":"A"}"#).await;
    for _ in 0..3 {
        client.json("A", noise(&mut Random::new(1), 100_000)).await;
    }
    let expected = contents(&client).await;
    server.process.stop(0);
    remove_parity(&server.process.dir(0));
    overwrite(&segments(&server.process.dir(0))[0], 150_000, b"corrupt");
    let to = server.process.path("backup");
    server
        .check(&["--backup", &group_of(&server, "A"), "--to", utf8(&to)])
        .fails(1, "lacks messages 2 to 2");
    let found = restored(&to).await;
    assert!(found[0] == expected[0] && found[1]["error"].is_object() && found[2] == expected[2]);
}
