//! A replica of a deleted stream confirms nothing once a successor serves.

use jetwake::event::{Event, Query, Request};
use jetwake::status::Unfit;
use jetwake::time::Duration;
use serde_json::json;

use crate::rig::{META, Servers, code, ok, published, server_name};

const SECOND: Duration = Duration::from_secs(1);
const ID: &str = "NATS/1.0\r\nNats-Msg-Id: 1\r\n\r\n";

fn create(servers: &mut Servers, name: &str, replicas: usize, linearizable: bool) {
    servers.js_create(json!({
        "name": name, "subjects": ["k"], "num_replicas": replicas, "allow_direct": linearizable,
        "metadata": {"jetwake.linearizable": linearizable.to_string()},
    }));
}

/// Servers with the stream `K`, and its leader, which does not lead the meta group.
fn with_stream(count: usize, replicas: usize, linearizable: bool) -> (Servers, usize) {
    let mut servers = Servers::serving(count);
    create(&mut servers, "K", replicas, linearizable);
    servers.request("k", ID, "old").unwrap();
    let (leader, hosts) = (servers.stream_leader("K").unwrap(), servers.hosts("K"));
    let other = servers.others(leader).into_iter().min_by_key(|at| hosts.contains(at));
    // A new leader's record shows a server that restarts that the creation is committed.
    servers.transfer_meta(leader);
    servers.transfer_meta(other.unwrap());
    servers.wait(SECOND);
    (servers, leader)
}

/// Replaces `K` by a stream with its subject, and returns whether the creation had to wait.
fn replace(servers: &mut Servers, name: &str) -> bool {
    servers.wait(SECOND * 2);
    ok(servers.api("STREAM.DELETE.K", ""));
    let began = servers.now;
    create(servers, name, 1, true);
    servers.now.since(began) > SECOND / 100
}

/// Whether a server's replica of `K` confirms any request.
fn confirms(servers: &mut Servers, at: usize) -> bool {
    let group = servers.group(at, "K").expect("the replica is open");
    let requests = [published("k", "old"), Request::Linearizable(Query::Barrier)];
    let ids = requests.map(|request| servers.queue_request(at, group, request));
    servers.listen("late", "");
    servers.client_send("k", "late", ID, "new");
    (0..20).for_each(|_| _ = servers.client_send("$JS.API.DIRECT.GET.K.k", "late", "", ""));
    let is_old = |it: &[u8]| it == b"old" || String::from_utf8_lossy(it).contains("duplicate");
    servers.received("late").iter().any(|it| is_old(&it.payload))
        || ids.iter().any(|id| servers.answer(*id).is_some_and(|it| code(&it).is_none()))
}

#[test]
fn a_cut_off_stream_ends_before_its_successor_begins() {
    // The servers, the replicas, how many of them are cut off, and the successor's name.
    for (count, replicas, cut, name) in
        [(3, 1, 1, "K"), (3, 1, 1, "L"), (5, 3, 2, "K"), (3, 3, 1, "K")]
    {
        let (mut servers, leader) = with_stream(count, replicas, true);
        assert!(confirms(&mut servers, leader));
        let mut hosts = servers.hosts("K");
        hosts.sort_by_key(|at| *at != leader);
        servers.island.extend(&hosts[..cut]);
        hosts[..cut].iter().for_each(|at| _ = servers.disconnect(*at));
        let waited = replace(&mut servers, name);
        assert_eq!(waited, cut * 2 > replicas, "only a quorum is worth waiting for");
        hosts[..cut].iter().for_each(|at| servers.connect(*at));
        assert!(!confirms(&mut servers, leader), "{cut} of {replicas} on {count} servers");
    }
}

#[test]
fn a_paused_server_refuses_what_waited_for_it() {
    for (linearizable, seconds, later) in
        [(true, 10, 0), (false, 10, 0), (false, 0, 0), (false, 10, 2)]
    {
        let (mut servers, holder) = with_stream(3, 1, linearizable);
        servers.with_pause(holder, |servers| {
            servers.wait(SECOND * seconds);
            assert_eq!(replace(servers, "K"), seconds == 0, "an expired lease needs no wait");
        });
        servers.cut_off(holder, true);
        if later > 0 {
            servers.wait(SECOND * later);
        }
        assert!(!confirms(&mut servers, holder), "the peers have not had time to respond");
    }
}

#[test]
fn a_server_with_a_stale_meta_log_gets_no_lease() {
    for (linearizable, takes_snapshots) in [(true, false), (false, false), (false, true)] {
        let (mut servers, holder) = with_stream(3, 1, linearizable);
        servers.stop(holder);
        replace(&mut servers, "K");
        servers.behind.insert(holder);
        servers.snapshot_meta(servers.others(holder).into_iter().filter(|_| takes_snapshots));
        servers.restart_each(0..3);
        servers.wait(SECOND * 15);
        assert!(!confirms(&mut servers, holder));
        assert_eq!(servers.node(holder).unfit(), Some(Unfit::StaleMeta));
    }
}

#[test]
fn a_server_that_lacks_the_deletion_of_its_stream_in_memory_confirms_nothing() {
    let mut servers = Servers::serving(3);
    servers
        .js_create(json!({"name": "K", "subjects": ["k"], "num_replicas": 1, "storage": "memory"}));
    let holder = servers.await_stream_leader("K").0;
    servers.transfer_meta(servers.others(holder)[0]);
    servers.write_times.insert(holder, SECOND * 3600);
    servers.writes_ahead = servers.group(holder, "K").map(|group| (holder, group));
    assert!(confirms(&mut servers, holder));
    ok(servers.api("STREAM.DELETE.K", ""));
    servers.wait(SECOND * 11);
    assert!(!confirms(&mut servers, holder));
}

#[test]
fn a_server_that_reconnects_asks_its_peer_first() {
    let (mut servers, holder) = with_stream(3, 1, false);
    servers.cut_off(holder, true);
    servers.wait(SECOND * 15);
    assert!(confirms(&mut servers, holder));
    servers.handle(holder, Event::Connected(servers.peer(servers.meta_leader())));
    assert!(!confirms(&mut servers, holder));
}

#[test]
fn a_cluster_that_forms_after_its_first_tick_has_leases_before_the_second() {
    let mut servers = Servers::serving(3);
    servers.stop_each(0..3);
    for (at, server) in servers.servers.iter_mut().enumerate() {
        (server.disk, server.config.groups[0].members) =
            (Default::default(), vec![server_name(at)]);
    }
    (0..3).for_each(|at| servers.start_without_disk(at));
    servers.wait(SECOND / 100);
    let began = servers.now;
    for at in 0..3 {
        servers.handle(
            at,
            Event::MetaMembers { names: (0..3).map(server_name).collect(), is_new: true },
        );
        servers.open_disk(at);
    }
    servers.wait(SECOND / 100);
    create(&mut servers, "K", 3, true);
    assert!(servers.now.since(began) < SECOND / 5, "{:?}", servers.now.since(began));
    let leader = servers.stream_leader("K").unwrap();
    assert!(confirms(&mut servers, leader));
}

#[test]
fn a_successor_does_not_wait_for_servers_that_run() {
    let (mut servers, _) = with_stream(3, 1, true);
    (0..6).for_each(|_| assert!(!replace(&mut servers, "K")));
}

#[test]
fn a_stream_needs_no_meta_leader_and_only_a_linearizable_one_half_of_the_servers() {
    for (count, stopped, linearizable) in
        [(3, 0, true), (3, 1, true), (2, 1, true), (4, 2, true), (3, 2, true), (3, 2, false)]
    {
        let (mut servers, holder) = with_stream(count, 1, linearizable);
        (0..count).for_each(|at| _ = servers.ask(at, META, Request::Observe { observer: true }));
        let serves = !linearizable || stopped * 2 <= count;
        let stopped = &servers.others(holder)[..stopped];
        servers.stop_each(stopped.iter().copied());
        for second in 1..20 {
            servers.wait(SECOND);
            assert_eq!(confirms(&mut servers, holder), serves || second < 10, "{count}: {second}");
        }
        assert_eq!(servers.leader(), None);
        servers.start_each(stopped.iter().copied());
        servers.wait(SECOND);
        assert!(confirms(&mut servers, holder));
    }
}

#[test]
fn what_a_deleted_stream_acknowledged_while_it_was_cut_off_is_set_aside() {
    // The seconds from the deletion to a publish, and whether the server learns of it by a snapshot.
    for (is_cut_off, publish_after, by_snapshot, kept) in [
        (true, Some(0), false, &[2][..]),
        (true, Some(20), false, &[2]),
        (true, Some(20), true, &[2]),
        (true, None, false, &[]),
        (false, None, false, &[]),
    ] {
        let mut servers = Servers::serving(3);
        create(&mut servers, "K", 1, false);
        let holder = servers.await_stream_leader("K").0;
        servers.transfer_meta(servers.others(holder)[0]);
        ok(servers.publish("K", "k", "before"));
        if is_cut_off {
            servers.wait(SECOND * 2);
            servers.cut_off(holder, true);
        }
        ok(servers.api("STREAM.DELETE.K", ""));
        if let Some(seconds) = publish_after {
            servers.wait(SECOND * seconds);
            ok(servers.publish("K", "k", "after"));
        }
        servers.wait(SECOND * 6);
        servers.snapshot_meta(servers.others(holder).into_iter().filter(|_| by_snapshot));
        servers.cut_off(holder, false);
        servers.wait_for("the deletion", |it| it.group(holder, "K").is_none());
        assert_eq!(servers.set_aside, kept, "{is_cut_off} {publish_after:?} {by_snapshot}");
    }
}
