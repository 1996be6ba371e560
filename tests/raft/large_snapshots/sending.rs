//! A leader's large snapshot for its followers: `n1` leads, the others are played.

use bytes::Bytes;
use jetwake::command::{CheckpointUpdate, SnapshotRefusal};
use jetwake::event::CheckpointStep;
use jetwake::ids::{ByteCount, PeerId, Term};
use jetwake::subject::Subject;
use jetwake::wire::{AppendResponse, SnapshotId, SnapshotTransfer, TransferMessage};
use jetwake_sim::internals::lone::{Lone, LoneDisk, Message, Sent};

use crate::common::{refusals, release_loads, reported, seconds, start_member, term};
use crate::large_snapshots::{PART, checkpoint, hear_records, member, state, with_snapshot};

/// The inboxes of a follower that supports parts, and of one that does not.
const IN_PARTS: Subject = Subject::from_static("$NRG.CR.abcdefgh.P");
const WHOLE: Subject = Subject::from_static("$NRG.CR.abcdefgh");

/// A leader with a snapshot of record 3 and two records behind it, one of them its own.
fn leader() -> Lone {
    let mut node = with_snapshot(3, 1);
    node.elect(&["n2"]);
    node.sent();
    node.reports();
    node
}

fn file(node: &Lone) -> Bytes {
    node.disk.durable_log().snapshot().expect("it was written").file.clone()
}

/// The transfer messages sent since the last call.
fn transfers(node: &mut Lone) -> Vec<(SnapshotId, TransferMessage)> {
    let said = |sent: Sent| match sent.message {
        Message::Transfer(transfer) => Some((transfer.snapshot, transfer.body)),
        Message::Append(append) => panic!("{append:?} overtakes the snapshot"),
        _ => None,
    };
    node.sent().into_iter().filter_map(said).collect()
}

/// A follower asks for bytes of a snapshot.
fn ask(node: &mut Lone, peer: &str, term: u64, snapshot: SnapshotId, (offset, bytes): (u64, u64)) {
    let sender = PeerId::from_name(peer);
    let body = TransferMessage::Request { offset, bytes };
    let message = SnapshotTransfer { sender, term: Term::new(term), snapshot, body };
    let progress = node.catchup_progress().expect("it has said where it listens");
    node.receive(Some(sender), progress, None, message.to_bytes());
}

/// Offers a snapshot to `n3`; which.
fn offer(node: &mut Lone) -> SnapshotId {
    node.ask_catchup("n3", (0, 0), &IN_PARTS);
    let sent = node.sent();
    let [Sent { subject, message: Message::Transfer(transfer), .. }] = &sent[..] else {
        panic!("no offer: {sent:?}")
    };
    assert_eq!(*subject, IN_PARTS);
    assert_eq!(transfer.body, TransferMessage::Offer { part: PART as u64 });
    transfer.snapshot
}

/// A leader that has offered its snapshot to `n3`, that snapshot, and the leader's term.
fn offering() -> (Lone, SnapshotId, u64) {
    let mut node = leader();
    let (id, term) = (offer(&mut node), term(&node));
    (node, id, term)
}

/// The follower gets what it asks for, and records when it has the snapshot.
#[test]
fn a_follower_of_this_kind_gets_a_large_snapshot_as_it_asks() {
    let mut node = leader();
    let (id, file, term) = (offer(&mut node), file(&node), term(&node));
    assert_eq!((id.index.get(), id.length), (3, file.len() as u64));
    let mut got = Vec::new();
    while got.len() < file.len() {
        ask(&mut node, "n3", term, id, (got.len() as u64, 1 << 40));
        let said = transfers(&mut node);
        let [(of, TransferMessage::Part { offset, bytes })] = &said[..] else { panic!("{said:?}") };
        assert_eq!((*of, *offset), (id, got.len() as u64));
        assert!(bytes.len() <= PART, "one part at a time");
        got.extend_from_slice(bytes);
    }
    assert_eq!(got, file);
    let progress = node.catchup_progress().expect("it has said where it listens");
    let peer = PeerId::from_name("n3");
    let (index, has) = (id.index, id.term);
    let told = AppendResponse { term: has, index, peer, success: true };
    node.receive(Some(peer), progress, None, told.to_bytes());
    let records: Vec<_> = node.appends().iter().map(|append| append.previous_index.get()).collect();
    assert_eq!(records, [3, 4, 5], "what follows the snapshot, and that nothing follows that");
}

/// Invalid requests are not served: of another server, term or file, or beyond the end.
#[test]
fn a_leader_hands_out_nothing_that_it_did_not_offer() {
    let (mut node, id, term) = offering();
    ask(&mut node, "n9", term, id, (0, 16));
    ask(&mut node, "n2", term, id, (0, 16));
    ask(&mut node, "n3", term + 1, id, (0, 16));
    ask(&mut node, "n3", term - 1, id, (0, 16));
    ask(&mut node, "n3", term, id, (id.length, 16));
    ask(&mut node, "n3", term, id, (u64::MAX, u64::MAX));
    assert_eq!(transfers(&mut node), []);
    assert!(refusals(&mut node).iter().any(|(_, why)| why.contains("not a member")));
}

/// However much a follower asks for, few parts are in memory for it.
#[test]
fn a_follower_that_asks_for_everything_at_once_gets_a_little() {
    let (mut node, id, term) = offering();
    node.disk.hold_loads = true;
    for _ in 0..100 {
        ask(&mut node, "n3", term, id, (0, 16));
    }
    release_loads(&mut node);
    assert_eq!(transfers(&mut node).len(), 16);
}

/// A newer snapshot took its place: that is offered, whenever the older one is asked for.
#[test]
fn a_request_for_an_older_snapshot_is_offered_the_newer() {
    let (mut node, older, term) = offering();
    node.acknowledge("n2", term, 5);
    checkpoint(&mut node, &state(2));
    node.sent();
    for _ in 0..2 {
        ask(&mut node, "n3", term, older, (16, 16));
        let said = transfers(&mut node);
        let [(newer, TransferMessage::Offer { .. })] = said[..] else { panic!("{said:?}") };
        assert_eq!((newer.index.get(), newer.length), (5, older.length));
        assert_ne!(newer.seal, older.seal);
        ask(&mut node, "n3", term, newer, (16, 16));
        let said = transfers(&mut node);
        assert!(
            matches!(said[..], [(of, TransferMessage::Part { .. })] if of == newer),
            "{said:?}"
        );
    }
}

/// Bytes read from the replacing file are neither sent as the old one nor taken for corruption,
/// though that file is shorter.
#[test]
fn a_read_that_a_newer_snapshot_overtakes_is_of_no_account() {
    let (mut node, older, term) = offering();
    node.disk.hold_loads = true;
    ask(&mut node, "n3", term, older, (16, 16));
    ask(&mut node, "n3", term, older, (older.length - 16, 16));
    node.disk.hold_loads = false;
    node.acknowledge("n2", term, 5);
    checkpoint(&mut node, &state(2).slice(..150));
    node.sent();
    release_loads(&mut node);
    assert_eq!(transfers(&mut node), []);
    assert_eq!(node.status().aside, None);
    ask(&mut node, "n3", term, older, (16, 16));
    let said = transfers(&mut node);
    assert!(
        matches!(said[..], [(newer, TransferMessage::Offer { .. })] if newer != older),
        "{said:?}"
    );
}

/// Fails if its feed is given up while the leader's own disk reads for it.
#[test]
fn a_follower_gets_a_part_that_is_read_slowly() {
    let (mut node, id, term) = offering();
    node.disk.hold_loads = true;
    ask(&mut node, "n3", term, id, (0, 16));
    for _ in 0..8 {
        node.wait(seconds(1));
        node.acknowledge("n2", term, 5);
    }
    node.sent();
    release_loads(&mut node);
    assert_eq!(transfers(&mut node).len(), 1);
}

/// NATS servers ask again every two seconds. Fails if each time the snapshot is read again.
#[test]
fn a_snapshot_that_is_read_slowly_goes_to_where_its_follower_waits_now() {
    const NOW: Subject = Subject::from_static("$NRG.CR.hgfedcba");
    let mut node = leader();
    node.disk.hold_loads = true;
    node.ask_catchup("n3", (0, 0), &WHOLE);
    node.wait(seconds(2));
    node.ask_catchup("n3", (0, 0), &NOW);
    node.sent();
    node.disk.answer_one_load();
    node.settle();
    let sent = node.sent();
    assert!(sent.iter().all(|sent| sent.subject == NOW), "{sent:?}");
    let Some(Message::Append(first)) = sent.first().map(|sent| &sent.message) else {
        panic!("it is sent nothing")
    };
    assert_eq!((first.entries.len(), first.previous_index.get()), (2, 3));
}

/// The leader waits for a follower that sends keep-alives, and not for a silent one.
#[test]
fn a_follower_that_goes_on_keeps_its_feed() {
    for alive in [true, false] {
        let (mut node, id, term) = offering();
        node.acknowledge("n2", term, 5);
        for _ in 0..8 {
            node.wait(seconds(1));
            node.acknowledge("n2", term, 5);
            if alive {
                ask(&mut node, "n3", term, id, (0, 0));
            }
        }
        let told = node.checkpoint(CheckpointStep::Begin { force: false });
        let why = SnapshotRefusal::CatchupsRunning { followers: 1 };
        assert_eq!(told == [CheckpointUpdate::Refused(why)], alive, "{told:?}");
    }
}

/// A server of another kind gets it in one message, if it fits, and else nothing; that is said.
#[test]
fn a_server_of_another_kind_gets_what_fits_into_one_message() {
    for fits in [true, false] {
        let mut config = member(0).config().clone();
        if !fits {
            config.limits.peer_message = ByteCount::new(280);
        }
        let mut node = start_member(config, LoneDisk::default());
        hear_records(&mut node, 0, 3);
        checkpoint(&mut node, &state(1));
        hear_records(&mut node, 3, 1);
        node.elect(&["n2"]);
        node.sent();
        node.reports();
        node.ask_catchup("n3", (0, 0), &WHOLE);
        let sent = node.appends();
        assert_eq!(sent.first().is_some_and(|append| append.entries.len() == 2), fits);
        assert_eq!(reported(&mut node, "does not support chunks"), !fits);
        // One of this kind is given it all the same.
        offer(&mut node);
    }
}

/// A part that cannot be read: the leader halts, and names an heir.
#[test]
fn a_leader_whose_snapshot_cannot_be_read_halts() {
    let (mut node, id, term) = offering();
    node.disk.lose_snapshot();
    ask(&mut node, "n3", term, id, (0, 16));
    let said = node.status().aside.expect("it stands aside");
    assert!(said.contains("the snapshot of 3 is damaged"), "{said}");
}
