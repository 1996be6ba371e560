//! Defects that others had in their streams, each as a situation of ours, named after its number in the
//! list below. Those of the consensus are in `tests/raft/known_bugs.rs`.
//!
//! | # | defect | nats-server | test |
//! |---|---|---|---|
//! | 35 | retries run out, and the log is deleted | #5939, #5986 | here |
//! | 36 | messages are sent, or deleted, past the range that was asked for | #6038, #6213 | here |
//! | 37 | a leader that is behind on applies serves what is deleted later | #6216 | here |
//! | 38 | a node stops in the middle of a catchup, and makes a snapshot of what it lacks | #6459 | here |
//! | 39 | an early end of an old leader is accepted | #6943 | here |
//! | 40 | a skip out of order shifts every later sequence | #7400 | here |
//! | 41 | a leader that has to catch up with a snapshot does not pause | #8021 | here |
//! | 42 | what cannot be stored ends a catchup in silence | #8265 | `defect_42_who_has_a_full_disk_tells_who_serves_it_at_once` |
//! | 43 | a migration removes the old member before the catchup has ended | #8460 | `defect_43_the_remaining_member_fetches_missing_messages_from_the_leaving_one` in `tests/cluster/membership.rs` |
//! | 44 | a proposal that fails moves the sequence on | #8057 | `defect_44_a_proposal_that_is_not_taken_costs_no_sequence` |
//! | 45 | ids in flight outlive a change of the leader | #6486 | `defect_45_ids_in_flight_do_not_outlive_the_leadership` |
//! | 46 | one dead peer holds what all share | | `defect_46_concurrent_catchups_share_the_window_in_turn`, `defect_46_a_silent_follower_is_given_up_after_thirty_seconds` |
//! | 47 | a catchup is slow with many deletes | #6687, #7512, #4929, #4695 | here |
//! | 48 | a batch is abandoned and begun again in one record | #7316 | `defect_48_a_batch_that_is_begun_again_counts_from_its_new_beginning` |
//! | 49 | half a batch survives a change of the leader | #7321 | `defect_49_no_replica_stores_half_a_batch`, `defect_49_batches_that_are_gathered_go_with_the_leadership` |
//! | 50 | a batch that is applied is replayed behind a compaction | #7322 | `defect_50_a_start_in_the_middle_of_batches_stores_each_once` |
//! | 51 | a snapshot in the middle of a batch | 2025 | here |
//! | 52 | assets of newer versions are dropped | #7158 | `jetstream_cluster_offline_stream_and_consumer_after_downgrade` and others in `tests/meta/offline.rs` |
//! | 53 | healthy before the catchup is applied | #5976, #7535 | `defect_53_a_stream_is_healthy_when_group_and_messages_are_there` in `tests/cluster/stream.rs` |
//! | 54 | replicas begin with different messages when one removes what has ended | #3567, #3596 | `defect_54_replicas_begin_with_the_same_message_whenever_their_timers_fire` |

use bytes::Bytes;
use jetwake::ids::{Index, PeerId, Sequence};
use jetwake::internals::stream::Notice;
use jetwake::subject::{Kind, Subject};
use jetwake::wire::{DeleteRange, Op, StreamConfig, StreamMessageView, SyncRequest};

use crate::catchup::{behind, catching_up, message, request_of, stored};
use crate::rig::{Pair, Replica, Sent, Store, carry, config};

#[test]
fn defect_35_a_catchup_that_fails_again_and_again_gives_nothing_up() {
    let mut pair = catching_up(100);
    let before = (pair.two.kept(), pair.two.stream.applied());
    for _ in 0..20 {
        pair.two.wait();
    }
    let asked = pair.two.sent.drain(..).filter(|sent| matches!(kind(&sent.subject), Kind::Sync(_)));
    assert!(asked.count() > 6, "more than twice as often as before it rests");
    assert_eq!((pair.two.kept(), pair.two.stream.applied()), before);
    assert!(pair.two.step(|stream, cx| stream.paused(cx)) && pair.two.notices.is_empty());
    while pair.two.sent.is_empty() {
        pair.two.wait();
    }
    pair.finish_catchup();
}

/// The first and last sequence of everything that a catchup carries, the end left out.
fn spans(sent: impl IntoIterator<Item = Bytes>, one: &Replica) -> Vec<(u64, u64)> {
    let span = |payload: &Bytes| match Op::of(payload).expect("it is not empty") {
        Op::DeleteRange => {
            let range = DeleteRange::decode(payload, &one.limits).expect("a range");
            (range.first.get(), range.last().expect("not empty").get())
        }
        _ => {
            let mut unpacked = Vec::new();
            let view = StreamMessageView::decode(payload, &mut unpacked, &one.limits);
            let sequence = view.expect("a message").sequence.get();
            (sequence, sequence)
        }
    };
    sent.into_iter().filter(|payload| !payload.is_empty()).map(|payload| span(&payload)).collect()
}

/// Serves a range to a peer that does not ask for a state, and takes what is sent.
pub(crate) fn served(one: &mut Replica, first: u64, last: u64) -> Vec<Bytes> {
    let request = SyncRequest {
        peer: Some(PeerId::from_name("n2")),
        first: Sequence::new(first),
        last: Sequence::new(last),
        delete_ranges: true,
        min_applied: Index::ZERO,
        ..SyncRequest::default()
    };
    let (from, inbox) = (request.peer, Some(Subject::from_static("$JSC.R.abcdefgh")));
    let (log, payload) = (one.stream.applied(), request.to_bytes());
    one.with_stream(|stream, cx| stream.handle_sync_request(cx, from, inbox, &payload, log));
    let mut payloads = Vec::new();
    while let Some(sent) = one.sent.pop_front() {
        if let Some(Kind::SyncAck { token, bytes }) = sent.reply.as_ref().and_then(Kind::parse) {
            let bytes = bytes.expect("the bytes");
            one.with_stream(|stream, cx| {
                stream.handle_catchup_ack(cx, token, bytes, &Bytes::new());
            });
        }
        payloads.push(sent.payload);
    }
    payloads
}

fn kind(subject: &Subject) -> Kind {
    Kind::parse(subject).expect("a subject of ours")
}

/// A leader with so many messages of one subject.
fn leader_with(messages: u64) -> Pair {
    let mut pair = Pair::plain();
    pair.publish_many("s.1", "x", messages).commit_alone();
    pair
}

#[test]
fn defect_36_nothing_past_the_range_is_sent_or_taken_or_deleted() {
    let mut pair = leader_with(100);
    // A run of deletes begins in the range and ends behind it.
    pair.delete_all(45..=60).commit_alone();
    let sent = served(&mut pair.one, 21, 50);
    assert_eq!(sent.last(), Some(&Bytes::new()), "the end");
    let spans = spans(sent, &pair.one);
    assert_eq!((spans[0].0, spans.last()), (21, Some(&(45, 50))));

    let mut pair = catching_up(100);
    let request = request_of(&mut pair.two);
    let past = DeleteRange::new(Sequence::new(21), 81);
    pair.two.receive(&message(&request, past.to_bytes()));
    assert_eq!(pair.two.stream.state().last.get(), 20, "none of it");
    assert!(pair.two.reports.last().is_some_and(|why| why.contains("sequence 101 is beyond 100")));
}

#[test]
fn defect_37_a_leader_that_is_behind_on_applies_serves_when_it_is_not() {
    let mut pair = leader_with(30);
    let mut behind = Replica::new("n3", Store::default());
    pair.log.feed(&mut behind);
    pair.delete(25).commit_alone();
    let (index, state) = pair.one.snapshot();
    // It leads now, and has not applied the delete that the snapshot includes.
    behind.lead();
    pair.two.install_from(behind.me, index, &state);
    let request = request_of(&mut pair.two);
    let (from, reply) = (Some(pair.two.me), request.reply);
    let last = index;
    let payload = request.payload;
    behind.with_stream(|stream, cx| stream.handle_sync_request(cx, from, reply, &payload, last));
    assert!(behind.sent.is_empty(), "message 25 is there, and must not be sent");
    pair.log.feed(&mut behind);
    carry(&mut behind, &mut pair.two);
    assert_eq!(pair.two.notices, [Notice::CaughtUp]);
    pair.assert_same();
}

#[test]
fn defect_38_a_node_that_stops_in_a_catchup_makes_no_snapshot_of_what_it_lacks() {
    let mut pair = behind(100);
    let (index, state) = pair.install_snapshot();
    let request = request_of(&mut pair.two);
    pair.two.receive(&message(&request, stored(&pair.one, 21)));
    assert!(!pair.two.with_stream(|stream, cx| stream.snapshot(cx)));
    pair.two = pair.two.restart();
    assert!(pair.two.stream.applied() < index, "it stands where it stood before");
    pair.two.install(index, &state);
    assert!(!pair.two.with_stream(|stream, cx| stream.snapshot(cx)));
    pair.carry();
    pair.assert_same();
}

#[test]
fn defect_39_an_end_of_an_old_leader_ends_nothing() {
    let mut pair = catching_up(100);
    let old = request_of(&mut pair.two);
    pair.follow("n3");
    let asked = request_of(&mut pair.two);
    let end = |request| Sent { reply: None, ..message(request, Bytes::new()) };
    pair.two.receive(&end(&old));
    pair.two.receive(&Sent { from: pair.one.me, ..end(&asked) });
    assert!(
        pair.two.stream.is_catching_up()
            && pair.two.reports.iter().all(|why| !why.contains("the end"))
    );
    // Nor does one from the requested server, before all messages have arrived.
    pair.two.receive(&end(&asked));
    assert!(pair.two.stream.is_catching_up());
    crate::catchup::wait_for_report(&mut pair.two, "sequence 21 did not arrive");
    pair.two.sent.clear();
    pair.follow("n1");
    pair.two.wait();
    pair.carry();
    pair.assert_same();
}

#[test]
fn defect_40_a_skip_out_of_order_shifts_nothing() {
    let mut pair = catching_up(100);
    let request = request_of(&mut pair.two);
    let skip = StreamMessageView::skip(Sequence::new(22)).to_bytes().expect("short");
    pair.two.receive(&message(&request, skip));
    assert_eq!(pair.two.stream.state().last.get(), 20);
    crate::catchup::wait_for_report(&mut pair.two, "sequence 21 did not arrive");
    pair.two.receive(&message(&request, stored(&pair.one, 21)));
    assert_eq!(pair.two.stream.state().last.get(), 20, "nothing more is taken of that catchup");
    pair.two.wait();
    pair.carry();
    pair.assert_same();
}

#[test]
fn defect_41_a_leader_that_has_to_catch_up_pauses_and_leads_no_longer() {
    let mut pair = behind(100);
    let (index, state) = pair.one.snapshot();
    pair.two.lead();
    pair.two.install_from(pair.two.me, index, &state);
    assert!(pair.two.notices.iter().any(|notice| matches!(notice, Notice::StepDown(_))));
    assert!(pair.two.step(|stream, cx| stream.paused(cx)), "nothing is applied on top of a hole");
    pair.follow("n1");
    pair.carry();
    pair.assert_same();
}

#[test]
fn defect_47_what_is_sent_grows_with_the_messages_and_not_with_the_deletes() {
    let mut pair = leader_with(3_000);
    pair.delete_all(10..=2_990).commit();
    let sent = served(&mut pair.one, 1, 3_000);
    // Nine messages, one range, ten messages, and the end.
    assert_eq!(sent.len(), 21);
    let spans = spans(sent, &pair.one);
    assert!(spans.contains(&(10, 2_990)), "{spans:?}");
}

#[test]
fn defect_51_no_snapshot_is_taken_in_the_middle_of_a_batch() {
    let mut pair = Pair::new(&StreamConfig { allow_atomic: true, ..config() });
    pair.log.split_after = Some(1);
    pair.publish("s.1", "before");
    let part =
        |number, commit: &str| format!("Nats-Batch-Id: b\r\nNats-Batch-Sequence: {number}{commit}");
    pair.publish_with("s.1", &part(1, ""), "x");
    pair.publish_with("s.1", &part(2, "\r\nNats-Batch-Commit: 1"), "y");
    pair.log.commit();

    // One record holds one entry: the first is whole, the second half a batch.
    pair.log.feed_through(&mut pair.two, Index::new(2));
    assert_eq!(pair.two.stream.state().last.get(), 1, "half a batch is not visible");
    assert!(!pair.two.with_stream(|stream, cx| stream.snapshot(cx)));
    pair.log.feed(&mut pair.two);
    pair.log.feed(&mut pair.one);
    assert!(pair.two.with_stream(|stream, cx| stream.snapshot(cx)));
    pair.assert_same();
}
