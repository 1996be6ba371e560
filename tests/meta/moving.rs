//! The replicas of a stream that runs: more of them, fewer, and on other servers, while its messages change
//! and servers stop.

use jetwake::event::{ConsumerAction, Request};
use jetwake::ids::Sequence;
use jetwake::time::Duration;
use serde_json::Value;

use crate::rig::{Servers, ok, stream_config};

/// Servers, each with its number as a tag, and a stream with so many replicas.
pub(super) fn started(servers: usize, replicas: usize) -> Servers {
    let mut servers = Servers::led(servers);
    tag(&mut servers);
    servers.create_stream("S", &stream(replicas, ""));
    servers
}

/// Servers with a stream of five messages on all of them.
fn filled(count: usize) -> Servers {
    let mut servers = started(count, count);
    servers.fill("S", 5);
    wait_for_places(&mut servers, count, 5);
    servers
}

/// Servers with a stream of so many messages on three of those that have the tag `low`.
pub(super) fn on_low_servers(count: usize, messages: usize) -> Servers {
    let mut servers = started(count, 3);
    ok(place(&mut servers, 3, "low"));
    servers.fill("S", messages);
    wait_for_places(&mut servers, 3, messages);
    servers
}

fn tag(servers: &mut Servers) {
    for at in 0..servers.count() {
        let half = if at < servers.count() / 2 { "low" } else { "high" };
        servers.tag(at, &[&format!("n{at}"), half]);
    }
}

pub(super) fn stream(replicas: usize, more: &str) -> String {
    stream_config("S", replicas, more)
}

/// Wants so many replicas.
pub(super) fn want(servers: &mut Servers, replicas: usize) {
    let response = servers.api("STREAM.UPDATE.S", &stream(replicas, ""));
    assert_eq!(response["config"]["num_replicas"], replicas, "{response}");
}

/// Wants the replicas on servers with this tag.
pub(super) fn place(servers: &mut Servers, replicas: usize, tag: &str) -> Value {
    let placement = format!(r#","placement":{{"tags":["{tag}"]}}"#);
    servers.api("STREAM.UPDATE.S", &stream(replicas, &placement))
}

/// Waits until the stream is on so many servers and nowhere else, each with all messages.
pub(super) fn wait_for_places(servers: &mut Servers, count: usize, messages: usize) {
    servers.wait_for("the stream's places", |servers| {
        servers.is_replicated("S", count, messages) && servers.copies("S-") == servers.hosts("S")
    });
    servers.common_state("S", Duration::from_secs(3));
    assert!(servers.all_healthy());
    assert_eq!(servers.complaints, [""; 0]);
}

/// Fails if no member is added or removed, or if the meta group is not notified.
#[test]
fn a_stream_gets_more_replicas_and_fewer_and_keeps_every_message() {
    for shorten in [false, true] {
        let mut servers = started(5, 1);
        let mut messages = 0;
        for replicas in [3, 5, 3, 1, 5, 1] {
            servers.fill("S", 10);
            messages += 10;
            if shorten {
                servers.compact("S");
            }
            want(&mut servers, replicas);
            servers.fill("S", 5);
            messages += 5;
            wait_for_places(&mut servers, replicas, messages);
        }
        servers.restart();
        wait_for_places(&mut servers, 1, messages);
    }
}

/// Fails if the remaining replicas need only the log (nats-server's defect 43).
#[test]
fn no_replica_is_removed_before_the_remaining_ones_have_the_messages() {
    // No member is admitted without the messages.
    move_without_catchups(Servers::led, 3);
}

/// Moves streams while catchups are lost. One with three replicas has `admitted` members meanwhile.
pub(super) fn move_without_catchups(start: fn(usize) -> Servers, admitted: usize) {
    for replicas in [1, 3] {
        let mut servers = start(6);
        tag(&mut servers);
        servers.create_stream("S", &stream(replicas, ""));
        ok(place(&mut servers, replicas, "low"));
        servers.fill("S", 20);
        wait_for_places(&mut servers, replicas, 20);
        let before = servers.hosts("S");
        assert!(before.iter().all(|at| *at < 3), "{before:?}");
        servers.compact("S");
        servers.loses_catchups = true;
        ok(place(&mut servers, replicas, "high"));
        servers.wait(Duration::from_secs(60));
        servers.fill("S", 1);
        let now = servers.hosts("S");
        assert!(before.iter().all(|at| now.contains(at)), "{before:?} {now:?}");
        assert!(before.iter().all(|at| servers.stored(*at, "S") == Some(21)), "{now:?}");
        // Nor when those that have them start again meanwhile.
        servers.restart_each(before.clone());
        servers.wait(Duration::from_secs(60));
        assert!(
            before.iter().all(|at| servers.copies("S-").contains(at)),
            "{:?}",
            servers.copies("S-")
        );
        // Nor when one of them is away for longer.
        for at in &before {
            servers.stop(*at);
            servers.wait(Duration::from_secs(15));
            servers.start(*at);
            servers.wait(Duration::from_secs(15));
        }
        let members = if replicas == 1 { 1 } else { admitted };
        servers.wait_for("the members", |servers| servers.members_of_stream("S") == Some(members));
        servers.loses_catchups = false;
        wait_for_places(&mut servers, replicas, 21);
        assert!(servers.hosts("S").iter().all(|at| *at >= 3), "{:?}", servers.hosts("S"));
        assert_eq!(servers.publish("S", "S.a", "x")["seq"], 22);
    }
}

/// Before a new member counts, it asks all others what it may have promised.
#[test]
fn a_permanently_lost_server_does_not_block_its_replacement() {
    let mut servers = on_low_servers(6, 5);
    servers.compact("S");
    servers.stop(servers.follower("S"));
    servers.wait(Duration::from_secs(12));
    ok(place(&mut servers, 3, "high"));
    let members = |servers: &mut Servers| {
        let info = servers.stream_info(servers.stream_leader("S").expect("a leader"), "S");
        info["jetwake"]["members"].as_array().expect("the members").clone()
    };
    let before = members(&mut servers);
    // The leader removes the dead member without first waiting for the addition to time out.
    servers.wait(Duration::from_secs(8));
    let after = members(&mut servers);
    assert!(before.iter().any(|member| !after.contains(member)), "{before:?}, {after:?}");
    servers.wait_for("the stream's new places", |servers| {
        servers.members_of_stream("S") == Some(3)
            && servers.stream_leader("S").is_some_and(|at| at >= 3)
            && (3..6).all(|at| servers.stored(at, "S") == Some(5))
    });
    servers.fill("S", 1);
}

/// The change does not wait for it.
#[test]
fn a_silent_server_stays_while_those_that_are_to_come_say_nothing() {
    let mut servers = on_low_servers(8, 5);
    (5..8).for_each(|at| servers.tag(at, &["gone"]));
    servers.transfer_meta(0);
    servers.stop_each(5..8);
    ok(place(&mut servers, 3, "gone"));
    let leads = servers.stream_leader("S").expect("it is led");
    let late = servers.hosts("S").into_iter().find(|at| *at != leads && *at < 5).expect("another");
    servers.cut_off(late, true);
    servers.wait(Duration::from_secs(40));
    servers.cut_off(late, false);
    servers.wait(Duration::from_secs(10));
    assert_eq!(servers.members_of_stream("S"), Some(3));
}

/// Fails if a meta snapshot, which has only the result of the change, is taken for a foreign
/// change.
#[test]
fn a_replica_removed_while_offline_erases_its_copy() {
    for by_snapshot in [false, true] {
        let mut servers = filled(3);
        let away = servers.follower("S");
        servers.cut_off(away, true);
        servers.wait(Duration::from_secs(12));
        want(&mut servers, 1);
        servers.wait(Duration::from_secs(10));
        assert_eq!(servers.copies("S-").len(), 2, "{:?}", servers.copies("S-"));
        if by_snapshot {
            servers.snapshot_meta(servers.others(away));
        }
        servers.cut_off(away, false);
        wait_for_places(&mut servers, 1, 5);
    }
}

/// Fails if a move that is under way takes another, or if servers are replaced and more are wanted at once.
#[test]
fn a_stream_is_moved_once_at_a_time_and_by_itself() {
    let mut servers = on_low_servers(6, 1);
    servers.compact("S");
    servers.loses_catchups = true;
    assert_eq!(place(&mut servers, 1, "high")["error"]["err_code"], 10123);
    ok(place(&mut servers, 3, "high"));
    let again = place(&mut servers, 3, "low");
    assert_eq!(again["error"]["err_code"], 10124, "{again}");
    assert_eq!(again["error"]["description"], "stream move already in progress: total peers: 6");
    servers.loses_catchups = false;
    wait_for_places(&mut servers, 3, 1);
    assert_eq!(place(&mut servers, 3, "nowhere")["error"]["err_code"], 10005);
}

/// A stream of `low` servers on its way to the `high` ones, of which the last died before it was added.
fn waiting_for_one_that_is_gone() -> Servers {
    let mut servers = started(6, 3);
    for (at, tags) in (0..).zip([["low", ""], ["low", "mixed"], ["low", ""]]) {
        servers.tag(at, &tags);
    }
    for (at, tags) in (3..).zip([["high", "mixed"], ["high", "mixed"], ["high", ""]]) {
        servers.tag(at, &tags);
    }
    place(&mut servers, 3, "low");
    servers.fill("S", 5);
    wait_for_places(&mut servers, 3, 5);
    servers.compact("S");
    servers.stop(5);
    servers.wait(Duration::from_secs(12));
    ok(place(&mut servers, 3, "high"));
    servers.wait_for("the others", |servers| servers.members_of_stream("S") == Some(5));
    servers.wait(Duration::from_secs(60));
    assert_eq!(servers.hosts("S"), [0, 1, 2, 3, 4], "all wait for the last one");
    servers.fill("S", 1);
    servers
}

/// Fails if such a move can neither be taken back nor go elsewhere, also to some of those that it was meant for.
#[test]
fn a_move_to_a_server_that_is_gone_for_good_can_be_changed() {
    for (tag, wanted) in [("low", [0, 1, 2]), ("mixed", [1, 3, 4])] {
        let mut servers = waiting_for_one_that_is_gone();
        ok(place(&mut servers, 3, tag));
        servers.wait_for("the end of the move", |servers| servers.hosts("S") == wanted);
        servers.start(5);
        wait_for_places(&mut servers, 3, 6);
        assert_eq!(servers.hosts("S"), wanted);
    }
}

/// Fails if clearing a placement requires naming another.
#[test]
fn a_move_to_a_server_that_is_gone_for_good_ends_when_any_will_do() {
    let mut servers = waiting_for_one_that_is_gone();
    want(&mut servers, 3);
    servers.wait_for("the end of the move", |servers| servers.hosts("S").len() == 3);
    servers.start(5);
    wait_for_places(&mut servers, 3, 6);
}

/// Fails if a consumer stays where its stream is no more, or forgets what it delivered.
#[test]
fn consumers_follow_their_stream() {
    let mut servers = on_low_servers(6, 0);
    for (name, replicas) in [("all", 0), ("one", 1), ("three", 3)] {
        servers.create_consumer("S", name, &format!(r#","num_replicas":{replicas}"#));
        let response =
            servers.step("S", name, ConsumerAction::Deliver { sequence: Sequence::new(1) });
        assert_eq!(response["stream_seq"], 1, "{response}");
    }
    let wait = |servers: &mut Servers, [all, one, three]: [usize; 3], from: usize| {
        for (name, replicas) in [("all", all), ("one", one), ("three", three)] {
            servers.wait_for(name, |servers| {
                let places = servers.consumer_hosts("S", name);
                places.len() == replicas
                    && places.iter().all(|at| *at >= from && servers.group(*at, "S").is_some())
                    && servers.members_of_consumer("S", name) == Some(replicas)
            });
            let info = servers.consumer_info("S", name);
            assert_eq!(info["delivered"]["stream_seq"], 1, "{info}");
        }
    };
    wait(&mut servers, [3, 1, 3], 0);
    ok(place(&mut servers, 3, "high"));
    wait_for_places(&mut servers, 3, 0);
    wait(&mut servers, [3, 1, 3], 3);
    want(&mut servers, 1);
    wait_for_places(&mut servers, 1, 0);
    wait(&mut servers, [1, 1, 1], 0);
    want(&mut servers, 5);
    wait_for_places(&mut servers, 5, 0);
    wait(&mut servers, [5, 1, 1], 0);
    assert_eq!(servers.complaints, [""; 0]);
}

/// The number distinguishes the completion of a change from that of a later one. The preferred
/// leader of a new group no longer applies after a change.
#[test]
fn each_placement_change_is_numbered_and_has_no_preferred_leader() {
    let mut servers = started(3, 3);
    let request = r#"{"stream_name":"S","config":{"durable_name":"d","num_replicas":3}}"#;
    ok(servers.api("CONSUMER.CREATE.S.d", request));
    let groups = |servers: &Servers| {
        let stream = servers.assigned(0, "S").expect("it is assigned").group;
        let consumer = servers.assigned_consumer(0, "S", "d").expect("it is assigned").group;
        [stream, consumer].map(|group| (group.resizes, group.preferred.is_some()))
    };
    assert_eq!(groups(&servers), [(0, true); 2]);
    want(&mut servers, 1);
    wait_for_places(&mut servers, 1, 0);
    servers.wait_for("the consumer", |servers| servers.members_of_consumer("S", "d") == Some(1));
    assert_eq!(groups(&servers), [(1, false); 2]);
}

/// A request for more replicas overtakes one for fewer, and the other way around.
#[test]
fn a_change_of_mind_in_the_middle_is_followed() {
    let mut servers = started(5, 5);
    servers.fill("S", 10);
    servers.compact("S");
    for replicas in [1, 3, 1, 5, 3, 5, 1] {
        want(&mut servers, replicas);
        servers.wait(Duration::from_millis(300));
        servers.fill("S", 1);
    }
    wait_for_places(&mut servers, 1, 17);
    want(&mut servers, 3);
    servers.wait(Duration::from_millis(100));
    want(&mut servers, 5);
    wait_for_places(&mut servers, 5, 17);
}

/// Fails if what the meta group says of the past erases a copy that counts again.
#[test]
fn a_late_removal_keeps_a_copy_that_is_assigned_again() {
    let mut servers = filled(3);
    // The last server stays, so a follower is one that goes.
    let stays = servers.assigned_servers(0, "S")[2];
    hand_over(&mut servers, stays);
    let late = servers.follower("S");
    servers.behind.insert(late);
    for replicas in [1, 3] {
        want(&mut servers, replicas);
        let members = |servers: &Servers| servers.members_of_stream("S") == Some(replicas);
        servers.wait_for("the members", members);
        servers.wait(Duration::from_secs(2));
    }
    servers.fill("S", 5);
    assert_eq!(servers.stored(late, "S"), Some(10), "it acknowledges what it is sent");
    servers.behind.clear();
    wait_for_places(&mut servers, 3, 10);
    assert_eq!(servers.erased(late), 0);
}

/// The group counts on what such a server has as soon as it adds it. Of two members both are needed to elect
/// one, so that a group whose other member comes back empty would have no leader any more.
///
/// Fails if what the meta group says of the past erases a copy on which a leader counts.
#[test]
fn a_joining_replica_keeps_its_copy_when_an_old_removal_arrives() {
    let mut servers = Servers::led(4);
    tag(&mut servers);
    let low = r#","placement":{"tags":["low"]}"#;
    servers.create_stream("S", &stream(2, low));
    servers.fill("S", 5);
    wait_for_places(&mut servers, 2, 5);
    servers.transfer_meta(2);
    let [late, stays] = servers.assigned_servers(2, "S")[..] else { panic!("it has two replicas") };
    hand_over(&mut servers, stays);
    servers.delay_meta(late);
    ok(place(&mut servers, 1, "low"));
    servers.wait_for("the end", |servers| servers.assigned_servers(2, "S") == [stays]);
    servers.loses_additions = true;
    ok(place(&mut servers, 2, "low"));
    servers.wait_for("a change of members", |servers| servers.members_of_stream("S").is_none());
    servers.let_meta_arrive();
    servers.stop(stays);
    servers.loses_additions = false;
    servers.start(stays);
    wait_for_places(&mut servers, 2, 5);
    assert_eq!(servers.erased(late), 0);
}

/// A server that starts without a meta leader continues with its state on disk, and replays earlier
/// entries.
///
/// Fails if it acts on them again.
#[test]
fn a_restart_does_not_repeat_an_earlier_removal() {
    let mut servers = filled(3);
    servers.snapshot_meta(0..3);
    want(&mut servers, 1);
    wait_for_places(&mut servers, 1, 5);
    want(&mut servers, 3);
    wait_for_places(&mut servers, 3, 5);
    let went = |at: &usize| servers.erased(*at) == 1 && servers.leader() != Some(*at);
    let late = (0..3).find(went).expect("two were let go");
    servers.stop(late);
    servers.behind.insert(late);
    servers.start(late);
    servers.wait(Duration::from_secs(20));
    servers.fill("S", 5);
    assert_eq!(servers.stored(late, "S"), Some(10), "it runs");
    servers.behind.clear();
    wait_for_places(&mut servers, 3, 10);
    assert_eq!(servers.erased(late), 1);
}

/// Its meta state dates from when it was removed. It has since been added again, and cannot read
/// how far its copy goes.
///
/// Fails if a copy is erased whose log was not read.
#[test]
fn an_unreadable_copy_is_not_erased() {
    let mut servers = started(3, 3);
    want(&mut servers, 1);
    wait_for_places(&mut servers, 1, 0);
    servers.snapshot_meta(0..3);
    want(&mut servers, 3);
    wait_for_places(&mut servers, 3, 0);
    servers.fill("S", 5);
    let went = |at: &usize| servers.erased(*at) == 1 && servers.leader() != Some(*at);
    let late = (0..3).find(went).expect("two were let go");
    servers.stop(late);
    servers.behind.insert(late);
    servers.unreadable = Some(late);
    servers.start(late);
    servers.wait(Duration::from_secs(20));
    assert!(servers.complaints.iter().any(|what| what.contains("StoodAside")));
    assert_eq!(servers.erased(late), 1);
    servers.stop(late);
    (servers.unreadable, servers.complaints) = (None, Vec::new());
    servers.behind.clear();
    servers.start(late);
    wait_for_places(&mut servers, 3, 5);
}

/// A leader that missed the removal of a member adds it again.
///
/// Fails if that member's copy is erased, or stays forever.
#[test]
fn a_member_added_back_by_mistake_counts_until_it_is_removed_again() {
    for misses_it in [false, true] {
        let mut servers = filled(5);
        let meta = servers.meta_leader();
        let order = servers.assigned_servers(meta, "S");
        let other = |at: &usize| *at != meta;
        let goes = order[..2].iter().copied().find(other).expect("one of two");
        let leads = order[2..].iter().copied().find(other).expect("one of three");
        let informed = order[2..].iter().copied().find(|at| *at != leads).expect("one of two");
        hand_over(&mut servers, informed);
        servers.behind.extend([goes, leads]);
        want(&mut servers, 3);
        servers.wait_for("three members", |servers| servers.members_of_stream("S") == Some(3));
        servers.wait(Duration::from_secs(5));
        hand_over(&mut servers, leads);
        // It tries to add the removed members, and one of them is online.
        servers.wait_for("four members", |servers| servers.members_of_stream("S") == Some(4));
        servers.fill("S", 5);
        servers.behind.remove(&goes);
        servers.wait(Duration::from_secs(5));
        assert_eq!((servers.erased(goes), servers.stored(goes, "S")), (0, Some(10)));
        if misses_it {
            servers.cut_off(goes, true);
        }
        servers.behind.clear();
        servers.wait(Duration::from_secs(30));
        servers.cut_off(goes, false);
        wait_for_places(&mut servers, 3, 10);
        assert_eq!(servers.erased(goes), 1);
    }
}

/// Lets a server lead the stream.
fn hand_over(servers: &mut Servers, to: usize) {
    for _ in 0..10 {
        let leads = servers.stream_leader("S").expect("it is led");
        if leads == to {
            return;
        }
        let group = servers.group(leads, "S").expect("it leads it");
        servers.ask(leads, group, Request::StepDown { to: Some(servers.peer(to)) });
        servers.wait(Duration::from_secs(10));
    }
    panic!("{to} does not lead");
}

/// A server's meta state may be stale until it reaches a meta leader.
///
/// Fails if a removed stream comes back empty.
#[test]
fn a_removed_stream_does_not_restart_without_a_meta_leader() {
    let mut servers = started(3, 1);
    let [has_it] = servers.hosts("S")[..] else { panic!("it has one replica") };
    servers.snapshot_meta([has_it]);
    assert_eq!(servers.api("STREAM.DELETE.S", "")["success"], true);
    servers.wait(Duration::from_secs(2));
    servers.stop(has_it);
    servers.behind.insert(has_it);
    servers.start(has_it);
    servers.wait(Duration::from_secs(30));
    assert_eq!((servers.hosts("S"), servers.stream_leader("S")), (vec![has_it], None));
    servers.behind.clear();
    servers.wait_for("the end of it", |servers| servers.copies("S-").is_empty());
}

/// Found by seed 4648 with three machines: the sole member of a group was removed and is being
/// added again. It stopped before the last meta records were on its disk, restarted with the first
/// assignment, and led an empty group of its own.
#[test]
fn a_former_sole_member_does_not_recreate_the_group() {
    let mut servers = started(4, 1);
    ok(place(&mut servers, 1, "n2"));
    servers.fill("S", 10);
    wait_for_places(&mut servers, 1, 10);
    let alone = servers.disk(2).clone();
    servers.tag(3, &["new"]);
    ok(place(&mut servers, 1, "new"));
    wait_for_places(&mut servers, 1, 10);
    assert_eq!(servers.hosts("S"), [3]);
    servers.loses_additions = true;
    servers.tag(2, &["new"]);
    ok(place(&mut servers, 2, "new"));
    servers.stop(2);
    servers.restore_meta(2, alone);
    // It sees no meta leader for so long that it starts from its disk.
    servers.behind.insert(2);
    servers.start(2);
    servers.wait(Duration::from_secs(20));
    servers.behind.clear();
    servers.wait(Duration::from_secs(60));
    assert_eq!(servers.stream_leader("S"), Some(3));
    servers.loses_additions = false;
    wait_for_places(&mut servers, 2, 10);
}

#[test]
fn a_client_evacuates_a_stream_from_its_only_server() {
    let mut servers = Servers::serving(2);
    servers.js("STREAM.CREATE.S", r#"{"name":"S"}"#);
    servers.js_publish("S", "one");
    let from = servers.stream_leader("S").expect("a leader");
    let mut evacuate = |peer: usize| {
        servers.js("STREAM.PEER.EVACUATE.S", &format!(r#"{{"peer":"n{}"}}"#, peer + 1))
    };
    assert_eq!(evacuate(1 - from)["error"]["err_code"], 10040);
    let kind = "io.nats.jetstream.api.v1.stream_evacuate_peer_response";
    assert_eq!(evacuate(from), serde_json::json!({"type": kind, "success": true}));
    servers.wait_for("the move", |servers| servers.stream_leader("S") == Some(1 - from));
    assert_eq!(servers.js_publish("S", "two")["seq"], 2);
}
