//! Messages that a replica's store lost come from another member.

use bytes::Bytes;
use jetwake::ids::{ByteCount, PeerId, RequestId, Sequence};
use jetwake::stream::Notice;

use crate::catchup::{carry, install, snapshot};
use crate::rig::{Log, Replica, Sent, Store, assert_same, leader};

/// A leader with a hundred messages, and a replica that starts with ten of them lost.
fn with_lost_messages() -> (Replica, Replica) {
    let (one, two, _) = with_log();
    (one, two)
}

fn with_log() -> (Replica, Replica, Log) {
    let (one, mut two, log) = two_of_a_hundred();
    two.store.lost = Some((41, 50));
    (one, two.restart(), log)
}

fn two_of_a_hundred() -> (Replica, Replica, Log) {
    let (mut one, mut log) = leader();
    let mut two = Replica::new("n2", Store::default());
    for _ in 0..100 {
        log.publish(&mut one, "s.a", "payload");
    }
    log.commit_to(&mut [&mut one, &mut two]);
    (one, two, log)
}

fn is_mended(one: &Replica, two: &Replica) {
    assert!(matches!(&two.notices[..], [.., Notice::Ready]), "{:?}", two.notices);
    assert_eq!(two.stream.applied(), one.stream.applied());
    assert_same(one, two);
}

/// It waits in vain, rests, and asks the next member, which is not there, and then this one.
fn ask_in_turn(one: &mut Replica, two: &mut Replica) {
    for _ in 0..6 {
        if two.stream.deadline().is_none() {
            break;
        }
        two.wait();
        two.sent.retain(|sent| sent.to == one.me);
        carry(one, two);
    }
}

#[test]
fn what_the_store_lost_comes_from_another_member() {
    let (mut one, mut two) = with_lost_messages();
    carry(&mut one, &mut two);
    is_mended(&one, &two);
}

/// A server stops after three of the ten messages, as the others wait for acknowledgements that nobody sends.
///
/// Red when the last piece is taken for what is behind it, where it is a single message.
#[test]
fn what_a_server_does_not_send_at_once_is_asked_for_in_pieces() {
    let (mut one, mut two) = with_lost_messages();
    one.receive(&two.sent.pop_front().expect("it asks"));
    one.sent.truncate(3);
    carry(&mut one, &mut two);
    two.wait();
    carry(&mut one, &mut two);
    is_mended(&one, &two);
}

/// Red when somebody else can keep the messages from coming.
#[test]
fn only_who_was_asked_is_heard() {
    let (mut one, mut two) = with_lost_messages();
    one.receive(&two.sent.pop_front().expect("it asks"));
    for sent in std::mem::take(&mut one.sent) {
        let (from, payload) = (PeerId::from_name("n9"), Bytes::from_static(b"x"));
        two.receive(&Sent { from, payload, ..sent.clone() });
        two.receive(&sent);
    }
    is_mended(&one, &two);
}

#[test]
fn all_that_was_lost_is_asked_for_again_when_the_end_of_it_is_lost_too() {
    let (mut one, mut two) = with_lost_messages();
    let asked = two.sent.pop_front().expect("it asks");
    one.receive(&asked);
    // The end has no bytes.
    one.sent.retain(|sent| !sent.payload.is_empty());
    while let Some(sent) = one.sent.pop_front() {
        two.receive(&sent);
    }
    two.sent.clear();
    ask_in_turn(&mut one, &mut two);
    is_mended(&one, &two);
}

#[test]
fn what_is_gone_elsewhere_is_not_believed_without_the_state_that_says_since_when() {
    let (mut one, mut two, mut log) = with_log();
    for sequence in 41..=60 {
        log.delete(&mut one, sequence);
    }
    log.commit_to(&mut [&mut one]);
    let asked = two.sent.pop_front().expect("it asks");
    one.receive(&asked);
    let sent = one.sent.len();
    // A state begins with an op that NATS servers do not have.
    one.sent.retain(|sent| sent.payload.first() != Some(&0xff));
    assert_eq!(one.sent.len(), sent - 1);
    while let Some(sent) = one.sent.pop_front() {
        two.receive(&sent);
    }
    assert!(two.notices.iter().all(|notice| *notice != Notice::Ready), "{:?}", two.notices);
    ask_in_turn(&mut one, &mut two);
    log.feed(&mut two);
    is_mended(&one, &two);
}

/// Red when an end without a state is believed at once, as if a nats-server had been asked, or never.
#[test]
fn who_says_only_that_some_are_gone_is_asked_again_and_believed_in_the_end() {
    for tells in [true, false] {
        let (mut one, mut two, mut log) = with_log();
        for sequence in 41..=60 {
            log.delete(&mut one, sequence);
        }
        log.commit_to(&mut [&mut one]);
        let mut asked = 0;
        while !two.notices.contains(&Notice::Ready) {
            let to_me = two.sent.iter().position(|sent| sent.to == one.me);
            let Some(request) = to_me.and_then(|at| two.sent.remove(at)) else {
                two.wait();
                continue;
            };
            one.receive(&request);
            asked += usize::from(request.reply.is_some());
            for mut sent in std::mem::take(&mut one.sent) {
                if sent.payload.first() == Some(&0xff) && !(tells && asked > 1) {
                    sent.payload = Bytes::new();
                }
                two.receive(&sent);
            }
        }
        assert!(if tells { asked == 2 } else { asked > 4 }, "{asked}");
        log.feed(&mut two);
        assert_same(&one, &two);
    }
}

/// The first messages are lost, and a NATS server has removed them since, and says only that they are gone.
///
/// Red when the store's mark must name the first message all the same, or names another one in between.
#[test]
fn a_stream_whose_first_messages_are_gone_elsewhere_begins_behind_them() {
    for cut in 0..3 {
        let (mut one, mut two, mut log) = two_of_a_hundred();
        for sequence in 11..=13 {
            log.delete(&mut one, sequence);
        }
        log.commit_to(&mut [&mut one, &mut two]);
        two.store.lost = Some((1, 10));
        let mut two = two.restart();
        for sequence in 1..=10 {
            log.delete(&mut one, sequence);
        }
        log.commit_to(&mut [&mut one]);
        // The power is cut behind the first of the changes, or behind all.
        two.changes_left = cut;
        mend_from_nats(&mut one, &mut two);
        assert_eq!(two.stream.state().first.get(), 14);
        let mut two = two.restart();
        if two.store.lost.is_some() {
            mend_from_nats(&mut one, &mut two);
        }
        assert_eq!(two.stream.stopped(), None);
        log.feed(&mut two);
        assert_same(&one, &two);
    }
}

/// Mends a replica from a server that sends no state at the end.
fn mend_from_nats(one: &mut Replica, two: &mut Replica) {
    while !two.notices.contains(&Notice::Ready) {
        assert_eq!(two.stream.stopped(), None);
        let to_me = two.sent.iter().position(|sent| sent.to == one.me);
        let Some(request) = to_me.and_then(|at| two.sent.remove(at)) else {
            two.wait();
            continue;
        };
        one.receive(&request);
        for mut sent in std::mem::take(&mut one.sent) {
            if sent.payload.first() == Some(&0xff) {
                sent.payload = Bytes::new();
            }
            two.receive(&sent);
        }
    }
}

/// Red when a power cut can still bring back what was mended, long after the stream went on.
#[test]
fn what_is_mended_is_synced_at_once() {
    let (mut one, mut two) = with_lost_messages();
    two.hold_syncs = true;
    carry(&mut one, &mut two);
    is_mended(&one, &two);
    assert_eq!(two.held_syncs.len(), 1);
}

/// The same of a store that lost messages: of two, one is gone since, and one is there that was deleted before.
///
/// Red when the count alone tells that they are the same.
#[test]
fn as_many_messages_as_were_lost_may_be_others() {
    let (mut one, mut log) = leader();
    let [mut two, mut three] = ["n2", "n3"].map(|name| Replica::new(name, Store::default()));
    for payload in ["1", "2"] {
        log.publish(&mut one, "s.a", payload);
    }
    log.commit_to(&mut [&mut one, &mut three]);
    let early = snapshot(&mut one);
    log.publish(&mut one, "s.a", "3");
    log.commit_to(&mut [&mut one, &mut three]);
    log.delete(&mut one, 3);
    log.commit_to(&mut [&mut one, &mut three]);
    let before = one.stream.applied();
    log.delete(&mut one, 1);
    log.commit_to(&mut [&mut one]);
    install(&mut two, early.0, &early.1);
    carry(&mut one, &mut two);
    log.feed_through(&mut two, before);
    assert_eq!(two.kept(), [2, 3], "it only adds until it has applied the last record");
    (three.store.lost, three.store.lost_count) = (Some((1, 3)), Some(2));
    let mut three = three.restart();
    while !three.notices.contains(&Notice::Ready) {
        three.sent.retain(|sent| sent.to == two.me);
        carry(&mut two, &mut three);
        if three.stream.deadline().is_some() {
            three.wait();
        }
    }
    log.feed(&mut three);
    assert_same(&one, &three);
}

#[test]
fn a_sole_replica_serves_around_unreadable_messages_and_keeps_their_bytes() {
    for (restarted, lost) in [(false, 41..=50), (true, 41..=50), (true, 1..=10), (true, 91..=100)] {
        let (first, last) = (*lost.start(), *lost.end());
        let (mut one, _, _) = two_of_a_hundred();
        one.store.lost = Some((first, last));
        let mut one = if restarted { one.restart_alone() } else { one };
        one.enable_repairs();
        let (id, range) = (RequestId::new(1 << 40), (1, ByteCount::new(1 << 20)));
        one.with_stream(|stream, cx| stream.read(cx, id, Sequence::new(first), range));
        assert!(one.answer(1 << 40).starts_with("Messages"), "{}", one.answer(1 << 40));
        let index = one.stream.index();
        assert!((1..=100).all(|at| index.get(Sequence::new(at)).is_none() == lost.contains(&at)));
        assert_eq!((index.last().get(), one.kept().len()), (100, 100));
        let named = format!("messages {first} to {last} are not served");
        let names = |notice: &&Notice| matches!(notice, Notice::StoreDamaged(it) if it.what.contains(&named));
        assert_eq!(one.notices.iter().filter(names).count(), 1, "{:?}", one.notices);
    }
}
