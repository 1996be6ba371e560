//! The rehearsal of an import, the stores that no limit may refuse, and an import that meets its surroundings.

use std::fs;
use std::process::Command;

use jetwake::internals::file_store::Checksum;
use serde_json::json;

use super::{
    ACCOUNTS, assert_dump, consume, dump, files, fill, first_client, serve, single, stream_file,
    swap, swap_cluster,
};
use crate::bed::{Bed, META, Plan, Release, api, create, granted, store};
use crate::support::{
    PROGRAM, Ports, Run, assert_contains, eventually, http_get, jetwake, tree, utf8,
};

#[tokio::test]
async fn limits_and_placements_do_not_judge_what_exists() {
    let plan = Plan {
        accounts: Some(format!("{ACCOUNTS}max_payload: 3MB")),
        ..Plan::of(Release::Newest, 1)
    };
    let Some(mut bed) = Bed::start(&plan).await else { return };
    let client = bed.client(0).await;
    let placed = json!({"name": "PLACED", "placement": {"cluster": "east", "tags": ["ssd"]}, "max_bytes": 1 << 29});
    fill(&client, placed.clone(), 2, 2_500_000).await;
    consume(&client, "PLACED", &[true]).await;
    fill(&client, json!({"name": "Q", "retention": "workqueue"}), 3, 5).await;
    for (name, filter) in [("C", "Q.0"), ("D", "Q.1")] {
        let config =
            json!({"durable_name": name, "ack_policy": "explicit", "filter_subject": filter});
        granted(
            &client,
            &format!("CONSUMER.CREATE.Q.{name}"),
            &json!({"stream_name": "Q", "config": config}),
        )
        .await;
    }
    let before = dump(&client).await;
    bed.stop(0);

    let limits =
        "jetstream { max_file_store: 1MB, unique_tag: zone, limits { max_ack_pending: 5 } }";
    let accounts =
        ACCOUNTS.replace("enabled", "{ max_streams: 1, max_consumers: 1, max_file: 1000 }");
    fs::write(bed.path("more.conf"), format!("{limits}\n{accounts}")).unwrap();
    serve(&bed, 0);
    jetwake(&["import", "--check", "-c", utf8(&bed.path("ours0.conf")), utf8(&bed.dir(0))])
        .run()
        .succeeds();
    for _ in 0..2 {
        swap(&mut bed, 0, &[]);
        let client = first_client(&bed, 0).await;
        assert_dump(&client, &before).await;
        let mut declared = placed.clone();
        declared["subjects"] = json!(["PLACED.*"]);
        granted(&client, "STREAM.CREATE.PLACED", &declared).await;
        let error = api(&client, "STREAM.CREATE.NEW", &json!({"name": "NEW"})).await.unwrap_err();
        assert_contains(error, "maximum number of streams");
        let ack = client.request("Q.0", "".into()).await.unwrap();
        assert_contains(String::from_utf8_lossy(&ack.payload), "err_code");
        bed.stop(0);
    }
}

#[tokio::test]
async fn the_limits_on_clients_do_not_hinder_the_import() {
    let Some(mut bed) = single(Release::Newest).await else { return };
    let client = bed.client(0).await;
    fill(&client, json!({"name": "S", "description": "d".repeat(600)}), 3, 5000).await;
    bed.stop(0);
    let limits = "max_subscriptions: 1\nmax_payload: 512\nmax_control_line: 64";
    fs::write(bed.path("more.conf"), limits).unwrap();
    swap(&mut bed, 0, &[]);
    bed.logs(0, "the import is complete").await;
    bed.logs(0, "keeps its messages, also if you delete them here").await;
}

#[tokio::test]
async fn a_rehearsal_lists_every_obstacle_and_writes_nothing() {
    let Some(mut bed) = single(Release::Newest).await else { return };
    let (client, lab) = (bed.client(0).await, bed.system(0).await);
    for name in ["BLOCK", "META", "STATE", "RULE", "WELL"] {
        fill(&client, json!({"name": name}), 3, 5).await;
    }
    consume(&client, "STATE", &[false]).await;
    fill(&lab, json!({"name": "S"}), 1, 5).await;
    bed.stop(0);
    let (dir, conf) = (bed.dir(0), bed.path("check.conf"));
    let check = |accounts: &str| {
        fs::write(&conf, format!("jetstream {{ store_dir: {dir:?} }}\n{accounts}")).unwrap();
        jetwake(&["import", "--check", "-c", utf8(&conf)]).run()
    };
    assert_contains(check(ACCOUNTS).succeeds(), "s without clients");
    check(&format!("{ACCOUNTS}pid_file: {:?}", bed.path("none/pid"))).fails(1, "none/pid");

    fs::write(stream_file(&bed, 0, "BLOCK/msgs/1.blk"), [[40, 0, 0, 0]; 20].concat()).unwrap();
    fs::write(stream_file(&bed, 0, "META/meta.inf"), "{").unwrap();
    fs::write(stream_file(&bed, 0, "STATE/obs/C/o.dat"), "x").unwrap();
    // Only the server's own rules refuse this one.
    let rule = stream_file(&bed, 0, "RULE/meta.inf");
    fs::write(&rule, fs::read_to_string(&rule).unwrap().replace("RULE.*", "$JS.API.*")).unwrap();
    fs::remove_file(rule.with_extension("sum")).unwrap();
    let before = (tree(&dir), files(&dir));
    let errors =
        check(&ACCOUNTS.replace("LAB { jetstream: enabled,", "LAB {")).fails(1, "5 reason(s)");
    for cause in
        ["BLOCK/msgs/1.blk", "META/meta.inf", "C/o.dat", "\"APP/RULE\"", "streams of \"LAB\""]
    {
        assert_contains(&errors, cause);
    }
    assert_eq!(errors.matches("remedy:").count(), 4, "{errors}");
    assert!(before == (tree(&dir), files(&dir)));
}

#[tokio::test]
async fn the_remedy_for_a_damaged_block_works_and_doubts_are_logged() {
    let Some(mut bed) = single(Release::Newest).await else { return };
    for name in ["S", "BARE"] {
        fill(&bed.client(0).await, json!({"name": name}), 10, 1000).await;
    }
    bed.stop(0);
    let path = stream_file(&bed, 0, "S/msgs/1.blk");
    let mut block = fs::read(&path).unwrap();
    block[5500] ^= 1;
    fs::write(&path, block).unwrap();
    jetwake(&["import", "--check", utf8(&bed.dir(0))]).run().fails(1, "delete the index.db");
    fs::remove_file(path.with_file_name("index.db")).unwrap();
    bed.run(0).await;
    bed.stop(0);

    fs::remove_dir_all(stream_file(&bed, 0, "BARE/msgs")).unwrap();
    let more = format!("{}ports_file_dir: {:?}", ACCOUNTS.replace("APP", "App"), bed.path("none"));
    fs::write(bed.path("more.conf"), more).unwrap();
    swap(&mut bed, 0, &[]);
    bed.logs(0, "Server is ready").await;
    for warning in ["BARE/msgs\" is missing", "which the configuration lacks", "no ports file"] {
        assert_contains(bed.log(0), warning);
    }
}

#[tokio::test]
async fn a_rehearsal_passes_only_on_a_disk_that_takes_the_import() {
    let Some(mut bed) = single(Release::Newest).await else { return };
    fill(&bed.client(0).await, json!({"name": "S"}), 24, 1_000_000).await;
    bed.stop(0);
    // A file system of its own, seen by the shell alone and gone with it.
    let on_disk = |mebibytes: u32, script: &str| {
        let prepare =
            format!("mount -t tmpfs -o size={mebibytes}m tmpfs small && cp -r \"$1\"/* small");
        let mut shell = Command::new("unshare");
        shell
            .args(["-Urm", "sh", "-ec", &format!("{prepare} && {script}"), PROGRAM])
            .arg(bed.dir(0));
        shell.current_dir(bed.path("")).run()
    };
    fs::create_dir(bed.path("small")).unwrap();
    if on_disk(100, "true").result().is_err() {
        return eprintln!("skipped: this system lets no user mount");
    }
    let passes = |size: &u32| on_disk(*size, "\"$0\" import --check small").result().is_ok();
    on_disk(45, "\"$0\" import --check small").fails(1, "the disk can spare");
    let smallest =
        (46..100).step_by(3).find(passes).expect("a disk of four times the size suffices");
    on_disk(smallest, "\"$0\" import small").succeeds();
}

#[tokio::test]
async fn a_message_that_differs_from_the_store_fails_the_verification() {
    let Some(mut bed) = single(Release::Newest).await else { return };
    fill(&bed.client(0).await, json!({"name": "S", "max_bytes": 100_000}), 16, 5000).await;
    bed.stop(0);
    jetwake(&["import", "--name", "S1", utf8(&bed.dir(0))]).run().succeeds();
    // As if the import had been killed before its verification, and had copied one wrong bit.
    let journal = bed.dir(0).join("jetstream/$G/_jetwake/import");
    let text = fs::read_to_string(&journal).unwrap();
    fs::write(journal, text.replace(r#"{"Copied":0}"#, r#""Begun""#)).unwrap();
    let path = stream_file(&bed, 0, "S/msgs/1.blk");
    let mut block = fs::read(&path).unwrap();
    block[100] ^= 1;
    let sum = Checksum::of_block("S", 1).of(&[&block[4..20], &block[22..5025]]);
    block[5025..5033].copy_from_slice(&sum.to_le_bytes());
    fs::write(path, block).unwrap();
    serve(&bed, 0).run().fails(1, "verification failed: found the digest");
}

#[tokio::test]
async fn a_retired_server_is_awaited_only_if_a_stream_needs_it() {
    let Some(mut bed) = Bed::start(&Plan::of(Release::Newest, 3)).await else { return };
    let (client, ports) = (bed.client(0).await, Ports::claim());
    fill(&client, json!({"name": "S", "num_replicas": 3}), 3, 5).await;
    consume(&client, "S", &[true]).await;
    let mut names = (0..).map(|number| format!("R{number}"));
    let only_there = loop {
        let name = names.next().unwrap();
        create(&client, &json!({"name": name})).await;
        if stream_file(&bed, 2, &name).exists() {
            break name;
        }
    };
    (0..3).for_each(|server| bed.stop(server));
    swap_cluster(&mut bed, &ports, 2);
    bed.logs(0, &format!("{only_there}\" needs")).await;

    // nats-server still lists the server, but nothing is only there.
    for server in 0..3 {
        if server < 2 {
            bed.stop(server);
            fs::remove_dir_all(bed.dir(server).join("jetstream/$G/_jetwake")).unwrap();
        }
        bed.run(server).await;
    }
    bed.leader(META).await;
    // Only the stream's server responds to a deletion, and a second one would find no stream.
    for request in ["INFO", "DELETE"] {
        granted(&bed.client(0).await, &format!("STREAM.{request}.{only_there}"), &json!({})).await;
    }
    (0..3).rev().for_each(|server| bed.stop(server));
    swap_cluster(&mut bed, &ports, 2);
    bed.logs(0, "the import waits for the servers").await;
    eventually("the decision", async || (bed.log(0) + &bed.log(1)).contains("going on without"))
        .await;
    bed.logs(0, "the import is complete").await;
    let client = first_client(&bed, 0).await;
    assert_eq!(store(&client, "S.next", "").await, 4);
    let info = granted(&client, "CONSUMER.INFO.S.C", &json!({})).await;
    assert_eq!(info["ack_floor"]["stream_seq"], 1);
}

#[tokio::test]
async fn a_pod_beside_nats_servers_halts_the_update_and_its_hook_ends_a_waiting_import() {
    let Some(mut bed) = Bed::start(&Plan::of(Release::Newest, 3)).await else { return };
    fill(&bed.client(0).await, json!({"name": "S", "num_replicas": 3}), 3, 5).await;
    let (ports, pid) = (Ports::claim(), bed.path("nats.pid"));
    let start = |bed: &mut Bed, server: usize| {
        let conf = bed.file(server, "conf");
        let mut pod =
            jetwake(&["serve", "--until-stdin-closes", "-c", utf8(&conf), "-P", utf8(&pid)]);
        let http = ports.address(server);
        pod.args(["-m", http.rsplit_once(':').unwrap().1, "-l", utf8(&bed.file(server, "log"))]);
        bed.launch(server, pod.env("JETWAKE_NATS_DEFAULTS", "true"));
    };
    let readiness =
        |server: usize| http_get(&ports.address(server), "/healthz?js-server-only=true");
    bed.stop(2);
    fs::write(&pid, "4194305").unwrap();
    start(&mut bed, 2);
    bed.logs(2, "stop all servers of the cluster").await;
    let (status, body) = readiness(2);
    assert!(status == 503 && body.contains("found a nats-server"), "{body}");

    // Once all have stopped, the pods may start one after the other.
    (0..2).for_each(|server| bed.stop(server));
    eventually("readiness", async || readiness(2).0 == 200).await;
    assert_eq!(http_get(&ports.address(2), "/healthz").0, 503);
    jetwake(&["serve", "--signal", &format!("ldm={}", utf8(&pid))]).run().succeeds();
    assert_eq!(bed.process_mut(2).exit_code(), Some(0));
    (0..3).for_each(|server| start(&mut bed, server));
    assert_eq!(store(&first_client(&bed, 0).await, "S.next", "").await, 4);
}
