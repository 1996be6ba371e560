//! A stream is a function of its log. A replica that starts from a snapshot and a catchup ends the
//! same and can lead, wherever the log is cut, however far ahead the server is, however that got
//! its messages, and whatever the configuration was at opening.

use bytes::Bytes;
use jetwake::ids::Index;
use jetwake::internals::stream::Notice;
use jetwake::limits::Limits;
use jetwake::time::Duration;
use jetwake::wire::{
    BatchMessageView, DiscardPolicy, EntryKind, GoTime, StreamConfig, StreamMessageView,
    SubjectTransform,
};
use proptest::prelude::*;
use proptest::sample::Index as Choice;

use crate::rig::{Log, Replica, Store, assert_same, carry, config};

/// One thing that a client does.
#[derive(Clone, Debug)]
enum Act {
    Publish {
        subject: u8,
        size: u8,
    },
    Live {
        subject: u8,
        seconds: u8,
    },
    /// One that is stored once, and perhaps only behind the one of these before it.
    Named {
        subject: u8,
        id: u8,
        follows: bool,
    },
    /// One that sends others.
    Schedule {
        target: u8,
        seconds: u8,
        again: bool,
    },
    /// One of another stream, which is taken whatever its header says.
    Sourced {
        subject: u8,
        seconds: u8,
    },
    Rollup {
        subject: u8,
        all: bool,
    },
    Batch {
        size: u8,
    },
    Half,
    /// Entries that nats-server leaders propose and their replicas refuse.
    Refused,
    Delete(Choice),
    Purge {
        subject: u8,
        keep: u8,
    },
    PurgeBelow(Choice),
    PurgeBeyond,
    Wait {
        tenths: u8,
    },
    Configure(Box<StreamConfig>),
    Commit,
}

fn acts(kind: Kind, most: usize) -> impl Strategy<Value = Vec<Act>> {
    let act = prop_oneof![
        8 => (0..5_u8, 0..40_u8).prop_map(|(subject, size)| Act::Publish { subject, size }),
        3 => (0..5_u8, 1..9_u8).prop_map(|(subject, seconds)| Act::Live { subject, seconds }),
        6 => (0..5_u8, 0..8_u8, any::<bool>())
            .prop_map(|(subject, id, follows)| Act::Named { subject, id, follows }),
        2 => (0..5_u8, 1..4_u8, any::<bool>())
            .prop_map(|(target, seconds, again)| Act::Schedule { target, seconds, again }),
        1 => (0..5_u8, 1..9_u8).prop_map(|(subject, seconds)| Act::Sourced { subject, seconds }),
        1 => (0..5_u8, any::<bool>()).prop_map(|(subject, all)| Act::Rollup { subject, all }),
        1 => (1..6_u8).prop_map(|size| Act::Batch { size }),
        1 => Just(Act::Half),
        1 => Just(Act::Refused),
        3 => any::<Choice>().prop_map(Act::Delete),
        1 => (0..5_u8, 0..4_u8).prop_map(|(subject, keep)| Act::Purge { subject, keep }),
        1 => any::<Choice>().prop_map(Act::PurgeBelow),
        1 => Just(Act::PurgeBeyond),
        3 => (1..30_u8).prop_map(|tenths| Act::Wait { tenths }),
        2 => configs(kind).prop_map(|config| Act::Configure(Box::new(config))),
        6 => Just(Act::Commit),
    ];
    prop::collection::vec(act, 1..most)
}

/// The immutable settings of a stream.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Plain,
    Scheduling,
    Counting,
}

fn configs(kind: Kind) -> impl Strategy<Value = StreamConfig> {
    let bound = || prop_oneof![Just(-1_i64), 1..12_i64];
    let bounds = (bound(), bound(), prop_oneof![Just(-1_i64), 50..500_i64], any::<bool>());
    let transform = SubjectTransform { src: "s.*".into(), dest: "t.{{partition(2,1)}}".into() };
    let transform = prop_oneof![3 => Just(None), 1 => Just(Some(transform))];
    let times = (prop_oneof![Just(0_i64), 1..9_i64], 0..3_i64, prop_oneof![Just(0_i64), 1..4_i64]);
    (bounds, times, any::<bool>(), transform).prop_map(
        move |((messages, per_subject, bytes, new), (seconds, window, markers), ttl, transform)| {
            let counting = matches!(kind, Kind::Counting);
            StreamConfig {
                max_msgs: messages,
                max_msgs_per_subject: per_subject,
                // Schedules are larger.
                max_bytes: if matches!(kind, Kind::Scheduling) { -1 } else { bytes },
                discard: if new && !counting { DiscardPolicy::New } else { DiscardPolicy::Old },
                max_age: seconds * 1_000_000_000,
                duplicate_window: window * 1_000_000_000,
                allow_msg_ttl: ttl && !counting,
                subject_delete_marker_ttl: if counting { 0 } else { markers * 1_000_000_000 },
                allow_msg_counter: counting,
                allow_msg_schedules: matches!(kind, Kind::Scheduling),
                subject_transform: transform,
                allow_rollup_hdrs: true,
                allow_atomic: true,
                ..config()
            }
        },
    )
}

fn life(seconds: u8) -> String {
    if seconds == 8 { "never".into() } else { format!("{seconds}s") }
}

/// Publishes; where messages count, it is one more.
fn send(leader: &mut Replica, log: &mut Log, subject: u8, fields: &str, payload: &str) {
    let subject = format!("s.{subject}");
    if !leader.stream.config().allow_msg_counter {
        log.publish_with(leader, &subject, fields, payload);
        return;
    }
    let before = if fields.is_empty() { "" } else { "\r\n" };
    log.publish_with(leader, &subject, &format!("Nats-Incr: 1{before}{fields}"), "");
    // The sum may have had to be read.
    log.propose_own(leader);
}

/// Another leader goes: two entries that it had proposed stay in the log.
fn leave(leader: &mut Replica, log: &mut Log, entry: impl Fn(u64, StreamMessageView<'_>) -> Bytes) {
    log.commit_to(&mut [leader]);
    let state = leader.stream.state();
    for number in 1..=2 {
        let message = StreamMessageView {
            subject: b"s.0",
            payload: br#"{"val":"1"}"#,
            sequence: state.last.plus(state.failed + number - 1),
            timestamp: leader.now.as_timestamp(),
            ..StreamMessageView::default()
        };
        log.push_raw(EntryKind::Normal, &entry(number, message));
    }
    leader.step_down();
    log.commit_to(&mut [leader]);
    leader.lead();
}

/// Runs the steps on a leader, and returns the log, which has a record for each commit.
fn play(leader: &mut Replica, acts: &[Act], log: &mut Log) {
    let (mut batches, mut named) = (0, None);
    for act in acts {
        let last = leader.stream.state().last.get();
        let subject = |subject: u8| format!("s.{subject}");
        match act.clone() {
            Act::Publish { subject, size } => {
                send(leader, log, subject, "", &"x".repeat(usize::from(size)));
            }
            Act::Live { subject, seconds } => {
                send(leader, log, subject, &format!("Nats-TTL: {}", life(seconds)), "x");
            }
            Act::Named { subject, id, follows } => {
                let last = named.replace(id).filter(|_| follows);
                let last = last.map(|last| format!("\r\nNats-Expected-Last-Msg-Id: {last}"));
                let fields = format!("Nats-Msg-Id: {id}{}", last.unwrap_or_default());
                send(leader, log, subject, &fields, "x");
            }
            Act::Schedule { target, seconds, again } => {
                let time = GoTime::from_time(leader.now + Duration::from_secs(seconds.into()));
                let when = if again { format!("@every {seconds}s") } else { format!("@at {time}") };
                let fields = format!("Nats-Schedule: {when}\r\nNats-Schedule-Target: s.{target}");
                send(leader, log, 5 + seconds, &fields, "x");
            }
            Act::Sourced { subject: number, seconds } => {
                let fields = format!(
                    "Nats-TTL: {}\r\nNats-Incr: 2\r\nNats-Stream-Source: T {seconds}",
                    life(seconds)
                );
                log.source(leader, &subject(number), &fields, r#"{"val":"7"}"#);
            }
            Act::Configure(mut config) => {
                // That cannot be undone.
                config.allow_msg_ttl |= leader.stream.config().allow_msg_ttl;
                log.reconfigure(leader, &config);
            }
            Act::Rollup { subject, all } => {
                let rollup = if all { "Nats-Rollup: all" } else { "Nats-Rollup: sub" };
                send(leader, log, subject, rollup, "x");
            }
            Act::Batch { size } => {
                batches += 1;
                for number in 1..=size {
                    let commit = if number == size { "\r\nNats-Batch-Commit: 1" } else { "" };
                    let fields = format!(
                        "Nats-Batch-Id: b{batches}\r\nNats-Batch-Sequence: {number}{commit}"
                    );
                    send(leader, log, number, &fields, "x");
                }
            }
            Act::Half => leave(leader, log, |batch_sequence, message| {
                let (batch_id, commit) = (&b"half"[..], false);
                let part = BatchMessageView { batch_id, batch_sequence, commit, message };
                part.to_bytes().expect("short")
            }),
            Act::Refused => leave(leader, log, |number, message| {
                let header: &[u8] = match number {
                    1 => b"NATS/1.0\r\nNats-Msg-Id: a\r\n\r\n",
                    _ => b"NATS/1.0\r\nNats-Expected-Last-Msg-Id: b\r\n\r\n",
                };
                StreamMessageView { header, ..message }.to_bytes().expect("short")
            }),
            Act::Delete(choice) if last > 0 => {
                log.delete(leader, choice.index(last as usize) as u64 + 1);
            }
            Act::PurgeBelow(choice) if last > 0 => {
                log.purge(leader, "", choice.index(last as usize) as u64 + 1, 0);
            }
            Act::Delete(_) | Act::PurgeBelow(_) => {}
            Act::Purge { subject: number, keep } => {
                log.purge(leader, &subject(number), 0, u64::from(keep));
            }
            Act::PurgeBeyond => {
                log.purge(leader, "", last + 5, 0);
            }
            Act::Wait { tenths } => {
                log.commit_to(&mut [leader]);
                leader.pass(log, Duration::from_millis(u64::from(tenths) * 100));
            }
            Act::Commit => log.commit_to(&mut [leader]),
        }
    }
    log.commit_to(&mut [leader]);
}

fn replica(name: &str, config: &StreamConfig) -> Replica {
    let mut replica = Replica::with(name, Store::default(), config.clone(), Limits::default());
    replica.stream.reconfigure(config.clone(), 0);
    replica
}

/// The position at which a replica is caught up.
#[derive(Clone, Debug)]
struct Catchup {
    /// The length of its log.
    before: Choice,
    /// The index of the snapshot that it received.
    cut: Choice,
    /// The applied index of its server.
    ahead: Choice,
}

fn catchups() -> impl Strategy<Value = Catchup> {
    any::<[Choice; 3]>().prop_map(|[before, cut, ahead]| Catchup { before, cut, ahead })
}

impl Catchup {
    /// A snapshot of the first `most` records at most.
    fn places(&self, log: &Log, most: u64) -> [u64; 3] {
        let cut = self.cut.index(most as usize) as u64 + 1;
        let before = self.before.index(cut as usize) as u64;
        let behind = log.records.len() as u64 - cut;
        [before, cut, cut + self.ahead.index(behind as usize + 1) as u64]
    }
}

/// Gives a replica a snapshot of the first `cut` records, and the messages of a server; whether there can be
/// one there.
fn catch_up(log: &Log, replica: &mut Replica, cut: u64, server: &mut Replica) -> bool {
    let mut maker = self::replica("n1", &replica.config);
    log.feed_through(&mut maker, Index::new(cut));
    if !maker.with_stream(|stream, cx| stream.snapshot(cx)) {
        // In the middle of a batch.
        return false;
    }
    let snapshot = maker.notices.pop();
    let Some(Notice::Snapshot { index, data, .. }) = snapshot else { panic!("{snapshot:?}") };
    replica.install(index, &data);
    replica.with_stream(|stream, cx| stream.set_leader(cx, Some(server.me)));
    carry(server, replica);
    // A caught-up replica serves only once its state is exact, so the requester retries.
    log.feed(server);
    for _ in 0..4 {
        if replica.stream.is_current() {
            break;
        }
        replica.wait();
        carry(server, replica);
    }
    assert!(replica.stream.is_current(), "{:?}", replica.reports);
    true
}

/// A replica that has applied so much of the log, all of it or what follows on a catchup of its own.
fn server_at(log: &Log, config: &StreamConfig, index: u64, caught_up: Option<&Catchup>) -> Replica {
    let mut server = replica("n1", config);
    if let Some([before, cut, ahead]) = caught_up.map(|catchup| catchup.places(log, index)) {
        let mut first = replica("n3", config);
        log.feed_through(&mut first, Index::new(ahead));
        log.feed_through(&mut server, Index::new(before));
        catch_up(log, &mut server, cut, &mut first);
    }
    log.feed_through(&mut server, Index::new(index));
    server
}

/// The history of a stream.
#[derive(Clone, Debug)]
struct Story {
    config: StreamConfig,
    /// The assigned configuration when the others were opened.
    later: StreamConfig,
    acts: Vec<Act>,
    /// The steps after the caught-up replica becomes leader.
    more: Vec<Act>,
}

fn stories() -> impl Strategy<Value = Story> {
    let kinds =
        prop_oneof![3 => Just(Kind::Plain), 1 => Just(Kind::Scheduling), 1 => Just(Kind::Counting)];
    let story = |kind| (configs(kind), configs(kind), acts(kind, 120), acts(kind, 20));
    let told = |(config, later, acts, more)| Story { config, later, acts, more };
    kinds.prop_flat_map(story).prop_map(told)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(192))]

    #[test]
    fn any_split_of_the_log_gives_the_same(
        story in stories(),
        catchup in catchups(),
        servers in prop::option::of(catchups()),
        crash in any::<Choice>(),
    ) {
        let Story { config, later, acts, more } = story;
        let mut one = replica("n1", &config);
        one.lead();
        let mut log = Log::new();
        log.propose_own(&mut one);
        play(&mut one, &acts, &mut log);
        let records = log.records.len() as u64;
        let [before, cut, ahead] = catchup.places(&log, records);
        let mut two = replica("n2", &later);
        log.feed_through(&mut two, Index::new(before));
        let mut server = server_at(&log, &later, ahead, servers.as_ref());
        if !catch_up(&log, &mut two, cut, &mut server) {
            return Ok(());
        }
        let crash = cut + crash.index((records - cut) as usize + 1) as u64;
        log.feed_through(&mut two, Index::new(crash));
        let state = two.stream.state();
        two = two.restart();
        prop_assert_eq!(two.stream.state().messages, state.messages);
        log.feed(&mut two);
        assert_same(&one, &two);

        two.now = two.now.max(one.now);
        one.step_down();
        two.lead();
        log.propose_own(&mut two);
        play(&mut two, &more, &mut log);
        log.feed(&mut one);
        assert_same(&one, &two);
    }
}
