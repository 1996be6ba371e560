//! A replica that was asking for the messages of a snapshot when the power was cut, and whose group has
//! lost the snapshot's file: it gets the log from its beginning, or an older snapshot.
//!
//! Found by a random seed: messages that had failed were counted as of the snapshot, and not as of the
//! records that came again, so that others were taken for what was there already.

use bytes::{Bytes, BytesMut};
use jetwake::ids::{Index, PeerId};
use jetwake::wire::{BatchMessageView, EntryKind, StreamMessageView};

use crate::catchup::{carry, install, request_of, snapshot};
use crate::rig::{Log, Replica, assert_same, config, two};

/// One message of a batch that nobody goes on with: it has failed when another comes.
fn leave_batch(log: &mut Log, one: &mut Replica) {
    let message = StreamMessageView { subject: b"s.0", payload: b"x", ..Default::default() };
    let part = BatchMessageView { batch_id: b"left", batch_sequence: 1, commit: false, message };
    let mut data = BytesMut::new();
    part.encode_allow_compress(&mut data).expect("it is short");
    log.push_raw(EntryKind::Normal, &data);
    log.commit_to(&mut [one]);
    one.with_stream(|stream, cx| stream.leadership_gained(cx));
}

/// Half of the messages are in an older snapshot, all in the one that the follower asks for; it has two
/// thirds of them when it starts again, and neither snapshot.
pub(crate) fn cut_off() -> (Replica, Replica, Log, (Index, Bytes)) {
    let (mut one, mut two, mut log) = two(&config());
    let mut older = None;
    for round in 0..12 {
        leave_batch(&mut log, &mut one);
        for number in 0..5 {
            log.publish(&mut one, &format!("s.{number}"), &format!("{round}"));
        }
        log.delete(&mut one, 5 * round + 2);
        log.commit_to(&mut [&mut one]);
        match round {
            0 => log.feed(&mut two),
            5 => older = Some(snapshot(&mut one)),
            _ => {}
        }
    }
    let (index, state) = snapshot(&mut one);
    install(&mut two, index, &state);
    // When it is served message 36 is gone, with which the purge took out message 1.
    log.purge(&mut one, "s.0", 0, 11);
    log.delete(&mut one, 36);
    log.commit_to(&mut [&mut one]);
    one.receive(&request_of(&mut two));
    for sent in one.sent.drain(..).take(35) {
        two.receive(&sent);
    }
    // The silence is too long: what came goes to the store.
    two.wait();
    assert!((31..60).contains(&two.stream.state().last.get()), "{:?}", two.reports);
    (one, two.restart(), log, older.expect("it was taken"))
}

#[test]
fn the_log_from_its_beginning_is_not_applied_to_a_part_of_a_snapshot() {
    let (mut one, mut two, log, _) = cut_off();
    log.feed(&mut two);
    two.with_stream(|stream, cx| stream.set_leader(cx, Some(PeerId::from_name("n1"))));
    carry(&mut one, &mut two);
    log.feed(&mut two);
    assert_same(&one, &two);
    assert_same(&one, &two.restart());
}

#[test]
fn an_older_snapshot_does_not_end_the_catchup_with_a_newer_one() {
    let (mut one, mut two, log, (index, state)) = cut_off();
    install(&mut two, index, &state);
    carry(&mut one, &mut two);
    log.feed(&mut two);
    assert_same(&one, &two);
}
