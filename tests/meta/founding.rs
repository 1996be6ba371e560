//! The start of assigned groups: a server that knows that a group is new to its disk does not wait
//! for the others.

use jetwake::config::MetaConfig;
use jetwake::event::Request;
use jetwake::ids::{Index, PeerId};
use jetwake::internals::cluster::Meta;
use jetwake::limits::Limits;
use jetwake::time::{Duration, Time};
use jetwake::wire::{
    ConsumerAssignment, MetaSnapshot, MetaStream, RaftGroup, StorageType, StreamAssignment,
};

use crate::group;
use crate::rig::{META, Servers, api, stream_config};

fn create(servers: &mut Servers) {
    servers.create_stream("S", &stream_config("S", 3, ""));
    servers.create_consumer("S", "d", "");
}

/// A server that does not lead the meta group, and the two others.
fn follower(servers: &Servers) -> (usize, [usize; 2]) {
    let one = servers.meta_follower();
    (one, [(one + 1) % 3, (one + 2) % 3])
}

fn wait_for_all(servers: &mut Servers, messages: usize) {
    servers.wait_for("all messages on all servers", |servers| {
        (0..3).all(|at| servers.stored(at, "S") == Some(messages) && servers.healthy(at))
    });
    assert_eq!(servers.complaints, [""; 0]);
}

/// A server that was down at their creation counts as soon as it learns of them: another one
/// crashes then.
///
/// Fails if a new group waits for all of its members.
#[test]
fn two_of_three_begin_and_the_third_counts_when_it_returns() {
    for by_snapshot in [false, true] {
        let mut servers = Servers::led(3);
        let (dead, others) = follower(&servers);
        servers.stop(dead);
        // Until the meta leader misses it, the dead server may be the preferred one.
        servers.wait(Duration::from_secs(11));
        create(&mut servers);
        let asked = servers.now;
        servers.fill("S", 5);
        servers.deliver("S", 1);
        let took = servers.now.since(asked);
        assert!(took < Duration::from_secs(4), "who is preferred did not campaign first: {took:?}");
        if by_snapshot {
            servers.snapshot_meta(others);
            assert!(others.iter().all(|at| servers.has_meta_snapshot(*at)));
        }
        // The one that leads the stream may be the only one that has led it.
        let leader = servers.stream_leader("S").expect("it is led");
        servers.stop(leader);
        servers.start(dead);
        servers.fill("S", 5);
        servers.deliver("S", 2);
        servers.start(leader);
        wait_for_all(&mut servers, 10);
        servers.deliver("S", 3);
    }
}

/// A server that has everything cannot read it. Another lost its disk, and the third never had anything.
///
/// Fails if the disk that was lost is taken for one on which nothing ever was.
#[test]
fn a_lost_disk_is_no_new_one_for_a_group_that_had_begun() {
    let mut servers = Servers::led(3);
    let (late, [has_all, lost]) = follower(&servers);
    servers.stop(late);
    create(&mut servers);
    servers.fill("S", 5);
    servers.stop(lost);
    servers.stop(has_all);
    servers.lose_disk(lost);
    servers.unreadable = Some(has_all);
    servers.start_each(0..3);
    servers.wait(Duration::from_secs(60));
    assert!(servers.leader().is_some(), "all have the meta group");
    assert_eq!((servers.stream_leader("S"), servers.stored(has_all, "S")), (None, Some(5)));
    servers.unreadable = None;
    servers.stop(has_all);
    servers.complaints.clear();
    servers.start(has_all);
    wait_for_all(&mut servers, 5);
}

/// The meta log on disk then names the stream, so the server may have had data of it.
///
/// Fails if a server that wrote nothing for a group bootstraps it after a restart, or if one that
/// wrote does not.
#[test]
fn a_restarted_member_waits_for_all_unless_its_disk_marks_the_group_as_new() {
    for written in [false, true] {
        let mut servers = Servers::led(3);
        let (dead, others) = follower(&servers);
        servers.stop(dead);
        create(&mut servers);
        servers.stop_each(others);
        if !written {
            others.iter().for_each(|at| servers.keep_meta_alone(*at));
        }
        servers.start_each(others);
        servers.wait(Duration::from_secs(60));
        assert!(servers.leader().is_some());
        assert_eq!(servers.stream_leader("S").is_some(), written);
        servers.start(dead);
        servers.fill("S", 5);
        wait_for_all(&mut servers, 5);
    }
}

fn stream(name: &str, group: RaftGroup) -> StreamAssignment {
    StreamAssignment { group, ..crate::stream(name, StorageType::File) }
}

/// The meta group's member on the first server, which applied this before it lost anything.
fn meta(entries: &[StreamAssignment]) -> Meta {
    let mut meta = Meta::new(PeerId::from_name("n1"), MetaConfig::default());
    apply(&mut meta, 1, entries);
    meta
}

fn apply(meta: &mut Meta, index: u64, entries: &[StreamAssignment]) {
    let entries = entries.iter().map(StreamAssignment::encode_assign);
    meta.apply(Index::new(index), entries, false, &Limits::default()).expect("it can be applied");
}

fn founders(meta: &Meta, group: &str) -> Option<usize> {
    meta.founders(group).map(<[PeerId]>::len)
}

#[test]
fn a_group_is_new_where_the_disk_forgot_nothing_since_before_it_was_made() {
    let mut meta = meta(&[stream("A", group("a", &["n1", "n2"]))]);
    assert_eq!(founders(&meta, "a"), None, "nothing is known of the disk");
    meta.may_have_forgotten(Some(Index::new(2)));
    apply(&mut meta, 2, &[stream("B", group("b", &["n1", "n2"]))]);
    assert_eq!(founders(&meta, "b"), None, "the disk may have had it before");
    let made = [stream("C", group("c", &["n1", "n2"])), stream("D", group("d", &["n2", "n3"]))];
    apply(&mut meta, 3, &made);
    let of_consumer =
        ConsumerAssignment { group: group("e", &["n1"]), ..crate::consumer("C", "E") };
    let entry = [of_consumer.encode_assign()].into_iter();
    meta.apply(Index::new(4), entry, false, &Limits::default()).expect("it can be applied");
    assert_eq!(["c", "d", "e"].map(|group| founders(&meta, group)), [Some(2), None, Some(1)]);
    // Another request for the same group follows: it may have been here, and moved away.
    assert!(meta.take_changes().is_some());
    assert_eq!(meta.take_changes(), None);
    apply(&mut meta, 5, &[stream("C", group("c", &["n1", "n3"]))]);
    apply(&mut meta, 6, &[stream("D", group("d", &["n1", "n2"]))]);
    assert_eq!(["c", "d", "e"].map(|group| founders(&meta, group)), [None; 3]);
}

/// Fails if a group is taken to begin with those that were wanted later: they would be a majority without the one
/// that has everything.
#[test]
fn a_group_begins_with_those_that_it_was_made_with() {
    let mut meta = meta(&[]);
    meta.open(Time::ZERO);
    meta.may_have_forgotten(Some(Index::new(1)));
    apply(&mut meta, 2, &[stream("A", group("a", &["n1"])), stream("B", group("b", &["n2"]))]);
    let wanted = |name| RaftGroup { resizes: 1, ..group(name, &["n1", "n2", "n3"]) };
    apply(&mut meta, 3, &[stream("A", wanted("a")), stream("B", wanted("b"))]);
    assert_eq!(["a", "b"].map(|group| founders(&meta, group)), [Some(1), None]);
}

/// Fails if a snapshot makes a group new that a record of the disk names, or that was made without this server.
#[test]
fn groups_in_a_snapshot_count_as_new_unless_the_disk_names_them() {
    let mut meta = meta(&[]);
    meta.open(Time::ZERO);
    let known = stream("A", group("a", &["n1", "n2"]));
    meta.found(Index::new(2), &known.encode_assign(), &Limits::default());
    meta.may_have_forgotten(Some(Index::new(2)));
    let resized = |name, founders: &[&str]| {
        let founders = group(name, founders).peers;
        stream(name, RaftGroup { resizes: 1, founders, ..group(name, &["n1", "n2"]) })
    };
    let new = stream("C", group("c", &["n1", "n2"]));
    let streams = [known, resized("b", &[]), new, resized("d", &["n1"]), resized("e", &["n2"])];
    let streams = streams.map(|stream| MetaStream { stream, consumers: Vec::new() }).to_vec();
    let snapshot = MetaSnapshot { streams }.encode().expect("it can be written");
    meta.replace(Index::new(9), &snapshot, &Limits::default()).expect("it can be read");
    let found = ["a", "b", "c", "d", "e"].map(|group| founders(&meta, group));
    assert_eq!(found, [None, None, Some(2), Some(1), None]);
}

/// A client waits for the first election, so no timer may delay it, in whichever order the servers
/// learn of the stream.
#[test]
fn a_new_group_has_a_leader_once_a_majority_has_opened_it() {
    let mut servers = Servers::serving(3);
    for number in 0..12 {
        let name = format!("S{number}");
        let (late, _) = follower(&servers);
        let down = (0..3).find(|at| *at != late && Some(*at) != servers.leader()).expect("a third");
        // The late server receives the assignment, but learns only later that it is committed.
        servers.cut_off(down, true);
        servers.delay_meta(late);
        let config = format!(r#"{{"name":"{name}","num_replicas":3}}"#);
        let leader = servers.meta_leader();
        servers.ask(leader, META, api(&format!("STREAM.CREATE.{name}"), &config));
        servers.let_one_of_meta_arrive();
        servers.wait(Duration::ZERO);
        assert!(servers.group(leader, &name).is_some() && servers.group(late, &name).is_none());
        servers.let_meta_arrive();
        servers.wait(Duration::ZERO);
        let preferred = servers.assigned(leader, &name).expect("it is assigned").group.preferred;
        let preferred = preferred.and_then(|peer| servers.index_of(peer));
        assert_eq!(servers.stream_leader(&name), preferred.filter(|at| *at != down), "{name}");
        servers.cut_off(down, false);
        servers.wait(Duration::from_secs(2));
    }
}

/// nats-server counts a new member as soon as it has the log.
#[test]
fn a_growing_stream_admits_no_member_with_missing_messages() {
    let mut servers = Servers::serving(5);
    create(&mut servers);
    servers.fill("S", 5);
    servers.ask_stream("S", Request::Snapshot);
    servers.loses_catchups = true;
    servers.ask(servers.meta_leader(), META, api("STREAM.UPDATE.S", &stream_config("S", 5, "")));
    servers.wait(Duration::from_secs(90));
    assert_eq!(servers.members_of_stream("S"), Some(3));
    servers.loses_catchups = false;
    servers.wait_for("five members", |servers| servers.members_of_stream("S") == Some(5));
    assert!((0..5).all(|at| servers.stored(at, "S") == Some(5)));
}
