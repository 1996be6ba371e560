//! Both sides of a catchup, on a network that never stops losing, duplicating and delaying messages.

use jetwake::event::{Damage, Failure};
use jetwake::ids::GroupId;
use jetwake::internals::Random;

use super::*;

/// The time within which the catchup must end. It allows for several lost requests in a row.
const PATIENCE: Duration = Duration::from_secs(200);

/// The messages on their way, by their arrival and number, each with whether the leader gets it.
struct Network {
    random: Random,
    /// The chances that a message is lost, and that it is duplicated, in parts per million.
    lost: u64,
    duplicated: u64,
    jitter: Duration,
    flying: BTreeMap<(Time, u64), (bool, Sent)>,
    count: u64,
}

impl Network {
    /// The committed inputs depend on these draws.
    fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.random.bits()) * u128::from(bound)) >> 64) as u64
    }

    fn draws(&mut self, chance: u64) -> bool {
        chance > 0 && self.below(1_000_000) < chance
    }

    fn send(&mut self, now: Time, to_leader: bool, all: Vec<Sent>) {
        for sent in all {
            let copies = u8::from(!self.draws(self.lost)) + u8::from(self.draws(self.duplicated));
            for _ in 0..copies {
                self.count += 1;
                let arrival = now + Duration::from_nanos(self.below(self.jitter.as_nanos() as u64));
                self.flying.insert((arrival, self.count), (to_leader, sent.clone()));
            }
        }
    }
}

/// The input gives the faults, with up to a tenth of the messages lost, then the window, a seed, and the stream.
pub fn catchup_network(input: &[u8]) {
    let Some((&[lost, duplicated, jitter, window, seed], stream)) = input.split_first_chunk()
    else {
        return;
    };
    let mut settings = settings();
    settings.limits.load = ByteCount::new(500);
    settings.limits.stream_catchup_bytes = ByteCount::new(1 + 100 * u64::from(window));
    let mut config = side_config(&settings, 1);
    config.me = PeerId::from_name("n2");
    let empty = Snapshot::new(Index::ZERO, Term::ZERO, StreamState::default());
    let mut leader =
        Alone::new(catchup::Leader::new(config, empty).expect("valid limits"), settings.clone());
    let mut network = Network {
        random: Random::new(seed.into()),
        lost: 400 * u64::from(lost),
        duplicated: 2000 * u64::from(duplicated),
        jitter: Duration::from_micros(1 + u64::from(jitter).pow(2)),
        flying: BTreeMap::new(),
        count: 0,
    };
    // Each catchup after the first also compares what the follower has.
    let mut store = Store::default();
    for (round, changes) in (2..5).zip(stream.chunks(STEPS / 3)) {
        for &change in changes {
            match change % 4 {
                0 => leader.delete(Sequence::new(u64::from(change / 4))),
                _ => leader.publish(&vec![change; change.into()]),
            }
        }
        let snapshot = leader.advance();
        let mut follower = follow(&leader, round, store, &snapshot);
        run(&mut leader, &mut follower, &mut network);
        assert_eq!(follower.side.status(), Status::Done);
        assert_eq!(follower.durable.messages, leader.store.messages);
        store = follower.durable;
    }
    end_badly(seed, &mut leader, store, &mut network);
    leader.wait(PATIENCE);
    assert_eq!(leader.in_flight(), 0);
}

fn follow(
    leader: &Alone<catchup::Leader>,
    seed: u64,
    store: Store,
    snapshot: &Snapshot,
) -> Alone<catchup::Follower> {
    let disk = Opened { store: store.mark, ..Opened::default() };
    let config = side_config(&leader.settings, seed);
    let side = catchup::Follower::new(leader.now, config, &disk, snapshot);
    let mut follower = Alone::new(side.expect("a valid snapshot"), leader.settings.clone());
    follower.now = leader.now;
    follower.durable = store.clone();
    follower.store = store;
    follower.heartbeat();
    follower
}

/// Runs a last catchup in which something else goes wrong. Its status must say so.
fn end_badly(
    kind: u8,
    leader: &mut Alone<catchup::Leader>,
    mut store: Store,
    network: &mut Network,
) {
    (0..20).for_each(|_| leader.publish(&[kind; 100]));
    let snapshot = leader.advance();
    let last = snapshot.state.last;
    let is_expected: fn(Status<'_>) -> bool = match kind % 6 {
        0 => {
            let Some((at, record)) = store.messages.iter_mut().next_back() else { return };
            *record = message(at.get(), b"of another stream");
            |status| status == Status::Differs
        }
        1 => {
            leader.store.messages.insert(last, "junk".into());
            |status| matches!(status, Status::Failed(why) if why.contains("is invalid"))
        }
        2 => {
            leader.delete(last);
            |status| matches!(status, Status::Overtaken(_))
        }
        3 => {
            // The store is ahead of the snapshot, and has a message that the leader has never had.
            leader.publish(b"later");
            let later = leader.advance();
            let mut ahead = follow(leader, 5, store, &later);
            run(leader, &mut ahead, network);
            store = ahead.durable;
            store.messages.insert(later.state.last, message(later.state.last.get(), b"other"));
            |status| status == Status::Differs
        }
        4 => return fail_store(leader, store, &snapshot),
        _ => {
            // Only the comparison reads this message.
            let Some(at) = store.messages.keys().next() else { return };
            leader.store.messages.insert(*at, "junk".into());
            |status| matches!(status, Status::Failed(why) if why.contains("is invalid"))
        }
    };
    let mut follower = follow(leader, 6, store, &snapshot);
    run(leader, &mut follower, network);
    assert!(is_expected(follower.side.status()), "{:?}", follower.side.status());
}

/// A follower whose store fails after its request tells the leader to stop.
fn fail_store(leader: &mut Alone<catchup::Leader>, store: Store, snapshot: &Snapshot) {
    leader.wait(PATIENCE);
    leader.sent();
    let mut follower = follow(leader, 6, store, snapshot);
    let damage = Damage { file: "store".into(), offset: None, what: "gone".into() };
    let failed = Event::StoreFailed { group: GroupId(0), failure: Failure::Io(damage) };
    follower.side.handle(follower.now, failed);
    assert!(matches!(follower.side.status(), Status::Failed(_)));
    for _ in 0..2 {
        deliver(follower.sent(), leader);
        deliver(leader.sent(), &mut follower);
    }
    assert_eq!(leader.in_flight(), 0);
}

fn deliver(all: Vec<Sent>, to: &mut impl Replica) {
    for Sent { subject, reply, payload, .. } in all {
        to.receive(None, subject, reply, payload);
    }
}

fn run(
    leader: &mut Alone<catchup::Leader>,
    follower: &mut Alone<catchup::Follower>,
    network: &mut Network,
) {
    let end = leader.now + PATIENCE;
    while follower.side.status() == Status::CatchingUp && leader.now < end {
        network.send(leader.now, false, leader.sent());
        network.send(leader.now, true, follower.sent());
        let arrival = network.flying.keys().next().map(|(time, _)| *time);
        let next = arrival.into_iter().chain(follower.side.deadline()).min();
        let pause = next.expect("the follower waits for something").since(leader.now);
        leader.wait(pause);
        follower.wait(pause);
        let Some(entry) = network.flying.first_entry().filter(|it| it.key().0 <= leader.now) else {
            continue;
        };
        match entry.remove() {
            (true, sent) => deliver(vec![sent], leader),
            (false, sent) => deliver(vec![sent], follower),
        }
    }
}
