//! Consumers, mirrors and sources whose stream has gone back, although nobody declared a restore.

use jetwake::event::Damage;

use super::*;

const SETTLES: Duration = Duration::from_secs(30);
const NO_WAIT: &str = r#"{"batch":1,"no_wait":true}"#;

/// Three servers with a stream `S` of two messages, which has the given retention.
fn with_stream(retention: &str) -> Servers {
    let mut servers = Servers::serving(3);
    servers.journal = Some(Vec::new());
    servers.js_create(json!({ "name": "S", "num_replicas": 3, "retention": retention }));
    servers.js_consumer("S", "C", json!({}));
    put(&mut servers, &["a", "b"]);
    servers
}

fn put(servers: &mut Servers, payloads: &[&str]) {
    servers.await_stream_leader("S");
    payloads.iter().for_each(|payload| _ = ok(servers.js_publish("S", payload)));
    servers.wait(Duration::from_secs(3));
}

/// The writes so far, which stand for snapshots of the disks.
fn disks(servers: &Servers) -> Vec<(usize, GroupName, Command)> {
    servers.journal.clone().expect("the writes are recorded")
}

/// Restores all replicas of `S` alone, as if the other groups had later snapshots.
fn restore_stream(servers: &mut Servers, earlier: &[(usize, GroupName, Command)]) {
    let name = GroupName::new(servers.assigned(0, "S").unwrap().group.name).unwrap();
    servers.stop_each(0..3);
    rewrite_groups(servers, earlier, |group| *group == name);
    servers.start_each(0..3);
    servers.await_stream_leader("S");
}

/// Gives some assigned groups of the stopped servers the result of these writes.
fn rewrite_groups(
    servers: &mut Servers,
    writes: &[(usize, GroupName, Command)],
    is_meant: impl Fn(&GroupName) -> bool,
) {
    const SPARE: GroupId = GroupId(u32::MAX);
    let writes = || writes.iter().filter(|(_, name, _)| is_meant(name)).cloned();
    for (at, name, _) in writes() {
        servers.servers[at].disk.perform(Command::EraseGroup(name));
    }
    for (at, name, mut write) in writes() {
        if let Command::Write { group, .. } | Command::Store { group, .. } = &mut write {
            *group = SPARE;
        }
        servers.servers[at].disk.open(SPARE, &name);
        servers.servers[at].disk.perform(write);
    }
    servers.servers.iter_mut().for_each(|server| server.disk.restart());
}

/// Fetches and acknowledges all that the consumer `C` delivers.
fn consume(servers: &mut Servers) -> Vec<String> {
    servers.wait(SETTLES);
    let mut payloads = Vec::new();
    while let Some(message) = servers.request("$JS.API.CONSUMER.MSG.NEXT.S.C", "", NO_WAIT)
        && !message.reply.is_empty()
    {
        payloads.push(String::from_utf8(message.payload.to_vec()).unwrap());
        servers
            .request(std::str::from_utf8(&message.reply).unwrap(), "", "+ACK")
            .expect("a confirmation");
    }
    servers.wait(Duration::from_secs(3));
    payloads
}

/// The payloads in a stream, each of one letter.
fn contents(servers: &mut Servers, stream: &str) -> String {
    servers.wait(SETTLES);
    let (leader, _) = servers.await_stream_leader(stream);
    let name = GroupName::new(servers.assigned(leader, stream).unwrap().group.name).unwrap();
    let records = servers.disk(leader).store(&name).unwrap().messages.values();
    let limits = jetwake::Limits::default();
    let decode = |record| jetwake::wire::StreamMessage::decode(record, &limits).unwrap();
    records.map(|record| char::from(decode(record).payload().to_vec()[0])).collect()
}

#[test]
fn a_consumer_delivers_the_messages_that_have_replaced_those_it_saw() {
    // The consumer is past the end, at the end, or before it.
    for (retention, new) in ["limits", "workqueue", "interest"]
        .into_iter()
        .flat_map(|retention| [1, 2, 3].map(|count| (retention, &["x", "y", "z"][..count])))
    {
        let mut servers = with_stream(retention);
        assert_eq!(consume(&mut servers), ["a", "b"]);
        let earlier = disks(&servers);
        put(&mut servers, &["c", "d"]);
        assert_eq!(consume(&mut servers), ["c", "d"]);
        restore_stream(&mut servers, &earlier);
        put(&mut servers, new);
        assert_eq!(consume(&mut servers), new, "{retention}");
        assert!(servers.went_back > 0, "{retention} {new:?}");
    }
}

#[test]
fn a_consumer_stays_where_it_is_if_the_restored_stream_has_all_that_it_saw() {
    let mut servers = with_stream("limits");
    assert_eq!(consume(&mut servers), ["a", "b"]);
    let earlier = disks(&servers);
    put(&mut servers, &["c"]);
    restore_stream(&mut servers, &earlier);
    put(&mut servers, &["x"]);
    assert_eq!((consume(&mut servers), servers.went_back), (vec!["x".to_owned()], 0));
}

#[test]
fn a_mirror_sets_aside_what_its_origin_has_replaced_and_a_source_keeps_both() {
    for new in [&["x"][..], &["x", "y"], &["x", "y", "z"]] {
        let mut servers = with_stream("limits");
        servers.js_create(json!({ "name": "M", "num_replicas": 3, "mirror": { "name": "S" } }));
        servers.js_create(json!({ "name": "T", "num_replicas": 3, "sources": [{ "name": "S" }] }));
        let earlier = disks(&servers);
        put(&mut servers, &["c", "d"]);
        assert_eq!(contents(&mut servers, "M"), "abcd");
        restore_stream(&mut servers, &earlier);
        put(&mut servers, new);
        assert_eq!(contents(&mut servers, "M"), format!("ab{}", new.concat()));
        assert_eq!(contents(&mut servers, "T"), format!("abcd{}", new.concat()));
        assert_eq!([&servers.cut[..], &servers.set_aside].concat(), [4; 3], "the copies");
    }
}

#[test]
fn a_mirror_keeps_everything_and_stops_if_no_message_agrees() {
    let mut servers = with_stream("limits");
    ok(servers.js("STREAM.PURGE.S", ""));
    servers.js_create(json!({ "name": "M", "num_replicas": 3, "mirror": { "name": "S" } }));
    servers.wait(Duration::from_secs(3));
    let earlier = disks(&servers);
    put(&mut servers, &["c", "d"]);
    restore_stream(&mut servers, &earlier);
    put(&mut servers, &["x", "y", "z"]);
    assert_eq!((contents(&mut servers, "M"), servers.cut.len()), ("cd".into(), 0));
    let info = servers.js("STREAM.INFO.M", "");
    assert!(info["mirror"]["error"].is_object(), "{info}");
}

#[test]
fn the_readers_get_the_messages_of_the_history_that_an_operator_keeps() {
    for retention in ["limits", "workqueue", "interest"] {
        let mut servers = with_stream(retention);
        let has_copies = retention == "limits";
        if has_copies {
            servers.js_create(json!({ "name": "M", "num_replicas": 3, "mirror": { "name": "S" } }));
            servers
                .js_create(json!({ "name": "T", "num_replicas": 3, "sources": [{ "name": "S" }] }));
        }
        assert_eq!(consume(&mut servers), ["a", "b"]);
        // The first server misses a message, and is then rescued alone.
        let earlier = disks(&servers);
        put(&mut servers, &["k"]);
        let kept = disks(&servers);
        servers.stop_each(0..3);
        let before: Vec<_> = earlier.into_iter().filter(|(at, ..)| *at == 0).collect();
        let after = kept.into_iter().filter(|(at, ..)| *at != 0);
        rewrite_groups(&mut servers, &[before, after.collect()].concat(), |_| true);
        servers.start(0);
        confirm_all(&mut servers, 0);
        put(&mut servers, &["x", "y"]);
        assert_eq!(consume(&mut servers), ["x", "y"]);

        servers.start_each([1, 2]);
        servers.wait(SETTLES);
        let group = Some(servers.assigned(0, "S").unwrap().group.name);
        ok(servers.call((0, META), Request::RescueFrom { server: server_name(1), group }));
        confirm_all(&mut servers, 0);
        let delivered = consume(&mut servers);
        assert_eq!(delivered.last().map(String::as_str), Some("k"), "{retention}: {delivered:?}");
        if has_copies {
            assert_eq!(contents(&mut servers, "M"), "abk");
            assert_eq!(contents(&mut servers, "T"), "abxyk");
        }
    }
}

#[test]
fn a_source_with_a_new_leader_copies_nothing_twice_from_the_history_that_an_operator_keeps() {
    let mut servers = with_stream("limits");
    servers.js_create(json!({ "name": "T", "num_replicas": 3, "sources": [{ "name": "S" }] }));
    put(&mut servers, &["c"]);
    let earlier = disks(&servers);
    put(&mut servers, &["d"]);
    assert_eq!(contents(&mut servers, "T"), "abcd");
    // The replicas of the origin lose their last message, and are marked as of another history.
    let name = GroupName::new(servers.assigned(0, "S").unwrap().group.name).unwrap();
    servers.stop_each(0..3);
    let found = vec![Damage { file: "fork".into(), offset: None, what: "restored".into() }];
    let status = RecoveryStatus::Impaired(Impairment { lost: Loss::Everything, found });
    let mark =
        Command::Write { group: META, id: WriteId::new(0), change: LogChange::Standing(status) };
    let marks = (0..3).map(|at| (at, name.clone(), mark.clone()));
    rewrite_groups(&mut servers, &[earlier, marks.collect()].concat(), |group| *group == name);
    servers.start_each(0..3);
    confirm_all(&mut servers, 0);
    put(&mut servers, &["x"]);
    assert_eq!(contents(&mut servers, "T"), "abcdx");
}

#[test]
fn a_stream_removes_acknowledged_jobs_again_after_it_has_lost_their_removal() {
    for (retention, is_rescued) in [("workqueue", false), ("workqueue", true), ("interest", true)] {
        let mut servers = with_stream(retention);
        let earlier = disks(&servers);
        assert_eq!(consume(&mut servers), ["a", "b"]);
        assert_eq!(contents(&mut servers, "S"), "");
        if is_rescued {
            // The survivor has the messages, but none of the later records.
            let name = GroupName::new(servers.assigned(0, "S").unwrap().group.name).unwrap();
            servers.stop_each(0..3);
            for at in [1, 2] {
                servers.servers[at].disk.perform(Command::EraseGroup(name.clone()));
            }
            let kept: Vec<_> = earlier.into_iter().filter(|(at, ..)| *at == 0).collect();
            rewrite_groups(&mut servers, &kept, |group| *group == name);
            servers.start_each(0..3);
            confirm_all(&mut servers, 0);
        } else {
            restore_stream(&mut servers, &earlier);
        }
        assert_eq!(consume(&mut servers), [""; 0], "{retention}");
        assert_eq!(contents(&mut servers, "S"), "", "{retention} {is_rescued}");
    }
}

/// The mirror `M` of `S` has copied the messages `a` and `b`, and `alone` after a rescue of its only server.
/// The other servers have meanwhile stored `others`. Returns the mirror's server once all run again.
fn mirror_a_rescued_minority(servers: &mut Servers, alone: &[&str], others: &[&str]) -> usize {
    servers.js_create(json!({ "name": "M", "num_replicas": 1, "mirror": { "name": "S" } }));
    let host = servers.hosts("M")[0];
    servers.wait(Duration::from_secs(3));
    servers.stop_each(servers.others(host));
    confirm_all(servers, host);
    put(servers, alone);
    assert_eq!(contents(servers, "M"), format!("ab{}", alone.concat()));
    servers.stop(host);
    servers.start_each(servers.others(host));
    put(servers, others);
    host
}

#[test]
fn a_mirror_leaves_a_rescued_history_for_one_that_has_skipped_nothing() {
    for (alone, max_msgs) in [(&["x"][..], -1), (&["x"], 1), (&[], -1)] {
        let mut servers = with_stream("limits");
        let host = mirror_a_rescued_minority(&mut servers, alone, &["c", "d"]);
        let limited = json!({ "name": "S", "num_replicas": 3, "max_msgs": max_msgs });
        ok(servers.js_configure("UPDATE", &limited));
        servers.start(host);
        keep(&mut servers, (host + 1) % 3);
        put(&mut servers, &["e"]);
        let expected = if max_msgs == 1 { "abde" } else { "abcde" };
        assert_eq!(contents(&mut servers, "M"), expected, "{alone:?}");
    }
}

/// Keeps the history of one server in every group.
fn keep(servers: &mut Servers, kept: usize) {
    for _ in 0..4 {
        if names(&rescue(servers, kept, false, None)).is_empty() {
            return servers.wait(SETTLES);
        }
        let request = Request::RescueFrom { server: server_name(kept), group: None };
        ok(servers.call((kept, META), request));
    }
    panic!("the conflicts do not end");
}

#[test]
fn an_operator_keeps_a_servers_history_whether_it_serves_or_waits() {
    for keeps_rescued in [false, true] {
        let mut servers = with_stream("limits");
        let host = mirror_a_rescued_minority(&mut servers, &["x"], &["c"]);
        servers.start(host);
        keep(&mut servers, if keeps_rescued { host } else { (host + 1) % 3 });
        assert_eq!(contents(&mut servers, "S"), if keeps_rescued { "abx" } else { "abc" });
        assert!(servers.all_healthy());
    }
}

#[test]
fn a_consumer_keeps_its_acks_until_an_operator_has_chosen_the_meta_groups_history() {
    let mut servers = with_stream("limits");
    let rescued = (servers.await_consumer_leader("S", "C").0 + 1) % 3;
    servers.stop(rescued);
    servers.wait(SETTLES);
    servers.js_consumer("S", "C", json!({ "num_replicas": 1 }));
    assert_eq!(consume(&mut servers), ["a", "b"]);
    let kept = servers.consumer_hosts("S", "C")[0];
    servers.stop_each(servers.others(rescued));
    servers.start(rescued);
    confirm_all(&mut servers, rescued);
    servers.js_create(json!({ "name": "LATER", "num_replicas": 1 }));
    servers.start_each(servers.others(rescued));
    servers.wait(SETTLES);
    let node = servers.node(kept);
    for health in node.groups().filter_map(|group| node.health(group, servers.now)) {
        assert!(health.is_healthy() || health.to_string().contains("`jetwake rescue`"), "{health}");
    }
    keep(&mut servers, kept);
    put(&mut servers, &["c"]);
    assert_eq!(consume(&mut servers), ["c"]);
}

#[test]
fn a_consumer_that_has_lost_its_only_replica_begins_again_as_of_its_creation() {
    for is_rescued in [false, true] {
        let mut servers = with_stream("limits");
        ok(servers.js("CONSUMER.DELETE.S.C", ""));
        servers.js_consumer("S", "C", json!({ "num_replicas": 1, "deliver_policy": "new" }));
        put(&mut servers, &["c"]);
        let host = servers.consumer_hosts("S", "C")[0];
        let [survivor, third] = servers.others(host)[..] else { panic!("three servers") };
        servers.stop(host);
        if is_rescued {
            servers.stop(third);
            confirm_all(&mut servers, survivor);
        } else {
            servers.lose_disk(host);
            servers.start(host);
        }
        servers.wait(SETTLES);
        put(&mut servers, &["d"]);
        assert_eq!(consume(&mut servers), ["c", "d"], "{is_rescued}");
    }
}
