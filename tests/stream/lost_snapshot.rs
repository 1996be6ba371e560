//! A replica that was asking for the messages of a snapshot when the power was cut, and whose group has
//! lost the snapshot's file: it gets the log from its beginning, or an older snapshot.
//!
//! Found by a random seed: messages that had failed were counted as of the snapshot, and not as of the
//! records that came again, so that others were taken for what was there already.

use bytes::{Bytes, BytesMut};
use jetwake::ids::Index;
use jetwake::wire::{BatchMessageView, EntryKind, StreamMessageView};

use crate::rig::Pair;

/// One message of an abandoned batch, which fails when another message arrives.
fn leave_batch(pair: &mut Pair) {
    let message = StreamMessageView { subject: b"s.0", payload: b"x", ..Default::default() };
    let part = BatchMessageView { batch_id: b"left", batch_sequence: 1, commit: false, message };
    let mut data = BytesMut::new();
    part.encode_allow_compress(&mut data).expect("it is short");
    pair.log.push_raw(EntryKind::Normal, &data);
    pair.commit_alone();
    pair.one.lead();
}

/// Half of the messages are in an older snapshot, all in the one that the follower asks for; it has two
/// thirds of them when it starts again, and neither snapshot.
pub(crate) fn cut_off() -> (Pair, (Index, Bytes)) {
    let mut pair = Pair::plain();
    let mut older = None;
    for round in 0..12 {
        leave_batch(&mut pair);
        for number in 0..5 {
            pair.publish(&format!("s.{number}"), &format!("{round}"));
        }
        pair.delete(5 * round + 2).commit_alone();
        match round {
            0 => pair.log.feed(&mut pair.two),
            5 => older = Some(pair.one.snapshot()),
            _ => {}
        }
    }
    pair.install_snapshot();
    // When it is served message 36 is gone, with which the purge took out message 1.
    pair.purge("s.0", 0, 11);
    pair.delete(36).commit_alone();
    pair.serve();
    for sent in pair.one.sent.drain(..).take(35) {
        pair.two.receive(&sent);
    }
    // The silence is too long: what came goes to the store.
    pair.two.wait();
    assert!((31..60).contains(&pair.two.stream.state().last.get()), "{:?}", pair.two.reports);
    pair.two = pair.two.restart();
    (pair, older.expect("it was taken"))
}

#[test]
fn the_log_from_its_beginning_is_not_applied_to_a_part_of_a_snapshot() {
    let (mut pair, _) = cut_off();
    pair.log.feed(&mut pair.two);
    pair.follow("n1");
    pair.carry();
    pair.log.feed(&mut pair.two);
    pair.assert_same_across_restarts();
}

#[test]
fn an_older_snapshot_does_not_end_the_catchup_with_a_newer_one() {
    let (mut pair, (index, state)) = cut_off();
    pair.two.install(index, &state);
    pair.carry();
    pair.log.feed(&mut pair.two);
    pair.assert_same();
}
