//! Servers that are removed or retired in a row, or two at once, strand no group.

use jetwake::options::Options;
use jetwake::time::Duration;
use serde_json::json;

use crate::rig::{META, Servers, ok, server_name};

const SECOND: Duration = Duration::from_secs(1);

/// Servers with the program's options, and an idle stream `S` with one message and a consumer `C`.
fn cluster(count: usize, replicas: usize) -> Servers {
    let mut servers = Servers::serving_with(count, |_, options| {
        let clients = options.clients.take();
        *options = Options::recommended();
        options.clients = clients;
    });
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
