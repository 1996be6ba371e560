//! The replicas of a consumer that runs: more of them, fewer, and servers that stop meanwhile.

use jetwake::event::Request;
use jetwake::time::Duration;

use crate::rig::{META, Servers, stream_config};

/// Servers with a stream on all of them, and its consumer on so many.
fn started(servers: usize, replicas: usize) -> Servers {
    let mut servers = Servers::led(servers);
    servers.create_stream("S", &stream_config("S", servers.count(), ""));
    servers.await_stream_leader("S");
    servers.scale_consumer("S", replicas);
    servers
}

/// Delivers the next message, which must be this one.
fn deliver(servers: &mut Servers, sequence: u64) {
    assert_eq!(servers.deliver("S", sequence)["consumer_seq"], sequence);
}

/// The servers on which the consumer runs.
fn places(servers: &Servers) -> Vec<usize> {
    servers.consumer_hosts("S", "d")
}

/// The last server in the consumer's assignment, which stays when there are fewer replicas.
fn last_assigned(servers: &Servers) -> usize {
    let assignment =
        servers.assigned_consumer(servers.meta_leader(), "S", "d").expect("a consumer");
    assignment.group.peers.last().and_then(|peer| servers.index_of(*peer)).expect("a server")
}

fn wait_for_places(servers: &mut Servers, count: usize) {
    servers.wait_for("the consumer's places", |servers| {
        let places = places(servers);
        places.len() == count
            && servers.copies("C-") == places
            && servers.members_of_consumer("S", "d").is_some_and(|members| members == count)
    });
}

/// Another server than this leads the meta group.
fn let_another_lead(servers: &mut Servers, but: usize) {
    if servers.leader() == Some(but) {
        servers.ask(but, META, Request::StepDown { to: None });
        servers.wait_for("another leader", |servers| servers.leader().is_some_and(|at| at != but));
    }
}

#[test]
fn a_leader_reports_a_removal_that_it_commits_alone() {
    let mut servers = started(2, 2);
    wait_for_places(&mut servers, 2);
    servers.reported_members.clear();
    servers.scale_consumer("S", 1);
    wait_for_places(&mut servers, 1);
    assert_eq!(servers.reported_members.get(&places(&servers)[0]), Some(&1));
}

/// Fails if no member is added or removed, or if the meta group is not notified.
#[test]
fn a_consumer_gets_more_replicas_and_fewer_and_knows_what_it_delivered() {
    let mut servers = started(5, 1);
    deliver(&mut servers, 1);
    let mut sequence = 1;
    for replicas in [3, 5, 3, 1, 5, 1] {
        servers.scale_consumer("S", replicas);
        wait_for_places(&mut servers, replicas);
        sequence += 1;
        deliver(&mut servers, sequence);
        servers.wait(Duration::from_secs(2));
        assert!(servers.all_healthy(), "{replicas}");
        servers.restart();
        wait_for_places(&mut servers, replicas);
        sequence += 1;
        deliver(&mut servers, sequence);
    }
    let info = servers.consumer_info("S", "d");
    assert_eq!(info["delivered"]["consumer_seq"], sequence, "{info}");
    assert_eq!(servers.complaints, [""; 0]);
}

/// The remaining replica misses messages: the others keep them until it has them, even across
/// restarts. It is chosen by a server without a replica, which gets no response from the leader.
///
/// Fails if the assignment drops the leaving members at once.
#[test]
fn nobody_goes_before_those_that_stay_have_everything() {
    let mut servers = started(4, 3);
    wait_for_places(&mut servers, 3);
    deliver(&mut servers, 1);
    let stays = last_assigned(&servers);
    let others: Vec<_> = places(&servers).into_iter().filter(|at| *at != stays).collect();
    let chooses = (0..4).find(|at| !places(&servers).contains(at)).expect("one of four");
    servers.transfer_meta(chooses);
    let (leader, group) = servers.await_consumer_leader("S", "d");
    if leader != stays {
        servers.ask(leader, group, Request::StepDown { to: Some(servers.peer(stays)) });
    }
    // The meta leader decides before it misses the server.
    servers.cut_off(stays, true);
    servers.scale_consumer("S", 1);
    servers.wait(Duration::from_secs(20));
    deliver(&mut servers, 2);
    servers.restart_each(others.clone());
    servers.wait(Duration::from_secs(20));
    assert!(
        others.iter().all(|at| servers.copies("C-").contains(at)),
        "{:?}",
        servers.copies("C-")
    );
    deliver(&mut servers, 3);
    servers.cut_off(stays, false);
    wait_for_places(&mut servers, 1);
    assert_eq!(places(&servers), [stays]);
    deliver(&mut servers, 4);
    assert_eq!(servers.complaints, [""; 0]);
}

/// Fails if a server that is new to a group counts as a member of it before it is one.
#[test]
fn servers_that_come_decide_nothing_without_the_one_that_has_the_state() {
    let mut servers = started(3, 1);
    wait_for_places(&mut servers, 1);
    deliver(&mut servers, 1);
    let has = places(&servers)[0];
    let_another_lead(&mut servers, has);
    servers.stop(has);
    servers.wait(Duration::from_secs(1));
    servers.scale_consumer("S", 3);
    servers.wait(Duration::from_secs(30));
    assert_eq!(servers.consumer_leader("S", "d"), None, "two that know nothing lead nothing");
    // Nor do they when they are started again, as if they had always been there.
    servers.restart_each(servers.others(has));
    servers.await_leader();
    servers.wait(Duration::from_secs(30));
    assert_eq!(servers.consumer_leader("S", "d"), None);
    servers.start(has);
    wait_for_places(&mut servers, 3);
    deliver(&mut servers, 2);
    servers.wait(Duration::from_secs(5));
    assert!(servers.all_healthy());
}

/// Fails if the first server that does not answer is tried again and again.
#[test]
fn an_unresponsive_server_does_not_block_other_additions() {
    let mut servers = started(5, 1);
    // In which order they are added is drawn each time.
    for _ in 0..4 {
        wait_for_places(&mut servers, 1);
        deliver(&mut servers, 1);
        let has = places(&servers)[0];
        let leader = servers.meta_leader();
        let away: Vec<_> = (0..5).filter(|at| ![has, leader].contains(at)).take(2).collect();
        servers.stop_each(away.clone());
        servers.scale_consumer("S", 5);
        let three = |servers: &Servers| servers.members_of_consumer("S", "d") >= Some(3);
        servers.wait_for("three members", three);
        deliver(&mut servers, 2);
        servers.start_each(away);
        wait_for_places(&mut servers, 5);
        deliver(&mut servers, 3);
        assert_eq!(servers.api("CONSUMER.DELETE.S.d", "")["success"], true);
        servers.wait(Duration::from_secs(2));
        servers.scale_consumer("S", 1);
    }
}

/// Fails if an online member is removed first: the rest would be no quorum.
#[test]
fn an_offline_member_is_removed_first() {
    for down in 0..2 {
        let mut servers = started(3, 3);
        wait_for_places(&mut servers, 3);
        deliver(&mut servers, 1);
        let stays = last_assigned(&servers);
        let others = servers.others(stays);
        let_another_lead(&mut servers, others[down]);
        servers.stop(others[down]);
        servers.wait(Duration::from_secs(5));
        servers.scale_consumer("S", 1);
        let alone = |servers: &Servers| servers.members_of_consumer("S", "d") == Some(1);
        servers.wait_for("one member", alone);
        assert_eq!(places(&servers).len(), 1);
        deliver(&mut servers, 2);
        servers.start(others[down]);
        wait_for_places(&mut servers, 1);
        deliver(&mut servers, 3);
    }
}

/// A request for more replicas overtakes one for fewer, and the other way around.
#[test]
fn a_change_of_mind_in_the_middle_is_followed() {
    let mut servers = started(5, 5);
    wait_for_places(&mut servers, 5);
    deliver(&mut servers, 1);
    for (sequence, replicas) in (2..).zip([1, 3, 1, 5, 3, 5, 1]) {
        servers.scale_consumer("S", replicas);
        servers.wait(Duration::from_millis(300));
        deliver(&mut servers, sequence);
    }
    wait_for_places(&mut servers, 1);
    servers.scale_consumer("S", 3);
    servers.wait(Duration::from_millis(100));
    servers.scale_consumer("S", 5);
    wait_for_places(&mut servers, 5);
    deliver(&mut servers, 9);
    assert_eq!(servers.complaints, [""; 0]);
}

/// Another leader would have to be elected.
///
/// Fails if the meta leader does not ask its own replica of the consumer for the leader.
#[test]
fn the_leader_stays_when_scaling_down() {
    let mut servers = started(3, 3);
    for leads in [0, 1, 2] {
        wait_for_places(&mut servers, 3);
        let (now, group) = servers.await_consumer_leader("S", "d");
        if now != leads {
            servers.ask(now, group, Request::StepDown { to: Some(servers.peer(leads)) });
        }
        servers.wait(Duration::from_secs(5));
        assert_eq!(servers.consumer_leader("S", "d"), Some(leads));
        servers.scale_consumer("S", 1);
        wait_for_places(&mut servers, 1);
        assert_eq!(places(&servers), [leads]);
        servers.scale_consumer("S", 3);
    }
}
