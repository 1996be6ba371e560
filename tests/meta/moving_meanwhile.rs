//! Events during a move: consumers are updated, the meta leader changes, or the move is reverted.

use jetwake::time::Duration;

use crate::moving::{on_low_servers, place, stream, wait_for_places, want};
use crate::rig::{Servers, ok};

/// Fails if a leaving replica counts, or if an updated consumer is not checked against the
/// placement of its stream.
#[test]
fn a_consumer_that_is_scaled_while_it_follows_its_stream_ends_where_that_is() {
    for (before, after) in [(1, 3), (3, 1), (1, 2)] {
        let mut servers = on_low_servers(6, 0);
        servers.scale_consumer("S", before);
        let members = |servers: &Servers| servers.members_of_consumer("S", "d");
        servers.wait_for("the consumer", |servers| members(servers) == Some(before));
        ok(place(&mut servers, 3, "high"));
        let leader = servers.meta_leader();
        let there = servers.assigned_consumer(leader, "S", "d").expect("it is assigned").group;
        assert_eq!(there.peers.len(), 2 * before, "it follows");
        servers.scale_consumer("S", after);
        wait_for_places(&mut servers, 3, 0);
        servers.wait_for("the consumer's place", |servers| {
            let runs = servers.consumer_hosts("S", "d");
            runs.len() == after
                && runs.iter().all(|at| servers.hosts("S").contains(at))
                && members(servers) == Some(after)
        });
    }
}

/// The new meta leader has not had contact with this server yet.
fn change_leader(servers: &mut Servers, unheard: usize) {
    let leads = servers.meta_leader();
    let next = (0..servers.count()).find(|at| ![leads, unheard].contains(at)).expect("a third one");
    servers.delay_meta(unheard);
    servers.transfer_meta(next);
}

/// Fails if a server counts as lost before it had time to answer a new leader, or never does.
#[test]
fn a_server_is_lost_once_it_had_the_time_to_answer_a_new_leader() {
    let mut servers = Servers::led(3);
    let has_it = servers.meta_follower();
    servers.tag(has_it, &["here"]);
    let request = stream(1, r#","placement":{"tags":["here"]}"#);
    servers.create_stream("S", &request);
    servers.fill("S", 1);
    change_leader(&mut servers, has_it);
    assert_eq!(servers.refused("STREAM.UPDATE.S", &request), None);
    let consumer = r#"{"stream_name":"S","config":{"durable_name":"d"}}"#;
    assert_eq!(servers.refused("CONSUMER.CREATE.S.d", consumer), None);
    let again = request.replace("S", "T");
    assert_eq!(servers.refused("STREAM.CREATE.T", &again), None);
    assert_eq!(servers.api("STREAM.INFO.S", "")["state"]["messages"], 1);
    servers.wait(Duration::from_millis(2500));
    assert_eq!(servers.refused("STREAM.UPDATE.S", &request), Some(10118));
    servers.let_meta_arrive();
    assert_eq!(servers.refused("STREAM.UPDATE.S", &request), None);
}

/// Fails if a move is reverted because a target server has not answered yet.
#[test]
fn a_move_goes_on_where_another_server_leads_the_meta_group() {
    let mut servers = on_low_servers(6, 5);
    servers.compact("S");
    servers.loses_catchups = true;
    ok(place(&mut servers, 3, "high"));
    servers.wait(Duration::from_secs(5));
    let goes_to = (3..6).find(|at| Some(*at) != servers.leader()).expect("one of three");
    change_leader(&mut servers, goes_to);
    want(&mut servers, 3);
    servers.let_meta_arrive();
    servers.loses_catchups = false;
    wait_for_places(&mut servers, 3, 5);
    assert_eq!(servers.hosts("S"), [3, 4, 5]);
}
