//! An unfit server hands over its groups and gets no new ones, unless no other is fitter.

use jetwake::event::{Damage, Event, Failure, Request};
use jetwake::internals::Random;
use jetwake::status::Unfit;
use jetwake::time::Duration;
use serde_json::json;

use crate::rig::{META, Servers, code, ok, published};

const SECOND: Duration = Duration::from_secs(1);
/// The number of groups in [`led_by_first`].
const GROUPS: usize = 4;

fn configure(servers: &mut Servers, action: &str, name: &str, replicas: usize) {
    let config = json!({"name": name, "num_replicas": replicas, "allow_direct": true});
    servers.js_configure(action, &config);
}

/// Three servers. The first leads the meta group, two sleeping streams and a sleeping consumer.
fn led_by_first() -> Servers {
    let mut servers = Servers::serving_with(3, |config, _| {
        config.timers.comparison_rest = SECOND * 3600;
    });
    for name in ["IDLE", "BUSY"] {
        configure(&mut servers, "CREATE", name, 3);
        ok(servers.js_publish(name, "x"));
    }
    servers.js_consumer("IDLE", "d", json!({}));
    for at in [1, 2] {
        for group in servers.node(at).groups().collect::<Vec<_>>() {
            servers.ask(at, group, Request::StepDown { to: Some(servers.peer(0)) });
        }
    }
    servers.wait(SECOND * 6);
    let idle = servers.group(0, "IDLE").unwrap();
    assert!(servers.node(0).status(idle).unwrap().asleep && servers.leaderships(0) == GROUPS);
    servers.elections.clear();
    servers
}

/// Publishes twice a second.
fn keep_busy(servers: &mut Servers, seconds: u32) {
    for _ in 0..seconds * 2 {
        servers.client_send("BUSY", "", "", "x");
        servers.wait(SECOND / 2);
    }
}

fn elections(servers: &Servers) -> usize {
    servers.elections.values().sum()
}

fn afflict(servers: &mut Servers, at: usize, why: Unfit) {
    match why {
        Unfit::SlowDisk => _ = servers.write_times.insert(at, SECOND * 2 / 5),
        Unfit::HungDisk => _ = servers.write_times.insert(at, SECOND * 3600),
        Unfit::LameDuck => servers.handle(at, Event::LameDuck),
        Unfit::FullDisk => servers.handle(at, Event::DiskFull(true)),
        Unfit::Deaf => _ = servers.deaf.insert(at),
        Unfit::Stopped => servers.handle(at, Event::Stopping),
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_unfit_server_hands_over_all_groups_and_gets_no_new_one() {
    use Unfit::{Deaf, FullDisk, HungDisk, LameDuck, SlowDisk, Stopped};
    for (why, seconds) in
        [(LameDuck, 0), (FullDisk, 0), (Stopped, 0), (Deaf, 4), (HungDisk, 6), (SlowDisk, 7)]
    {
        let mut servers = led_by_first();
        afflict(&mut servers, 0, why);
        keep_busy(&mut servers, seconds);
        assert_eq!(servers.node(0).unfit(), Some(why));
        assert_eq!(servers.leaderships(1) + servers.leaderships(2), GROUPS, "{why:?}");
        // A deaf server cannot tell that the others run.
        assert_eq!(servers.node(0).wants_clients(), why == Deaf);
        if why == Deaf {
            servers.disconnect(0);
        }
        for name in ["A", "B", "C", "D", "E", "F"] {
            configure(&mut servers, "CREATE", name, 1);
            configure(&mut servers, "CREATE", &name.repeat(2), 3);
            servers.js_consumer("IDLE", name, json!({"num_replicas": 1}));
            ok(servers.js("STREAM.LEADER.STEPDOWN.IDLE", ""));
            ok(servers.js_publish("BUSY", "x"));
        }
        keep_busy(&mut servers, 20);
        assert_eq!((servers.leaderships(0), servers.elections[&0]), (0, 0), "{why:?}");
    }
}

#[test]
fn a_server_notices_its_hung_disk_and_goes_on_serving_from_memory() {
    for count in [1, 3] {
        let mut servers = Servers::serving_with(count, |_, _| {});
        configure(&mut servers, "CREATE", "BUSY", count);
        servers.js_create(json!({"name": "M", "storage": "memory", "num_replicas": 1}));
        let (host, group) = servers.await_stream_leader("M");
        servers.writes_ahead = Some((host, group));
        afflict(&mut servers, host, Unfit::HungDisk);
        for sequence in 1..6 {
            keep_busy(&mut servers, 6);
            servers.client_send("$JS.API.STREAM.DELETE.BUSY", "ignored", "", "");
            ok(servers.js("STREAM.INFO.M", ""));
            assert_eq!(ok(servers.js_publish("M", "x"))["seq"], sequence);
            assert_eq!(servers.node(host).unfit(), Some(Unfit::HungDisk));
        }
    }
}

#[test]
fn a_leader_with_a_hung_disk_hands_over_although_a_voter_lags() {
    let mut servers = led_by_first();
    servers.behind.insert(1);
    afflict(&mut servers, 0, Unfit::HungDisk);
    keep_busy(&mut servers, 6);
    assert_eq!(servers.leaderships(0), 0);
}

#[test]
fn a_failed_write_of_one_group_makes_a_server_hand_over_all() {
    let mut servers = led_by_first();
    let group = servers.group(0, "BUSY").unwrap();
    let failure = Failure::Io(Damage { file: "store".into(), offset: None, what: "fails".into() });
    servers.handle(0, Event::StoreFailed { group, failure });
    servers.wait(SECOND * 2);
    assert_eq!(servers.leaderships(1) + servers.leaderships(2), GROUPS);
    assert!(!servers.node(0).wants_clients());
    configure(&mut servers, "CREATE", "NEW", 2);
    assert!(!servers.hosts("NEW").contains(&0));
}

#[test]
fn a_server_that_has_recovered_is_fit_but_takes_nothing_back() {
    for why in [Unfit::FullDisk, Unfit::SlowDisk, Unfit::Deaf] {
        let mut servers = led_by_first();
        afflict(&mut servers, 0, why);
        keep_busy(&mut servers, 15);
        servers.write_times.clear();
        servers.deaf.clear();
        servers.handle(0, Event::DiskFull(false));
        keep_busy(&mut servers, 15);
        assert_eq!((servers.node(0).unfit(), elections(&servers)), (None, GROUPS), "{why:?}");
        servers.transfer_meta(0);
    }
}

#[test]
fn a_fault_that_all_servers_share_moves_nothing() {
    for why in [Unfit::FullDisk, Unfit::SlowDisk, Unfit::HungDisk] {
        let mut servers = led_by_first();
        (0..3).rev().for_each(|at| afflict(&mut servers, at, why));
        keep_busy(&mut servers, 9);
        assert_eq!((servers.leaderships(0), elections(&servers)), (GROUPS, 0), "{why:?}");
        assert!((0..3).all(|at| servers.node(at).wants_clients()), "{why:?}");
    }
}

#[test]
fn a_node_does_not_blame_its_disk_for_its_own_stalls_or_for_large_writes() {
    for (stall, words) in [(SECOND / 2, 1), (Duration::ZERO, 45_000)] {
        let mut random = Random::new(1);
        let payload: String = (0..words).map(|_| random.bits().to_string()).collect();
        let mut servers = led_by_first();
        servers.write_times.insert(0, if stall.is_zero() { SECOND / 5 } else { SECOND / 1000 });
        for _ in 0..14 {
            let group = servers.group(0, "BUSY").unwrap();
            servers.ask(0, group, published("BUSY", &payload));
            servers.now = servers.now + stall;
            servers.wait(SECOND / 2);
        }
        assert_eq!((servers.node(0).unfit(), elections(&servers)), (None, 0), "{stall:?}");
    }
}

#[test]
fn full_servers_elect_a_leader_and_delete() {
    let mut servers = led_by_first();
    (1..3).for_each(|at| afflict(&mut servers, at, Unfit::FullDisk));
    assert_eq!(code(&servers.js("STREAM.LEADER.STEPDOWN.IDLE", "")), Some(10005));
    servers.stop(0);
    servers.wait(SECOND * 60);
    assert_eq!(ok(servers.js("STREAM.PURGE.IDLE", ""))["purged"], 1);
    ok(servers.js("STREAM.DELETE.BUSY", ""));
    assert_eq!(elections(&servers), GROUPS);
}

#[test]
fn an_unfit_follower_leaves_an_election_to_a_fit_one() {
    for unfit in [1, 2] {
        let mut servers = led_by_first();
        afflict(&mut servers, unfit, Unfit::LameDuck);
        servers.stop(0);
        servers.wait(SECOND * 3);
        assert_eq!((servers.leaderships(3 - unfit), elections(&servers)), (GROUPS, GROUPS));
    }
}

#[test]
fn an_unfit_leader_stays_if_the_others_cannot_serve() {
    let mut servers = led_by_first();
    (1..3).for_each(|at| _ = servers.disconnect(at));
    servers.wait(SECOND);
    afflict(&mut servers, 0, Unfit::FullDisk);
    servers.wait(SECOND * 20);
    assert_eq!(elections(&servers), 0, "clients reach no other server");
    for at in [1, 2] {
        servers.ask(at, META, Request::Observe { observer: true });
        servers.connect(at);
    }
    servers.wait(SECOND * 120);
    assert_eq!((servers.leader(), servers.elections[&0]), (Some(0), 2), "each declined once");
}

#[test]
fn direct_gets_avoid_a_hung_disk() {
    let mut servers = led_by_first();
    let served = |servers: &mut Servers| {
        let before = servers.node(0).client_counters().received;
        (0..30).for_each(|_| _ = servers.request("$JS.API.DIRECT.GET.IDLE.IDLE", "", "").unwrap());
        servers.node(0).client_counters().received - before
    };
    servers.with_slow_disk(0, |servers| {
        keep_busy(servers, 6);
        assert_eq!(served(servers), 0);
    });
    servers.wait(SECOND * 6);
    assert!(served(&mut servers) > 0);
}

#[test]
fn a_stopped_server_is_offline_and_is_not_kept() {
    for (stopped, is_orderly) in [(1, true), (2, true), (0, true), (1, false), (2, false)] {
        let mut servers = led_by_first();
        let names = ["A", "B", "C"];
        names.iter().for_each(|name| configure(&mut servers, "CREATE", name, 1));
        let lost = names.iter().find(|name| servers.hosts(name) == [stopped]).unwrap();
        if is_orderly {
            afflict(&mut servers, stopped, Unfit::Stopped);
            servers.stop(stopped);
        } else {
            servers.stop(stopped);
            servers.handle(0, Event::Disconnected(servers.peer(stopped)));
            servers.wait(SECOND * 2);
        }
        assert_eq!(code(&servers.js(&format!("STREAM.INFO.{lost}"), "")), Some(10118));
        configure(&mut servers, "UPDATE", "IDLE", 2);
        servers.wait_for("two replicas", |servers| servers.is_replicated("IDLE", 2, 1));
    }
}

#[test]
fn a_leader_that_restarts_at_once_is_replaced_within_two_seconds() {
    let mut servers = Servers::serving(3);
    configure(&mut servers, "CREATE", "S", 3);
    let (leader, _) = servers.await_stream_leader("S");
    servers.transfer_meta(leader);
    servers.wait(SECOND);
    servers.stop(leader);
    servers.start(leader);
    for other in servers.others(leader) {
        servers.handle(other, Event::Disconnected(servers.peer(leader)));
        servers.handle(other, Event::Connected(servers.peer(leader)));
    }
    servers.wait(SECOND * 2);
    assert!(servers.leader().is_some() && servers.stream_leader("S").is_some());
}

/// The meta leader moves at most 256 consumers at a time.
#[test]
fn consumers_keep_the_server_to_which_their_stream_shrinks() {
    let mut servers = Servers::serving(3);
    configure(&mut servers, "CREATE", "S", 3);
    let stays = servers.assigned_servers(0, "S")[0];
    if servers.stream_leader("S") != Some(stays) {
        ok(servers.ask_stream("S", Request::StepDown { to: Some(servers.peer(stays)) }));
    }
    servers.wait_for("the transfer", |servers| servers.stream_leader("S") == Some(stays));
    let names: Vec<_> = (0..300).map(|number| format!("d{number}")).collect();
    names.iter().for_each(|name| _ = servers.js_consumer("S", name, json!({})));
    servers.elections.clear();
    configure(&mut servers, "UPDATE", "S", 1);
    servers.wait_for("one server", |it| {
        names.iter().all(|name| it.consumer_hosts("S", name) == [stays])
    });
    assert_eq!(elections(&servers), 0);
}

#[test]
fn scaling_down_keeps_the_leader_wherever_the_meta_leader_is() {
    let mut servers = Servers::serving(5);
    for round in 0..8 {
        let name = &format!("S{round}");
        configure(&mut servers, "CREATE", name, 3);
        // A meta leader with a replica gives the consumer its stream's leader, so neither has to move.
        servers.transfer_meta(servers.hosts(name)[0]);
        servers.js_consumer(name, "d", json!({}));
        assert_eq!(
            servers.consumer_leader(name, "d"),
            servers.stream_leader(name),
            "round {round}"
        );
        let is_host = |at: &usize| servers.hosts(name).contains(at) == (round % 2 == 0);
        servers.transfer_meta((0..5).find(is_host).unwrap());
        servers.elections.clear();
        servers.js_consumer(name, "d", json!({"num_replicas": 1}));
        servers.wait_for("one replica", |servers| servers.consumer_hosts(name, "d").len() == 1);
        configure(&mut servers, "UPDATE", name, 1);
        servers.wait_for("one replica", |servers| servers.is_replicated(name, 1, 0));
        assert_eq!(elections(&servers), 0, "round {round}");
    }
}

#[test]
fn all_groups_have_leaders_soon_after_all_servers_have_restarted() {
    let mut servers = led_by_first();
    servers.restart_each(0..3);
    servers.wait(SECOND * 5 / 2);
    assert_eq!((0..3).map(|at| servers.leaderships(at)).sum::<usize>(), GROUPS);
}

#[test]
fn a_restarted_replica_does_not_report_fewer_messages_than_were_acknowledged() {
    let mut servers = led_by_first();
    // The server has the record on its disk, and has not applied it.
    servers.write_times.insert(1, SECOND);
    assert_eq!(servers.js_publish("IDLE", "x")["seq"], 2);
    servers.stop_each(0..3);
    servers.start(1);
    servers.wait(SECOND * 15);
    assert_eq!(code(&servers.js("STREAM.INFO.IDLE", "")), Some(10008));
}

#[test]
fn a_server_is_a_member_until_its_removal_is_committed() {
    let mut servers = led_by_first();
    let removal = r#"{"peer":"n3"}"#;
    servers.with_slow_disk(1, |servers| {
        servers.client_send("$JS.API.SERVER.REMOVE", "first", "", removal);
        assert_eq!(code(&servers.js("SERVER.REMOVE", removal)), Some(10202));
        for at in [0, 1] {
            let id = servers.ask(at, META, Request::RemovePeer { peer: servers.peer(2) });
            assert_eq!(code(&servers.answer(id).unwrap()), Some(10202));
        }
    });
    assert_eq!(code(&servers.js("SERVER.REMOVE", removal)), Some(10044));
}
