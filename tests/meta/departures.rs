//! Servers that are removed or retired in a row, or two at once, strand no group.

use jetwake::event::{Event, Request};
use jetwake::time::Duration;
use serde_json::json;

use crate::rig::{META, Servers, ok, server_name};

const SECOND: Duration = Duration::from_secs(1);

/// Servers with the program's options, and an idle stream `S` with one message and a consumer `C`.
fn cluster(count: usize, replicas: usize) -> Servers {
    let mut servers = Servers::serving(count);
    servers.js_create(json!({ "name": "S", "num_replicas": replicas }));
    servers.js_consumer("S", "C", json!({}));
    ok(servers.js_publish("S", "x"));
    servers.wait(SECOND * 20);
    servers
}

#[track_caller]
fn remove(servers: &mut Servers, at: usize) {
    servers.await_leader();
    servers.wait(SECOND / 10);
    ok(servers.js("SERVER.REMOVE", &json!({ "peer": server_name(at) }).to_string()));
}

/// Waits until the stream and its consumer have left these servers, and have lost nothing.
#[track_caller]
fn await_move(servers: &mut Servers, from: &[usize], replicas: usize) {
    servers.wait_for("the move", |it| {
        let hosts = [it.hosts("S"), it.consumer_hosts("S", "C")].concat();
        it.is_replicated("S", replicas, 1)
            && it.members_of_consumer("S", "C") == Some(replicas)
            && !hosts.iter().any(|at| from.contains(at))
    });
    servers.wait(SECOND);
    assert_eq!(servers.js_publish("S", "x")["seq"], 2);
}

#[test]
fn groups_leave_running_servers_that_are_all_removed_before_any_move_ends() {
    for restarts in [false, true] {
        let mut servers = cluster(6, 3);
        let hosts = servers.hosts("S");
        servers.loses_additions = true;
        hosts.iter().for_each(|at| remove(&mut servers, *at));
        if restarts {
            servers.restart_each(hosts.clone());
        }
        servers.loses_additions = false;
        await_move(&mut servers, &hosts, 3);
    }
}

#[test]
fn a_server_that_missed_its_removal_learns_of_it_and_hands_over_its_only_replicas() {
    for is_down in [false, true] {
        let mut servers = cluster(3, 1);
        let host = servers.hosts("S")[0];
        servers.cut_off(host, true);
        servers.disconnect(host);
        servers.wait(SECOND * 20);
        remove(&mut servers, host);
        servers.wait(SECOND * 20);
        servers.cut_off(host, false);
        if is_down {
            servers.restart_each([host])
        } else {
            servers.connect(host)
        }
        servers.wait_for("the news", |it| it.node(host).status(META).unwrap().members.len() == 2);
        await_move(&mut servers, &[host], 1);
        servers.wait(SECOND * 15);
        assert_eq!(servers.node(servers.meta_leader()).status(META).unwrap().learners, []);
    }
}

#[test]
fn a_removed_server_leads_if_no_remaining_member_has_its_log() {
    for is_emptied in [false, true] {
        let mut servers = cluster(5, 2);
        let removed = servers.stream_leader("S").unwrap();
        let partner = servers.follower("S");
        servers.stop(partner);
        servers.client_send("S", "", "", "unacknowledged");
        remove(&mut servers, removed);
        servers.wait(SECOND * 15);
        if is_emptied {
            servers.lose_disk(partner);
        }
        servers.start(partner);
        if is_emptied {
            // The lost log may have removed the other member, and gone on alone.
            let stuck = crate::rescue::rescue(&mut servers, partner, true, None);
            assert!(crate::rescue::names(&stuck).contains(&"S"), "{stuck}");
        }
        servers.wait(SECOND * 40);
        let leader = servers.stream_leader("S");
        assert!(leader.is_some_and(|at| at != removed), "{is_emptied}: {leader:?}");
        assert!(servers.stored(leader.unwrap(), "S") >= Some(1));
        let sequence = ok(servers.js_publish("S", "x"))["seq"].as_u64();
        assert!(is_emptied || sequence <= Some(3) && servers.set_aside.is_empty(), "{sequence:?}");
    }
}

/// Stops these servers together through lame duck mode, as the program does.
fn retire(servers: &mut Servers, which: &[usize]) {
    which.iter().for_each(|at| servers.handle(*at, Event::LameDuck));
    for &at in which {
        // The survivor first waits for three heartbeats.
        assert!(servers.wait_within(SECOND * 6, |it| !it.node(at).is_needed()));
        servers.handle(at, Event::Stopping);
        kill(servers, at);
    }
}

/// Stops a server, and closes its connections.
fn kill(servers: &mut Servers, at: usize) {
    servers.stop(at);
    for other in servers.others(at) {
        if servers.servers[other].node.is_some() {
            servers.handle(other, Event::Disconnected(servers.peer(at)));
        }
    }
}

#[test]
fn a_stream_outlives_two_servers_that_are_each_retired_and_then_removed() {
    for (survivor, pause) in (0..3).flat_map(|at| [(at, 0), (at, 3)]) {
        let mut servers = cluster(5, 3);
        let mut leaving = servers.hosts("S");
        leaving.remove(survivor);
        for &at in &leaving {
            retire(&mut servers, &[at]);
            remove(&mut servers, at);
            servers.wait(SECOND * pause);
        }
        await_move(&mut servers, &leaving, 3);
    }
}

#[test]
fn a_removed_server_without_a_replacement_is_no_member_while_it_is_down() {
    for stops_first in [true, false] {
        let mut servers = cluster(5, 5);
        for at in [4, 3] {
            if stops_first {
                kill(&mut servers, at);
            } else {
                remove(&mut servers, at);
            }
            servers.wait(SECOND * 30);
            if stops_first {
                remove(&mut servers, at);
            } else {
                kill(&mut servers, at);
            }
            servers.wait(SECOND * 15);
            assert_eq!(servers.members_of_stream("S"), Some(at));
        }
        // An emptied member needs the term of every other.
        kill(&mut servers, 2);
        servers.lose_disk(2);
        servers.start(2);
        servers.wait_for("its recovery", |it| it.stored(2, "S") == Some(1) && it.healthy(2));
        for at in [3, 4] {
            servers.start(at);
            let request = Request::AddPeer { peer: servers.peer(at) };
            let leader = servers.await_leader();
            servers.ask(leader, META, request);
            servers.wait(SECOND * 15);
        }
        await_move(&mut servers, &[], 5);
    }
}

#[test]
fn a_pair_outlives_a_removed_server_that_has_lost_its_disk() {
    for (has_led, returns) in [(true, true), (false, true), (true, false), (false, false)] {
        let mut servers = cluster(4, 2);
        let lost =
            if has_led { servers.stream_leader("S").unwrap() } else { servers.follower("S") };
        kill(&mut servers, lost);
        servers.lose_disk(lost);
        remove(&mut servers, lost);
        if returns {
            servers.start(lost);
        }
        await_move(&mut servers, &[lost], 2);
        assert!(servers.set_aside.iter().all(|at| *at == lost), "{:?}", servers.set_aside);
    }
}

#[test]
fn a_stream_outlives_two_of_its_three_servers_that_retire() {
    for (survivor, together) in (0..3).flat_map(|at| [(at, 1), (at, 2)]) {
        let mut servers = cluster(5, 3);
        let mut leaving = servers.hosts("S");
        leaving.remove(survivor);
        leaving.chunks(together).for_each(|which| retire(&mut servers, which));
        remove(&mut servers, leaving[0]);
        // The first replacement begins to follow the survivor.
        servers.wait(SECOND * 2);
        remove(&mut servers, leaving[1]);
        // No timeout delays the survivor.
        servers.wait(SECOND * 4);
        let leader = servers.stream_leader("S").expect("a leader");
        let members =
            servers.node(leader).status(servers.group(leader, "S").unwrap()).unwrap().members;
        assert!(leaving.iter().all(|at| !members.contains(&servers.peer(*at))), "{members:?}");
        await_move(&mut servers, &leaving, 3);
    }
}

#[test]
fn retired_servers_that_return_are_members_again() {
    // A cluster of three cannot remove two servers, so either of them must restore the quorum.
    for (count, first) in [(5, 1), (3, 0), (3, 1)] {
        let mut servers = cluster(count, 3);
        let hosts = servers.hosts("S");
        hosts[..2].chunks(1).for_each(|which| retire(&mut servers, which));
        servers.wait(SECOND * 30);
        servers.start(hosts[first]);
        servers.await_stream_leader("S");
        servers.start(hosts[1 - first]);
        await_move(&mut servers, &[], 3);
        assert_eq!(servers.set_aside, [0; 0]);
    }
}

#[test]
fn a_cluster_that_stops_whole_through_lame_duck_mode_needs_only_a_quorum_to_start() {
    let mut servers = cluster(5, 3);
    let mut order = servers.hosts("S");
    order.extend((0..5).filter(|at| !servers.hosts("S").contains(at)));
    retire(&mut servers, &order[..1]);
    for &at in &order[1..] {
        servers.handle(at, Event::LameDuck);
        servers.wait(SECOND);
    }
    retire(&mut servers, &order[1..]);
    servers.start_each(servers.others(order[2]));
    servers.await_stream_leader("S");
}

#[test]
fn the_removal_of_two_crashed_servers_is_no_consent_to_a_loss() {
    let mut servers = cluster(5, 3);
    let leader = servers.stream_leader("S").unwrap();
    let mut crashed = servers.hosts("S");
    crashed.retain(|at| *at != leader);
    servers.stop_each(crashed.clone());
    crashed.iter().for_each(|at| remove(&mut servers, *at));
    let stuck = crate::rescue::rescue(&mut servers, leader, false, None);
    assert!(crate::rescue::names(&stuck).contains(&"S"), "{stuck}");
}
