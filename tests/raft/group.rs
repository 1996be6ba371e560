//! The reports of a plain group: its health and sizes, requests for a snapshot, and the fate of a
//! leader whose disk or machine fails. One real node, whose peers, disk and clock are the test's.

use bytes::Bytes;
use jetwake::command::{CheckpointUpdate, Command, LogChange, Report, Role, SnapshotRefusal};
use jetwake::config::GroupKind;
use jetwake::event::{CheckpointStep, Event, Opened, Request, StateMachineEvent};
use jetwake::ids::{ByteCount, GroupId, Index, PeerId};
use jetwake::internals::stream::sync_subject;
use jetwake::node::Node;
use jetwake::status::Health;
use jetwake::subject::Subject;
use jetwake::time::{Duration, Time};
use jetwake::wire::{EntryKind, PeerState};
use jetwake_sim::internals::lone::{Lone, LoneDisk, config};

use crate::common::{
    MEMBERS, after, commit, configured_with, json, leader, member_with, millis, plain_member,
    seconds, stream,
};

/// A leader whose followers `n2` and `n3` have one record and none.
fn healthy_leader() -> Lone {
    let (mut node, _) = leader();
    node.acknowledge("n3", 0, 0);
    assert_eq!(node.health(), Health::Healthy);
    node
}

/// The follower that a leader asked to lead, by a message to all.
fn heir(node: &mut Lone) -> Option<PeerId> {
    let transfers = node.appends().into_iter().flat_map(|append| {
        let parts = append.entries.iter().filter(|part| part.kind == EntryKind::LeaderTransfer);
        parts.map(|part| part.data).collect::<Vec<_>>()
    });
    let heirs: Vec<_> = transfers.collect();
    assert!(heirs.len() <= 1, "{heirs:?}");
    heirs.first().map(|heir| PeerId::from_wire(heir[..].try_into().unwrap()).unwrap())
}

#[test]
fn a_leader_whose_disk_fails_acknowledges_nothing_and_hands_over_at_once() {
    let mut node = healthy_leader();
    node.sent();
    node.disk.fail_writes = true;
    let asked = node.propose("lost or not");
    assert_eq!(heir(&mut node), Some(PeerId::from_name("n2")), "who has most");
    let handed_over = Report::HandedOver { to: PeerId::from_name("n2") };
    let told = node.reports();
    assert!(told.contains(&handed_over), "{told:?}");
    let json = json(&node, asked).expect("the client is answered");
    assert!(json.contains("\"error\""), "nobody knows whether it is committed: {json}");
    // The record reaches a quorum all the same; that is another leader's to say.
    node.acknowledge("n2", node.status().term.get(), 2);
    node.acknowledge("n3", node.status().term.get(), 2);
    assert_eq!(commit(&node), 1);
    node.wait(seconds(60));
    assert_eq!(node.sent(), [], "it neither leads, votes nor asks for votes");
    assert!(node.health().to_string().contains("the lone disk does not write"));
}

#[test]
fn a_leader_whose_machine_pauses_hands_over_and_does_not_lead_before_it_goes_on() {
    let mut node = healthy_leader();
    node.sent();
    node.machine_says(StateMachineEvent::Paused);
    assert_eq!(heir(&mut node), Some(PeerId::from_name("n2")));
    assert_eq!(node.status().role, Some(Role::Follower));
    node.wait(seconds(60));
    assert_eq!(node.status().role, Some(Role::Follower), "it does not ask for votes");
    let Health::Stuck(why) = node.health() else { panic!("{}", node.health()) };
    assert!(why.starts_with("no leader for 60 s;"), "{why}");
    node.machine_says(StateMachineEvent::Resumed);
    node.elect(&["n3"]);

    let mut alone = plain_member(&["n1"]);
    alone.elect(&[]);
    alone.machine_says(StateMachineEvent::Paused);
    alone.wait(seconds(60));
    assert_eq!(alone.status().role, Some(Role::Follower));
    alone.machine_says(StateMachineEvent::Resumed);
    alone.wait(Duration::ZERO);
    assert_eq!(alone.status().role, Some(Role::Leader), "there is nobody to wait for");
}

/// Fails if a renamed or removed server reports a missing leader.
#[test]
fn a_removed_member_reports_it_when_there_is_no_leader() {
    let names = ["n2", "n3"].map(PeerId::from_name);
    let state = PeerState { cluster_size: 2, peers: names.to_vec(), domain: Default::default() };
    let told = |members: &[&str], observes: bool| {
        let mut node = configured_with(members);
        if observes {
            node.request(Request::Observe { observer: true });
        }
        let others = after(0).part(EntryKind::PeerState, state.to_bytes());
        node.hear(&others);
        node.hear(&after(1).commit(1));
        assert!(!matches!(node.health(), Health::NotAMember), "somebody leads");
        node.wait(seconds(60));
        node.health()
    };
    assert_eq!(told(&MEMBERS, false), Health::NotAMember);
    assert!(matches!(told(&MEMBERS, true), Health::NoLeader { .. }), "it only listens");
    assert_eq!(told(&["n2", "n3"], false), Health::NotAMember, "no leader is adding it");
}

/// Fails if a newly added server reports lost votes.
#[test]
fn a_node_waiting_to_be_added_reports_no_loss() {
    let told = |members: &[&str]| {
        let mut node = configured_with(members);
        node.restart_after(LoneDisk::wipe);
        node.hear(&after(0).entry("a"));
        (node.health(), node.status().found.len())
    };
    let (new, member) = (told(&["n2", "n3"]), told(&MEMBERS));
    assert!(matches!(new, (Health::New(_), 0)), "{new:?}");
    assert!(matches!(member, (Health::Impaired(_), 1)), "{member:?}");
}

/// Fails if it waits for an election timeout although no other leader can exist.
#[test]
fn a_new_group_of_one_member_has_a_leader_at_once() {
    let mut node = plain_member(&["n1"]);
    node.restart_after(LoneDisk::wipe);
    node.wait(Duration::ZERO);
    assert_eq!(node.status().role, Some(Role::Leader));
}

/// Fails if a node starts whose deadlines would never move.
#[test]
fn a_lost_quorum_takes_some_time() {
    let mut config = config(&MEMBERS, GroupKind::Plain);
    config.timers.lost_quorum = Duration::ZERO;
    let error = config.validate().expect_err("it cannot work");
    assert_eq!(error.field, "timers.lost_quorum");
}

#[test]
fn health_names_what_is_wrong() {
    let mut node = healthy_leader();
    node.wait(seconds(3));
    assert!(matches!(node.health(), Health::NoQuorum { silent } if silent >= seconds(2)));
    node.wait(seconds(9));
    assert!(matches!(node.health(), Health::NoLeader { .. }));

    // With a census, the group would be stuck by the end.
    let mut node = crate::common::shared_member(&MEMBERS);
    node.hear(&after(0).commit(1).entry("a"));
    assert_eq!(node.health(), Health::Healthy);
    node.wait(millis(2_500));
    assert_eq!(node.health().to_string(), "no contact with the leader for 2 s");
    node.wait(seconds(20));
    let Health::NoLeader { silent } = node.health() else { panic!("{}", node.health()) };
    assert_eq!(silent, millis(22_500), "since it was last heard");
}

#[test]
fn a_plain_group_describes_itself() {
    let mut node = healthy_leader();
    let asked = node.request(Request::Info);
    let info: serde_json::Value = serde_json::from_str(json(&node, asked).unwrap()).unwrap();
    let text = |path: &str| info.pointer(path).cloned().unwrap_or_default();
    assert_eq!(text("/cluster/leader"), "n1");
    assert_eq!(text("/cluster/replicas/0/name"), "n2");
    assert_eq!(text("/jetwake/role"), "leader");
    assert_eq!(text("/jetwake/health"), "healthy");
    assert_eq!(text("/jetwake/healthy"), true);
    assert_eq!(text("/jetwake/log/records"), 1);
    assert_eq!(text("/jetwake/applied"), 1);
    assert_eq!(text("/jetwake/snapshot"), serde_json::Value::Null);
}

#[test]
fn a_machine_is_asked_for_a_snapshot_once_the_log_has_grown() {
    let one = after(0).commit(1).entry("a").to_bytes().len() as u64;
    let mut node = member_with(|limits| limits.log_before_snapshot = ByteCount::new(3 * one));
    let mut wanted = Vec::new();
    for index in 0..8 {
        let append = after(index).commit(index + 1);
        node.hear(&append.entry("a"));
        wanted.extend(node.news().iter().map(|news| match news {
            CheckpointUpdate::Wanted { frees } => (index + 1, frees.records),
            other => panic!("{other:?}"),
        }));
    }
    assert_eq!(wanted, [(3, 3), (6, 6)], "and again when it has grown by as much");
    // The next is wanted when the log has grown by as much as the last one has.
    let state: &'static str = Box::leak("x".repeat(5 * one as usize).into_boxed_str());
    node.take_snapshot(8, state);
    let mut wanted = Vec::new();
    for index in 8..18 {
        node.hear(&after(index).commit(index + 1).entry("a"));
        wanted.extend(node.news().iter().map(|_| index + 1));
    }
    assert_eq!(wanted, [13, 18]);
}

#[test]
fn a_snapshot_too_large_to_read_is_not_written() {
    let mut node = member_with(|limits| {
        limits.snapshot = ByteCount::new(100);
        limits.snapshot_file = ByteCount::new(100);
    });
    node.hear(&after(0).commit(1).entry("a"));
    let allowed = "0123456789".repeat(10);
    let mut largest = 0;
    for length in 0..=allowed.len() {
        let data = Bytes::from(allowed[..length].to_owned());
        let [CheckpointUpdate::Begun { id, .. }] =
            node.checkpoint(CheckpointStep::Begin { force: false })[..]
        else {
            break;
        };
        let told = node.checkpoint(CheckpointStep::Write { id, part: data });
        if let [CheckpointUpdate::Ended { why: SnapshotRefusal::TooLarge { limit, found }, .. }] =
            told[..]
        {
            assert_eq!((limit, found), (largest, length as u64));
            break;
        }
        largest = length as u64;
        node.checkpoint(CheckpointStep::Abandon(id));
    }
    assert!((1..100).contains(&largest), "{largest}");
    let data = Bytes::from(allowed[..largest as usize].to_owned());
    let told = node.checkpoint(CheckpointStep::Begin { force: false });
    let [CheckpointUpdate::Begun { id, .. }] = told[..] else { panic!("{told:?}") };
    node.checkpoint(CheckpointStep::Write { id, part: data });
    let told = node.checkpoint(CheckpointStep::Finish(id));
    assert!(matches!(told[..], [CheckpointUpdate::Durable { .. }]), "{told:?}");
    let file = node.disk.durable_log().snapshot().expect("it was written").file.len();
    assert_eq!(file, 100, "to the last byte that may be read again");
    node.restart();
    assert_eq!(node.status().snapshot.map(|at| at.index), Some(Index::new(1)));
    assert_eq!(node.status().aside, None);
}

#[test]
fn a_stream_that_others_made_is_asked_for_where_they_say() {
    let sync = Subject::from_static("$JSC.SYNC.abcdefgh");
    let (group, now) = (GroupId(0), Time::ZERO);
    let mut setup = jetwake_sim::internals::lone::shared_setup();
    setup.shared[0].sync = Some(sync.clone());
    let mut node = Node::start(now, config(&MEMBERS, stream()), &setup).expect("it works");
    node.handle(now, Event::Opened { group, disk: Opened::default() });
    let asked: Vec<_> = std::iter::from_fn(|| node.poll()).collect();
    let listens = |to: &Subject| asked.contains(&Command::Subscribe(to.clone()));
    assert!(listens(&sync), "{asked:?}");
    assert!(!listens(&sync_subject(&node.config().groups[0].name)), "{asked:?}");
}

/// Fails if each member goes by its own settings, which are not changed everywhere at once.
#[test]
fn a_stream_of_the_members_own_is_as_its_log_says() {
    for logged in [true, false] {
        let (group, mut now, mut found) = (GroupId(0), Time::ZERO, false);
        let setup = if logged {
            jetwake_sim::internals::lone::setup()
        } else {
            jetwake_sim::internals::lone::shared_setup()
        };
        let mut node = Node::start(now, config(&["n1"], stream()), &setup).expect("it works");
        node.handle(now, Event::Opened { group, disk: Opened::default() });
        while now < Time::ZERO + seconds(20) {
            while let Some(command) = node.poll() {
                if let Command::Write { id, change, .. } = command {
                    let entry = b"\xfd{\"config\":";
                    found |= matches!(change, LogChange::Append { record, .. }
                        if record.windows(entry.len()).any(|part| part == entry));
                    node.handle(now, Event::Written { through: id });
                }
            }
            now = node.deadline().map_or(now, |(at, _)| at).max(now + millis(1));
            node.handle(now, Event::DeadlineReached);
        }
        assert_eq!(found, logged);
    }
}
