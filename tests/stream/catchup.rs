//! A follower whose log was replaced by a snapshot fetches its missing messages.

use std::sync::Arc;

use bytes::Bytes;
use jetwake::ids::{ByteCount, Index, PeerId, RequestId, Sequence, Term};
use jetwake::internals::Random;
use jetwake::internals::stream::Notice;
use jetwake::subject::Kind;
use jetwake::time::Duration;
use jetwake::wire::{DeleteRange, StreamConfig, StreamMessageView, SyncRequest};

use crate::rig::{
    Pair, Replica, Sent, Store, assert_contains, assert_same, carry, config, duplicate, new_stream,
};

/// A leader with messages, deletes and a snapshot, and a follower that has the first few.
pub(crate) fn behind(messages: u64) -> Pair {
    let mut pair = Pair::plain();
    for number in 0..messages {
        let fields = format!("Nats-Msg-Id: {number}");
        pair.publish_with(&format!("s.{}", number % 7), &fields, "some payload");
        if number % 10 == 9 {
            pair.commit_alone();
        }
        if number == 19 {
            pair.log.feed(&mut pair.two);
        }
    }
    pair.delete_all((5..messages).step_by(9));
    pair.delete_all(messages / 2..messages / 2 + 50).commit_alone();
    pair
}

/// Like [`behind`], after the follower has installed the leader's snapshot.
pub(crate) fn catching_up(messages: u64) -> Pair {
    let mut pair = behind(messages);
    pair.install_snapshot();
    pair
}

#[test]
fn a_follower_catches_up_and_goes_on_with_the_log() {
    let mut pair = behind(3000);
    let (index, _) = pair.install_snapshot();
    assert!(pair.two.stream.is_catching_up() && pair.two.step(|stream, cx| stream.paused(cx)));
    let request = pair.two.sent.front().expect("a request");
    assert_eq!(request.to, pair.one.me);
    let request = SyncRequest::decode(&request.payload, &pair.two.limits).expect("a request");
    assert_eq!((request.first.get(), request.last.get()), (21, 3000));
    assert_eq!((request.min_applied, request.delete_ranges), (index, true));
    pair.carry();
    assert_eq!(pair.two.notices, [Notice::CaughtUp], "{:?}", pair.two.reports);
    assert!(!pair.two.stream.is_catching_up());
    assert_eq!(pair.two.stream.applied(), index);
    pair.assert_same();
    pair.publish("s.1", "more").commit();
    pair.assert_same();
    let again = pair.two.restart();
    assert_same(&pair.one, &again);
    assert_eq!(pair.one.budget.total(), 0);
    assert!(!pair.one.stream.catchup_peers().any());
    assert!(again.is_idle() && pair.one.is_idle());
}

#[test]
fn ids_that_came_by_a_catchup_are_known() {
    let mut pair = catching_up(100);
    pair.carry();
    pair.two.lead();
    assert_eq!(pair.publish_with("s.a", "Nats-Msg-Id: 30", "x").answer(), duplicate(31));
}

#[test]
fn lives_that_came_by_a_catchup_are_known() {
    let mut pair = Pair::new(&StreamConfig { allow_msg_ttl: true, ..config() });
    pair.publish_with("s.a", "Nats-TTL: 5s", "x");
    pair.publish("s.b", "x").commit_alone();
    pair.install_snapshot();
    pair.carry();
    pair.two.with_stream(|stream, cx| stream.set_leader(cx, None));
    pair.two.lead();
    pair.pass(Duration::from_secs(6));
    pair.commit();
    assert_eq!(pair.two.kept(), [2]);
    pair.assert_same();
}

#[test]
fn nothing_lacking_asks_for_nothing() {
    let mut pair = behind(100);
    pair.log.feed(&mut pair.two);
    // It has all, but its log was replaced all the same.
    let (index, state) = pair.one.snapshot();
    pair.two.install(index.plus(5), &state);
    assert!(pair.two.sent.is_empty());
    assert_eq!(pair.two.notices, [Notice::CaughtUp]);
    assert_eq!(pair.two.stream.applied(), index.plus(5));
    pair.two.install(index, &state);
    assert_eq!(pair.two.stream.applied(), index.plus(5), "an older snapshot changes nothing");
}

#[test]
fn a_snapshot_of_an_emptied_stream_moves_the_ends() {
    let mut pair = behind(100);
    pair.purge("", 0, 0).commit_alone();
    pair.install_snapshot();
    assert_eq!(pair.two.notices, [Notice::CaughtUp]);
    pair.assert_same();
    assert!(pair.two.store.messages.is_empty());
}

#[test]
fn no_ack_leaves_before_what_it_acknowledges_is_on_disk() {
    let mut pair = behind(3000);
    let (index, state) = pair.one.snapshot();
    pair.two.hold_syncs = true;
    pair.two.install(index, &state);
    pair.serve();
    let mut replies = 0;
    while let Some(sent) = pair.one.sent.pop_front() {
        replies += usize::from(sent.reply.is_some());
        pair.two.receive(&sent);
        while pair.two.is_due_soon() {
            pair.two.wait();
        }
        // These acknowledge nothing.
        pair.two
            .sent
            .retain(|sent| !jetwake::internals::wire::resend::Resend::is_one(&sent.payload));
        assert!(pair.two.sent.is_empty(), "nothing is on disk yet");
    }
    assert!(replies > 0);
    assert!(pair.two.stream.is_catching_up(), "not done before the disk is");
    assert!(pair.two.notices.is_empty());
    pair.two.hold_syncs = false;
    pair.two.release_syncs();
    assert_eq!(pair.two.notices, [Notice::CaughtUp]);
    assert_eq!(pair.two.sent.len(), replies, "each reply is answered");
    assert!(pair.two.sent.iter().all(|sent| sent.payload.is_empty()));
}

pub(crate) fn request_of(two: &mut Replica) -> Sent {
    let request = two.sent.pop_front().expect("a request");
    assert!(matches!(Kind::parse(&request.subject), Some(Kind::Sync(_))), "{request:?}");
    request
}

/// A message that a server might send to the requesting follower.
pub(crate) fn message(request: &Sent, payload: Bytes) -> Sent {
    Sent {
        from: request.to,
        to: request.from,
        subject: request.reply.clone().expect("an inbox"),
        reply: Some(jetwake::subject::sync_ack_with(*b"abcdefgh", payload.len() as u64)),
        payload,
    }
}

/// A message of a replica's store as a catchup carries it.
pub(crate) fn stored(one: &Replica, sequence: u64) -> Bytes {
    let (message, sequence) = (one.stored(sequence), Sequence::new(sequence));
    StreamMessageView { sequence, ..message.view() }.to_bytes().expect("short")
}

pub(crate) fn plain(sequence: u64) -> Bytes {
    let message = StreamMessageView {
        subject: b"s.1",
        payload: b"x",
        sequence: Sequence::new(sequence),
        timestamp: 7,
        ..StreamMessageView::default()
    };
    message.to_bytes().expect("short")
}

impl Pair {
    /// Delivers the follower's catchup request to the leader.
    pub(crate) fn serve(&mut self) {
        self.one.receive(&request_of(&mut self.two));
    }

    /// Delivers all that `one` has sent.
    pub(crate) fn deliver(&mut self) {
        self.one.sent.drain(..).for_each(|sent| self.two.receive(&sent));
    }
}

#[test]
fn what_does_not_follow_on_is_refused_and_asked_for_again() {
    let range = |first, count| DeleteRange::new(Sequence::new(first), count).to_bytes();
    let mut bad_block = plain(21).to_vec();
    bad_block[0] = 14;
    for (payload, why) in [
        (plain(20), "expected sequence 21, found 20"),
        (range(0, 0), "a range of no deleted messages"),
        (range(21, 5000), "sequence 5020 is beyond 100"),
        (Bytes::from_static(b"\x04cut"), "bad catchup message"),
        (Bytes::from_static(b"\x0f{}"), "bad catchup message"),
        (Bytes::from(bad_block), "bad catchup message"),
        (Bytes::from_static(b"\x07"), "bad catchup message: op 7"),
        (
            Bytes::from_static(b"\xff123"),
            "catchup_state: applied at byte 1: expected 8 bytes, found 3",
        ),
    ] {
        let mut pair = catching_up(100);
        let request = request_of(&mut pair.two);
        let bad = message(&request, payload);
        pair.two.receive(&bad);
        let told = pair.two.sent.pop_front().expect("the server is told");
        assert_eq!(Some(told.subject), bad.reply);
        let told = String::from_utf8_lossy(&told.payload).into_owned();
        assert!(told.contains(why), "{told} / {why}");
        pair.two.receive(&message(&request, plain(21)));
        assert_eq!(pair.two.stream.state().last.get(), 20, "nobody listens at the old inbox");
        assert_eq!(pair.two.wait(), Duration::from_secs(2));
        pair.finish_catchup();
    }
}

#[test]
fn a_gap_that_its_server_does_not_fill_is_requested_again() {
    for early in [plain(22), DeleteRange::new(Sequence::new(22), 5).to_bytes()] {
        let mut pair = catching_up(100);
        let request = request_of(&mut pair.two);
        pair.two.receive(&message(&request, early));
        assert_eq!(pair.two.wait(), Duration::from_millis(100));
        assert!(pair.two.reports.last().unwrap().contains("sequence 21 did not arrive"));
        assert_eq!(pair.two.stream.state().last.get(), 20);
        pair.two.wait();
        pair.finish_catchup();
    }
}

#[test]
fn an_end_that_comes_too_early_does_not_count() {
    let mut pair = catching_up(100);
    let request = request_of(&mut pair.two);
    pair.two.receive(&message(&request, plain(21)));
    pair.two.receive(&Sent { reply: None, ..message(&request, Bytes::new()) });
    assert!(pair.two.stream.is_catching_up());
    wait_for_report(&mut pair.two, "sequence 22 did not arrive");
    assert_eq!(pair.two.wait(), Duration::ZERO, "the attempt has made progress");
    let request = &pair.two.sent.back().expect("a request").payload;
    let request = SyncRequest::decode(request, &pair.two.limits).expect("a request");
    assert_eq!(request.first.get(), 22, "what came is kept");
}

#[test]
fn silence_is_borne_five_seconds_at_first_and_thirty_later() {
    let mut pair = catching_up(100);
    request_of(&mut pair.two);
    assert_eq!(pair.two.wait(), Duration::from_secs(5));
    // The request was made longer ago than the rest between two takes.
    assert_eq!(pair.two.wait(), Duration::ZERO);
    let request = request_of(&mut pair.two);
    pair.two.receive(&Sent { reply: None, ..message(&request, stored(&pair.one, 21)) });
    assert_eq!(wait_for_report(&mut pair.two, "stalled"), Duration::from_secs(30));
    pair.two.sent.clear();
    for _ in 0..3 {
        assert_eq!(pair.two.wait(), Duration::ZERO);
        request_of(&mut pair.two);
        assert_eq!(pair.two.wait(), Duration::from_secs(5));
    }
    // The third try without progress has failed.
    assert_eq!(pair.two.wait(), Duration::from_secs(30));
    assert!(pair.two.step(|stream, cx| stream.paused(cx)), "nothing is applied on top of a hole");
    pair.finish_catchup();
}

#[test]
fn a_catchup_waits_for_a_leader_and_follows_a_new_one() {
    let mut pair = behind(100);
    let (index, state) = pair.one.snapshot();
    pair.two
        .with_stream(|stream, cx| stream.install(cx, index, Term::new(3), &state).expect("good"));
    // There is no leader, and no other member is known.
    assert!(pair.two.sent.is_empty());
    assert_eq!(pair.two.wait(), Duration::from_secs(5));
    assert!(pair.two.sent.is_empty());
    let dead = PeerId::from_name("n3");
    pair.two.with_stream(|stream, cx| stream.set_leader(cx, Some(dead)));
    let request = request_of(&mut pair.two);
    assert_eq!(request.to, dead);
    pair.two.receive(&message(&request, stored(&pair.one, 21)));
    let leader = pair.one.me;
    pair.two.with_stream(|stream, cx| stream.set_leader(cx, Some(leader)));
    let told = pair.two.sent.pop_front().expect("the old one is told");
    assert_eq!((told.to, &told.payload[..]), (dead, &b"another leads now"[..]));
    let request =
        SyncRequest::decode(&pair.two.sent[0].payload, &pair.two.limits).expect("a request");
    assert_eq!(request.first.get(), 22);
    pair.finish_catchup();
}

/// A node is woken for each of its streams, and for all that one of them waits for.
///
/// Fails if whatever wakes a follower counts as the moment that it waits for.
#[test]
fn a_catchup_woken_too_early_keeps_waiting() {
    let mut pair = behind(100);
    let (index, state) = pair.one.snapshot();
    let others = Arc::from([pair.one.me]);
    let wake = |two: &mut Replica| {
        two.with_stream(|stream, cx| stream.handle_deadline(cx));
        assert!(two.sent.is_empty(), "{:?}", two.sent);
    };
    pair.two.with_stream(|stream, cx| {
        stream.set_others(&others);
        stream.install(cx, index, Term::new(3), &state).expect("good");
    });
    wake(&mut pair.two);
    assert_eq!(pair.two.wait(), Duration::from_secs(5), "perhaps somebody leads soon");
    let request = request_of(&mut pair.two);
    wake(&mut pair.two);
    pair.two.receive(&message(&request, plain(20)));
    pair.two.sent.pop_front().expect("the server is told that this is of no use");
    wake(&mut pair.two);
    assert_eq!(pair.two.wait(), Duration::from_secs(2));
    assert_eq!(pair.two.wait(), Duration::from_secs(5), "still nobody leads");
    pair.finish_catchup();
}

/// nats-server receives requests only after applying all inherited entries, so a request right
/// after its election is lost.
#[test]
fn a_request_to_a_new_leader_is_retried_soon() {
    let mut pair = catching_up(100);
    let new = PeerId::from_name("n3");
    pair.two.with_stream(|stream, cx| stream.set_leader(cx, Some(new)));
    while request_of(&mut pair.two).to != new {}
    assert_eq!(pair.two.wait(), Duration::from_secs(2));
    assert_eq!(pair.two.wait(), Duration::ZERO);
    assert_eq!(request_of(&mut pair.two).to, new);
    assert_eq!(pair.two.wait(), Duration::from_secs(5), "by then it hears");
}

#[test]
fn without_a_leader_the_other_members_are_asked_in_turn() {
    let mut pair = behind(100);
    let (index, state) = pair.one.snapshot();
    let dead = PeerId::from_name("n3");
    let others = Arc::from([dead, pair.one.me]);
    pair.two.with_stream(|stream, cx| {
        stream.set_leader(cx, None);
        stream.set_others(&others);
        stream.install(cx, index, Term::new(3), &state).expect("good");
    });
    assert!(pair.two.sent.is_empty());
    assert_eq!(pair.two.wait(), Duration::from_secs(5));
    assert_eq!(request_of(&mut pair.two).to, dead);
    // It does not answer; the next is asked after a rest.
    assert_eq!(pair.two.wait(), Duration::from_secs(5));
    assert_eq!(pair.two.wait(), Duration::ZERO);
    assert_eq!(pair.two.wait(), Duration::from_secs(5));
    pair.finish_catchup();
}

/// It may have the only copy, when its log is gone and its store is whole.
#[test]
fn a_replica_that_lost_its_log_serves_applied_messages() {
    let mut pair = catching_up(100);
    let asked = request_of(&mut pair.two);
    let (from, nothing) = (Some(asked.from), Index::ZERO);
    pair.one.with_stream(|stream, cx| {
        stream.handle_sync_request(cx, from, asked.reply, &asked.payload, nothing);
    });
    pair.finish_catchup();
}

#[test]
fn who_leads_and_lacks_messages_steps_down() {
    let mut pair = catching_up(100);
    pair.two.lead();
    assert!(matches!(&*pair.two.notices, [Notice::StepDown(_)]), "{:?}", pair.two.notices);
    pair.two.notices.clear();
    let me = pair.two.me;
    pair.two.with_stream(|stream, cx| stream.set_leader(cx, Some(me)));
    assert!(matches!(&*pair.two.notices, [Notice::StepDown(_)]), "{:?}", pair.two.notices);
}

#[test]
fn a_newer_snapshot_takes_the_place_of_the_older() {
    let mut pair = catching_up(100);
    let request = request_of(&mut pair.two);
    pair.two.receive(&message(&request, stored(&pair.one, 21)));
    pair.delete_all(21..40);
    pair.publish("s.1", "more").commit_alone();
    let (newer, state) = pair.one.snapshot();
    pair.two.install(newer, &state);
    let told = pair.two.sent.pop_front().expect("the server is told");
    assert_eq!(&told.payload[..], b"a newer snapshot has come");
    let request = pair.two.sent.front().expect("a request");
    let request = SyncRequest::decode(&request.payload, &pair.two.limits).expect("a request");
    assert_eq!((request.last.get(), request.min_applied), (101, newer));
}

#[test]
fn a_snapshot_that_cannot_be_read_changes_nothing() {
    let mut pair = behind(100);
    let state = pair.one.stream.state().to_bytes();
    let before = pair.two.stream.state();
    for bad in [Bytes::from_static(b"{"), Bytes::new(), state.slice(..state.len() - 3)] {
        let result =
            pair.two.with_stream(|s, cx| s.install(cx, Index::new(99), Term::new(3), &bad));
        assert!(result.is_err(), "{bad:?}");
        assert_eq!(pair.two.stream.state(), before);
        assert!(pair.two.stream.is_current());
    }
}

#[test]
fn a_restart_in_the_middle_begins_where_the_store_ends() {
    let mut pair = behind(3000);
    let (index, state) = pair.install_snapshot();
    pair.serve();
    for _ in 0..2000 {
        let sent = pair.one.sent.pop_front().expect("more than that");
        pair.two.receive(&sent);
    }
    let seen = pair.two.stream.catchup(pair.two.now).expect("it is under way");
    let last = pair.two.stream.state().last.get();
    // It had the first twenty before.
    assert_eq!((seen.done, seen.left, seen.retried.is_some()), (last - 20, 3000 - last, false));
    assert!(seen.bytes > 10 * seen.done && seen.phase.starts_with("requesting from "), "{seen:?}");
    pair.two.wait();
    let had = pair.two.stream.state().last;
    pair.two = pair.two.restart();
    assert_eq!(pair.two.stream.state().last, had);
    assert!(pair.two.stream.applied() < index);
    assert!(pair.two.step(|stream, cx| !stream.snapshot(cx)) || pair.two.stream.applied() < index);
    pair.one.sent.clear();
    pair.two.sent.clear();
    pair.two.notices.clear();
    pair.two.install(index, &state);
    pair.carry();
    assert_eq!(pair.two.notices.last(), Some(&Notice::CaughtUp));
    pair.assert_same();
}

/// Received messages fill blocks, and each is stored with a progress mark. If the mark covered the
/// message after its block, that message would count as deleted after a crash.
#[test]
fn wherever_the_power_is_cut_nothing_that_came_counts_as_deleted() {
    let mut pair = Pair::plain();
    let mut random = Random::new(1);
    for _ in 0..20 {
        // Compressible messages fill no block.
        let body: String = (0..6_000).map(|_| format!("{:016x}", random.bits())).collect();
        pair.publish("s.large", &body);
    }
    pair.commit_alone();
    let (index, state) = pair.one.snapshot();
    let catch_up = |leader: &mut Replica, follower: &mut Replica| {
        follower.install(index, &state);
        carry(leader, follower);
    };
    let mut whole = Replica::new("n2", Store::default());
    whole.changes_left = Some(1_000);
    catch_up(&mut pair.one, &mut whole);
    let changes = 1_000 - whole.changes_left.expect("it was set");
    assert!(changes > 4, "{changes} changes are too few for this test");
    for cut in 0..changes {
        pair.two = Replica::new("n2", Store::default());
        pair.two.changes_left = Some(cut);
        catch_up(&mut pair.one, &mut pair.two);
        pair.one.sent.clear();
        pair.two = pair.two.restart();
        let last = pair.two.store.mark.map_or(0, |mark| mark.last.get());
        let kept: Vec<_> = (1..=last).collect();
        assert_eq!(pair.two.kept(), kept, "the power was cut behind change {cut}");
        catch_up(&mut pair.one, &mut pair.two);
        pair.assert_same();
    }
}

#[test]
fn a_replica_that_is_catching_up_serves_no_reads() {
    let mut pair = catching_up(100);
    let request = RequestId::new(900);
    let read = |two: &mut Replica| {
        let bytes = ByteCount::new(1_000_000);
        two.with_stream(|stream, cx| stream.read(cx, request, Sequence::new(1), (1_000, bytes)));
    };
    read(&mut pair.two);
    assert_contains(pair.two.answer(900), "\"err_code\":10008");
    pair.two.answers.clear();
    pair.carry();
    read(&mut pair.two);
    assert!(pair.two.answer(900).starts_with("Messages"), "{}", pair.two.answer(900));
}

/// Fails if records wait for the store that a snapshot waits for.
#[test]
fn a_snapshot_that_waits_for_the_disk_keeps_nothing_from_being_applied() {
    let mut pair = Pair::plain();
    pair.publish("s.a", "first").commit();
    let before = pair.one.stream.applied();
    pair.one.hold_syncs = true;
    assert!(pair.one.with_stream(|stream, cx| stream.snapshot(cx)));
    let published = pair.publish("s.a", "second").id;
    pair.commit();
    assert!(
        pair.one.answered(published)
            && pair.one.stream.applied() > before
            && pair.one.notices.is_empty()
    );
    pair.one.release_syncs();
    assert!(matches!(pair.one.notices[..], [Notice::Snapshot { index, .. }] if index == before));
}

#[test]
fn no_snapshot_is_taken_in_the_middle_of_a_catchup() {
    let mut pair = behind(100);
    let (index, state) = pair.install_snapshot();
    assert!(!pair.two.with_stream(|stream, cx| stream.snapshot(cx)));
    pair.carry();
    let (again, data) = pair.two.snapshot();
    assert_eq!((again, data), (index, state));
}

#[test]
fn a_snapshot_that_came_before_the_store_was_read_waits() {
    let mut pair = behind(100);
    let (index, state) = pair.one.snapshot();
    pair.two = pair.two.restart();
    let mark = pair.two.store.mark;
    let me = pair.two.me;
    pair.two.stream = pair.two.step(|_, cx| new_stream(me, config(), cx));
    pair.two.install(index, &state);
    assert!(!pair.two.stream.is_catching_up());
    pair.two.with_stream(|stream, cx| stream.open(cx, mark, None, false));
    assert!(pair.two.stream.is_catching_up());
    pair.carry();
    assert_eq!(pair.two.notices, [Notice::Ready, Notice::CaughtUp]);
    pair.assert_same();
}

/// Lets deadlines pass until the replica reports something, which must contain `text`. Returns that time.
pub(crate) fn wait_for_report(replica: &mut Replica, text: &str) -> Duration {
    let (began, before) = (replica.now, replica.reports.len());
    while replica.reports.len() == before {
        replica.wait();
    }
    assert!(replica.reports[before].contains(text), "{:?}", replica.reports);
    replica.now.since(began)
}
