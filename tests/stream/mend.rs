//! Messages that a replica's store lost come from another member.

use bytes::Bytes;
use jetwake::ids::{ByteCount, PeerId, RequestId, Sequence};
use jetwake::internals::stream::Notice;

use crate::rig::{Pair, Replica, Sent, Store, assert_same, carry};

/// A leader with a hundred messages, and a replica that starts with ten of them lost.
fn with_lost_messages() -> Pair {
    let mut pair = two_of_a_hundred();
    pair.two.store.lost = Some((41, 50));
    pair.two = pair.two.restart();
    pair
}

fn two_of_a_hundred() -> Pair {
    let mut pair = Pair::plain();
    pair.publish_many("s.a", "payload", 100).commit();
    pair
}

fn is_mended(pair: &Pair) {
    assert!(matches!(&pair.two.notices[..], [.., Notice::Ready]), "{:?}", pair.two.notices);
    assert_eq!(pair.two.stream.applied(), pair.one.stream.applied());
    pair.assert_same();
}

/// It waits in vain, rests, and asks the next member, which is not there, and then this one.
fn ask_in_turn(pair: &mut Pair) {
    for _ in 0..6 {
        if pair.two.stream.deadline().is_none() {
            break;
        }
        pair.two.wait();
        pair.two.sent.retain(|sent| sent.to == pair.one.me);
        pair.carry();
    }
}

#[test]
fn lost_messages_are_fetched_from_another_member() {
    let mut pair = with_lost_messages();
    pair.carry();
    is_mended(&pair);
}

/// Delivers three messages of a response, and nothing more until the replica sends a new request.
fn stall_after_three(pair: &mut Pair) {
    pair.one.sent.truncate(3);
    pair.deliver();
    crate::catchup::wait_for_report(&mut pair.two, "requesting from");
    pair.two.sent.retain(|sent| sent.reply.is_some());
}

/// A server stops after three of the ten messages, as the others wait for acknowledgements that
/// never come.
///
/// Fails if the last piece is taken for what is behind it, where it is a single message.
#[test]
fn a_range_beyond_the_servers_window_is_requested_in_pieces() {
    let mut pair = with_lost_messages();
    pair.serve();
    stall_after_three(&mut pair);
    pair.carry();
    is_mended(&pair);
}

#[test]
fn the_next_range_is_requested_in_the_pieces_that_the_server_took() {
    let mut pair = with_lost_messages();
    pair.serve();
    stall_after_three(&mut pair);
    pair.two.store.lost_next = Some((61, 70));
    for _ in 0..7 {
        pair.two.sent.retain(|sent| sent.reply.is_some());
        pair.serve();
        assert!(pair.one.sent.len() <= 4, "three messages and the end");
        pair.deliver();
    }
    is_mended(&pair);
}

#[test]
fn a_replica_that_is_elected_during_its_repair_steps_down() {
    let Pair { mut two, .. } = with_lost_messages();
    let me = two.me;
    two.with_stream(|stream, context| stream.set_leader(context, Some(me)));
    assert!(matches!(two.notices.last(), Some(Notice::StepDown(_))), "{:?}", two.notices);
}

/// Fails if another sender can stop the transfer.
#[test]
fn only_the_requested_server_is_accepted() {
    let mut pair = with_lost_messages();
    pair.serve();
    for sent in std::mem::take(&mut pair.one.sent) {
        let (from, payload) = (PeerId::from_name("n9"), Bytes::from_static(b"x"));
        pair.two.receive(&Sent { from, payload, ..sent.clone() });
        pair.two.receive(&sent);
    }
    is_mended(&pair);
}

#[test]
fn all_that_was_lost_is_asked_for_again_when_the_end_of_it_is_lost_too() {
    let mut pair = with_lost_messages();
    pair.serve();
    // The end has no bytes.
    pair.one.sent.retain(|sent| !sent.payload.is_empty());
    pair.deliver();
    pair.two.sent.clear();
    ask_in_turn(&mut pair);
    is_mended(&pair);
}

#[test]
fn a_remote_deletion_is_not_trusted_without_the_servers_state() {
    let mut pair = with_lost_messages();
    pair.delete_all(41..=60).commit_alone();
    pair.serve();
    let sent = pair.one.sent.len();
    // A state begins with an op that NATS servers do not have.
    pair.one.sent.retain(|sent| sent.payload.first() != Some(&0xff));
    assert_eq!(pair.one.sent.len(), sent - 1);
    pair.deliver();
    assert!(
        pair.two.notices.iter().all(|notice| *notice != Notice::Ready),
        "{:?}",
        pair.two.notices
    );
    ask_in_turn(&mut pair);
    pair.log.feed(&mut pair.two);
    is_mended(&pair);
}

/// Fails if an end without a state is believed at once, as if a nats-server had been asked, or never.
#[test]
fn a_server_that_reports_only_deletions_is_retried_and_finally_trusted() {
    for tells in [true, false] {
        let mut pair = with_lost_messages();
        pair.delete_all(41..=60).commit_alone();
        let mut asked = 0;
        while !pair.two.notices.contains(&Notice::Ready) {
            let to_me = pair.two.sent.iter().position(|sent| sent.to == pair.one.me);
            let Some(request) = to_me.and_then(|at| pair.two.sent.remove(at)) else {
                pair.two.wait();
                continue;
            };
            pair.one.receive(&request);
            asked += usize::from(request.reply.is_some());
            for mut sent in std::mem::take(&mut pair.one.sent) {
                if sent.payload.first() == Some(&0xff) && !(tells && asked > 1) {
                    sent.payload = Bytes::new();
                }
                pair.two.receive(&sent);
            }
        }
        assert!(if tells { asked == 2 } else { asked > 4 }, "{asked}");
        pair.log.feed(&mut pair.two);
        pair.assert_same();
    }
}

/// The first messages are lost, and a NATS server has removed them since, and says only that they are gone.
///
/// Fails if the store's mark must name the first message all the same, or names another one in between.
#[test]
fn a_stream_whose_first_messages_are_gone_elsewhere_begins_behind_them() {
    for cut in 0..3 {
        let mut pair = two_of_a_hundred();
        pair.delete_all(11..=13).commit();
        pair.two.store.lost = Some((1, 10));
        pair.two = pair.two.restart();
        pair.delete_all(1..=10).commit_alone();
        // The power is cut behind the first of the changes, or behind all.
        pair.two.changes_left = Some(cut);
        mend_from_nats(&mut pair);
        assert_eq!(pair.two.stream.state().first.get(), 14);
        pair.two = pair.two.restart();
        if pair.two.store.lost.is_some() {
            mend_from_nats(&mut pair);
        }
        assert_eq!(pair.two.stream.stopped(), None);
        pair.log.feed(&mut pair.two);
        pair.assert_same();
    }
}

/// Repairs a replica from a server that sends no state at the end.
fn mend_from_nats(pair: &mut Pair) {
    while !pair.two.notices.contains(&Notice::Ready) {
        assert_eq!(pair.two.stream.stopped(), None);
        let to_me = pair.two.sent.iter().position(|sent| sent.to == pair.one.me);
        let Some(request) = to_me.and_then(|at| pair.two.sent.remove(at)) else {
            pair.two.wait();
            continue;
        };
        pair.one.receive(&request);
        for mut sent in std::mem::take(&mut pair.one.sent) {
            if sent.payload.first() == Some(&0xff) {
                sent.payload = Bytes::new();
            }
            pair.two.receive(&sent);
        }
    }
}

/// Fails if a power cut can still bring back what was repaired, long after the stream went on.
#[test]
fn repaired_messages_are_synced_at_once() {
    let mut pair = with_lost_messages();
    pair.two.hold_syncs = true;
    pair.carry();
    is_mended(&pair);
    assert_eq!(pair.two.held_syncs.len(), 1);
}

/// The same of a store that lost messages: of two, one is gone since, and one is there that was
/// deleted before.
///
/// Fails if equal counts are taken for equal contents.
#[test]
fn as_many_messages_as_were_lost_may_be_others() {
    let mut pair = Pair::plain();
    let mut three = Replica::new("n3", Store::default());
    for payload in ["1", "2"] {
        pair.publish("s.a", payload);
    }
    pair.log.commit_to(&mut [&mut pair.one, &mut three]);
    let early = pair.one.snapshot();
    pair.publish("s.a", "3");
    pair.log.commit_to(&mut [&mut pair.one, &mut three]);
    pair.delete(3);
    pair.log.commit_to(&mut [&mut pair.one, &mut three]);
    let before = pair.one.stream.applied();
    pair.delete(1).commit_alone();
    pair.two.install(early.0, &early.1);
    pair.carry();
    pair.log.feed_through(&mut pair.two, before);
    assert_eq!(pair.two.kept(), [2, 3], "it only adds until it has applied the last record");
    (three.store.lost, three.store.lost_count) = (Some((1, 3)), Some(2));
    let mut three = three.restart();
    while !three.notices.contains(&Notice::Ready) {
        three.sent.retain(|sent| sent.to == pair.two.me);
        carry(&mut pair.two, &mut three);
        if three.stream.deadline().is_some() {
            three.wait();
        }
    }
    pair.log.feed(&mut three);
    assert_same(&pair.one, &three);
}

#[test]
fn a_sole_replica_serves_around_unreadable_messages_and_keeps_their_bytes() {
    for (restarted, lost) in [(false, 41..=50), (true, 41..=50), (true, 1..=10), (true, 91..=100)] {
        let (first, last) = (*lost.start(), *lost.end());
        let mut pair = two_of_a_hundred();
        pair.one.store.lost = Some((first, last));
        if restarted {
            pair.one = pair.one.restart_alone();
        }
        let (id, range) = (RequestId::new(1 << 40), (1, ByteCount::new(1 << 20)));
        pair.one.with_stream(|stream, cx| stream.read(cx, id, Sequence::new(first), range));
        assert!(pair.one.answer(1 << 40).starts_with("Messages"), "{}", pair.one.answer(1 << 40));
        let index = pair.one.stream.index();
        assert!((1..=100).all(|at| index.get(Sequence::new(at)).is_none() == lost.contains(&at)));
        assert_eq!((index.last().get(), pair.one.kept().len()), (100, 100));
        let named = format!("messages {first} to {last} are not served");
        let names = |notice: &&Notice| matches!(notice, Notice::StoreDamaged(it) if it.what.contains(&named));
        assert_eq!(pair.one.notices.iter().filter(names).count(), 1, "{:?}", pair.one.notices);
    }
}
