//! The stores and backups that only earlier or encrypting nats-servers write.

use std::fs;
use std::process::Command;

use serde_json::json;

use super::{
    assert_dump, consume, dump, files, fill, first_client, reaches, serve, single, swap,
    swap_cluster,
};
use crate::bed::{self, Bed, Plan, Release, create, granted, nats_tool, store};
use crate::support::{Ports, Run, jetwake, tree, utf8};

with_both_releases!(
    finished_jobs_stay_finished,
    a_position_is_found_across_duplicates,
    an_encrypted_store_stays_encrypted
);

async fn finished_jobs_stay_finished(release: Release) {
    for servers in [1, 3] {
        let Some(mut bed) = Bed::start(&Plan::of(release, servers)).await else { return };
        let (client, ports) = (bed.client(0).await, Ports::claim());
        fill(&client, json!({"name": "ORDERS"}), 30, 5000).await;
        // The source, the jobs that it copies, and whether the first stays pending. In a cluster, some
        // of the queues are on other servers than their origin.
        let queues = [
            ("ALL", json!({"name": "ORDERS"}), 30, false),
            ("SOME", json!({"name": "ORDERS", "filter_subject": "*.1"}), 10, false),
            ("LATE", json!({"name": "ORDERS", "opt_start_seq": 21}), 10, false),
            ("STUCK", json!({"name": "ORDERS"}), 30, true),
        ];
        for (name, source, jobs, is_stuck) in &queues {
            // The limit makes the blocks small, so that a finished job leaves no record.
            let config = json!({"name": name, "retention": "workqueue", "sources": [source], "max_bytes": 200_000});
            create(&client, &config).await;
            reaches(&client, name, "messages", *jobs).await;
            consume(&client, name, &Vec::from_iter((0..*jobs).map(|job| job > 0 || !is_stuck)))
                .await;
            reaches(&client, name, "messages", u64::from(*is_stuck)).await;
        }
        (0..servers).for_each(|server| bed.stop(server));
        if servers == 1 {
            swap(&mut bed, 0, &[])
        } else {
            swap_cluster(&mut bed, &ports, servers)
        }
        let client = first_client(&bed, 0).await;
        store(&client, "ORDERS.1", "new").await;
        for (name, _, jobs, _) in queues {
            reaches(&client, name, "last_seq", jobs + 1).await;
            let next =
                granted(&client, &format!("STREAM.MSG.GET.{name}"), &json!({"seq": jobs + 1}))
                    .await;
            assert_eq!(next["message"]["data"], "bmV3", "{name} on {servers} servers");
        }
    }
}

async fn a_position_is_found_across_duplicates(release: Release) {
    let Some(mut bed) = single(release).await else { return };
    let client = bed.client(0).await;
    create(&client, &json!({"name": "ORDERS", "duplicate_window": 100_000_000})).await;
    // A source of 2.10 or 2.11 stops for good at a duplicate.
    let repeated = if release.minor() < 12 { 10 } else { 5 };
    for ids in [0..10, repeated..30] {
        for id in ids {
            let mut header = async_nats::HeaderMap::new();
            header.insert("Nats-Msg-Id", id.to_string());
            client.request_with_headers("ORDERS", header, vec![0; 5000].into()).await.unwrap();
        }
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    }
    let config = json!({"name": "Q", "retention": "workqueue", "sources": [{"name": "ORDERS"}],
        "max_bytes": 200_000, "duplicate_window": 120_000_000_000u64});
    create(&client, &config).await;
    reaches(&client, "Q", "messages", 30).await;
    consume(&client, "Q", &[true; 30]).await;
    reaches(&client, "Q", "messages", 0).await;
    bed.stop(0);
    swap(&mut bed, 0, &[]);
    let client = first_client(&bed, 0).await;
    store(&client, "ORDERS", "new").await;
    reaches(&client, "Q", "last_seq", 31).await;
    let next = granted(&client, "STREAM.MSG.GET.Q", &json!({"seq": 31})).await;
    assert_eq!(next["message"]["data"], "bmV3");
}

#[tokio::test]
async fn consumers_that_only_2_10_stores_so_start_where_they_would_there() {
    let Some(mut bed) = single(Release::Older).await else { return };
    let client = bed.client(0).await;
    fill(&client, json!({"name": "S"}), 5, 5).await;
    let ack_wait = if Release::Older.minor() == 10 { -1 } else { 0 };
    let config = json!({"durable_name": "C", "ack_policy": "explicit", "deliver_policy": "last", "ack_wait": ack_wait});
    granted(&client, "CONSUMER.CREATE.S.C", &json!({"stream_name": "S", "config": config})).await;
    bed.stop(0);
    swap(&mut bed, 0, &[]);
    let info = granted(&first_client(&bed, 0).await, "CONSUMER.INFO.S.C", &json!({})).await;
    assert_eq!(info["num_pending"], 1, "{info}");
}

async fn an_encrypted_store_stays_encrypted(release: Release) {
    const SECRET: &str = "not for the disk";
    for (servers, cipher) in [(1, "chacha"), (3, "aes")] {
        let keys = format!("key: first, cipher: {cipher}");
        let plan = Plan { keys: keys.clone(), ..Plan::of(release, servers) };
        let Some(mut bed) = Bed::start(&plan).await else { return };
        let (client, ports) = (bed.client(0).await, Ports::claim());
        let config = json!({"name": "S", "num_replicas": servers, "compression": "s2", "max_bytes": 100_000});
        fill(&client, config, 30, 5000).await;
        store(&client, "S.secret", SECRET).await;
        fill(
            &client,
            json!({"name": "KV", "num_replicas": servers, "max_msgs_per_subject": 1}),
            8,
            5,
        )
        .await;
        bed::delete(&client, "STREAM.MSG.DELETE.KV", &json!({"seq": 7, "no_erase": true})).await;
        consume(&client, "S", &[true, false, true]).await;
        let before = dump(&client).await;
        (0..servers).for_each(|server| bed.stop(server));
        let check = jetwake(&["import", "--check", utf8(&bed.dir(0))]).run();
        check.fails(1, "the configuration has no jetstream.key");
        fs::write(bed.path("more.conf"), "jetstream { key: wrong }").unwrap();
        let mut mistyped = serve(&bed, 0);
        mistyped.env("JETWAKE_NATS_DEFAULTS", "true").run().fails(1, "another jetstream.key");

        let long = format!("key: {}, prev_key: first", "k".repeat(5000));
        let second = format!("key: second, prev_key: {}", "k".repeat(5000));
        for keys in [&keys, &long, &second, "key: second"] {
            fs::write(bed.path("more.conf"), format!("jetstream {{ {keys} }}")).unwrap();
            if servers == 1 {
                swap(&mut bed, 0, &[])
            } else {
                swap_cluster(&mut bed, &ports, servers)
            }
            assert_dump(&first_client(&bed, 0).await, &before).await;
            for server in 1..servers {
                first_client(&bed, server).await;
            }
            (0..servers).for_each(|server| bed.stop(server));
        }
        let has_secret = |file: &Vec<u8>| String::from_utf8_lossy(file).contains(SECRET);
        assert!(
            !tree(&bed.dir(0)).iter().filter_map(|it| fs::read(it).ok()).any(|it| has_secret(&it))
        );
        let mut check = jetwake(&["check", utf8(&bed.dir(0)), "--encryption-key-env", "KEY"]);
        check.env("KEY", format!("{:.<32}", "second")).run().succeeds();
        fs::write(bed.path("more.conf"), "jetstream { key: first }").unwrap();
        serve(&bed, 0).run().fails(1, "key");
        let conf = bed.path("ours0.conf");
        let check = jetwake(&["import", "--check", "-c", utf8(&conf), utf8(&bed.dir(0))]).run();
        check.fails(1, "it is encrypted with another key");
    }
}

#[tokio::test]
async fn a_backup_from_before_2_15_restores() {
    let Some(mut bed) = single(Release::Older).await else { return };
    let client = bed.client(0).await;
    let delete = async |stream: &str, seq: u64, no_erase: bool| {
        let request = json!({"seq": seq, "no_erase": no_erase});
        bed::delete(&client, &format!("STREAM.MSG.DELETE.{stream}"), &request).await;
    };
    // The removals are in later blocks than their messages, and the stream is then filled to its limit.
    let full = json!({"name": "FULL", "max_bytes": 100_000, "max_msgs": 16, "compression": "s2"});
    fill(&client, full.clone(), 16, 5000).await;
    for seq in [2, 3, 9] {
        delete("FULL", seq, true).await;
    }
    fill(&client, full, 3, 5000).await;
    fill(&client, json!({"name": "KV", "max_msgs_per_subject": 1}), 8, 5).await;
    delete("KV", 7, false).await;
    fill(&client, json!({"name": "EMPTY"}), 0, 0).await;
    fill(&client, json!({"name": "PURGED"}), 4, 5).await;
    granted(&client, "STREAM.PURGE.PURGED", &json!({})).await;
    fill(&client, json!({"name": "Q", "retention": "workqueue"}), 5, 5).await;
    consume(&client, "Q", &[true, false, true]).await;
    reaches(&client, "Q", "messages", 3).await;
    // The second consumer needs the messages that the first has acknowledged. Its name needs a longer header.
    let interest = json!({"name": "I", "retention": "interest"});
    fill(&client, interest.clone(), 0, 0).await;
    let config = json!({"durable_name": "Z".repeat(150), "ack_policy": "explicit"});
    let call = format!("CONSUMER.CREATE.I.{}", "Z".repeat(150));
    granted(&client, &call, &json!({"stream_name": "I", "config": config})).await;
    consume(&client, "I", &[]).await;
    fill(&client, interest, 4, 5).await;
    consume(&client, "I", &[true, true, false]).await;

    let (before, saved) = (dump(&client).await, bed.path("saved"));
    let nats = async |bed: &Bed, words: &str| {
        let mut tool = Command::new(nats_tool().expect("Go was found before"));
        tool.env("HOME", bed.path("")).env("XDG_CONFIG_HOME", bed.path(""));
        tool.args([
            "--server",
            &bed.url(0),
            "--user",
            "app",
            "--password",
            "app",
            "--timeout",
            "30s",
        ]);
        tool.args(words.split(' ')).arg(&saved).run_async().await.succeeds();
    };
    nats(&bed, "backup account --force").await;
    assert!(files(&saved).keys().any(|path| path.ends_with("FULL/stream.tar.s2")));
    bed.stop(0);
    fs::remove_dir_all(bed.dir(0)).unwrap();
    swap(&mut bed, 0, &[]);
    let client = first_client(&bed, 0).await;
    nats(&bed, "backup restore account").await;
    assert_dump(&client, &before).await;
    reaches(&client, "I", "consumer_count", 2).await;
}
