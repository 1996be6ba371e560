//! The network between the machines, with delays, losses, duplicates, reordering, one-way cuts and
//! clogs.
//!
//! It models only links. Each process has its own [`Subscriptions`].

use core::fmt;
use core::ops::Range;
use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use jetwake::subject::Subject;
use jetwake::time::{Duration, Time};
use smallvec::SmallVec;

use crate::dice::{Dice, PerMillion};

/// The prefix of the subjects of stream catchup acks.
const CATCHUP_ACKS: &[u8] = b"$JSC.ACK.";
/// The prefix of the subjects of vote requests.
const VOTE_REQUESTS: &[u8] = b"$NRG.V.";
/// The number of recent vote requests that are kept for replays.
const OLD_VOTE_REQUESTS: usize = 30;
/// The prefixes of the inboxes of log catchups and of stream catchups.
const CATCHUPS: [&[u8]; 2] = [b"$NRG.CR.", b"$JSC.R."];
/// The chance that a catchup's message is kept for replays, and the number of recent ones that are
/// kept.
const KEPT_OF_CATCHUPS: (PerMillion, usize) = (300_000, 100);
/// The chance that any message is kept for replays.
const REMEMBERED: PerMillion = 50_000;
/// The number of such messages. A new one replaces a random one.
const OLD_MESSAGES: usize = 500;

/// The index of a machine, starting at zero. It displays as its node's name: `n1`, `n2` and so on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Machine(pub usize);

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0 + 1)
    }
}

/// The behaviour of all links. Chances are in parts per million.
#[derive(Clone, Debug)]
pub struct NetworkConditions {
    /// The latency of a message.
    pub delay: Range<Duration>,
    /// The chance that a message is lost.
    pub drops: PerMillion,
    /// The chance that a message is duplicated.
    pub doubles: PerMillion,
    /// The chance that a message is delayed, so that later ones overtake it.
    pub overtaken: PerMillion,
    /// The maximum delay of such a message.
    pub held_up: Duration,
    /// The maximum delay of a duplicate, which may arrive after a restart.
    pub stale: Duration,
    /// The bandwidth of each link, or zero for no limit.
    pub bytes_per_second: u64,
    /// Whether the transport identifies the sender of each message.
    pub names_senders: bool,
}

impl Default for NetworkConditions {
    fn default() -> Self {
        Self {
            delay: Duration::from_micros(50)..Duration::from_micros(1_000),
            drops: 0,
            doubles: 0,
            overtaken: 0,
            held_up: Duration::from_millis(50),
            stale: Duration::from_secs(5),
            bytes_per_second: 0,
            names_senders: true,
        }
    }
}

/// A message in flight.
#[derive(Clone, Debug)]
pub struct Envelope {
    pub from: Machine,
    pub to: Machine,
    pub subject: Subject,
    pub reply: Option<Subject>,
    pub payload: Bytes,
}

/// The fate of a message on a link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Passage {
    /// The arrival time of each copy. It is empty if the message is lost.
    pub arrivals: SmallVec<Time, 2>,
    /// Whether it was dropped at random, and not by a cut.
    pub dropped: bool,
}

/// The links between all machines, one for each direction.
#[derive(Debug)]
pub struct Network {
    pub conditions: NetworkConditions,
    /// The subject prefixes whose messages are all lost.
    pub muted: Vec<Bytes>,
    /// The machines whose stream catchup acks are all lost.
    without_acks: BTreeSet<Machine>,
    /// A sample of the sent messages, for replays.
    old: Vec<Envelope>,
    /// The recent vote requests, which the sample would rarely include.
    old_vote_requests: VecDeque<Envelope>,
    /// A sample of the recent catchup messages, which a replay may deliver to a later catchup.
    old_catchups: VecDeque<Envelope>,
    old_dice: Dice,
    dice: Dice,
    machines: usize,
    links: Vec<Link>,
    /// The arrival of the last message that a slow link has queued. Mending the link does not hasten it.
    backlog_until: Time,
}

#[derive(Clone, Debug, Default)]
struct Link {
    cut: bool,
    /// The extra latency and the bytes per second of a slow link.
    slow: Option<(Duration, u64)>,
    clogged_until: Time,
    last_arrival: Time,
}

impl Network {
    pub fn new(machines: usize, conditions: NetworkConditions, mut dice: Dice) -> Self {
        Self {
            conditions,
            muted: Vec::new(),
            without_acks: BTreeSet::new(),
            old: Vec::new(),
            old_vote_requests: VecDeque::new(),
            old_catchups: VecDeque::new(),
            old_dice: dice.fork(),
            dice,
            machines,
            links: vec![Link::default(); machines * machines],
            backlog_until: Time::ZERO,
        }
    }

    fn link(&mut self, from: Machine, to: Machine) -> &mut Link {
        &mut self.links[from.0 * self.machines + to.0]
    }

    pub fn is_cut(&self, from: Machine, to: Machine) -> bool {
        self.links[from.0 * self.machines + to.0].cut
    }

    pub(crate) const fn backlog_until(&self) -> Time {
        self.backlog_until
    }

    /// Cuts one direction of a link. Messages in flight are lost.
    pub fn cut(&mut self, from: Machine, to: Machine) {
        self.link(from, to).cut = true;
    }

    /// Restores one direction of a link.
    pub fn mend(&mut self, from: Machine, to: Machine) {
        *self.link(from, to) = Link::default();
    }

    /// Restores every link.
    pub fn mend_all(&mut self) {
        self.links.fill(Link::default());
    }

    /// Delays every message on a link until a time, at which all arrive.
    pub fn clog(&mut self, from: Machine, to: Machine, until: Time) {
        self.link(from, to).clogged_until = until;
    }

    /// Adds latency to a link, and limits its bandwidth.
    pub fn slow(&mut self, from: Machine, to: Machine, delay: Duration, bytes_per_second: u64) {
        self.link(from, to).slow = Some((delay, bytes_per_second));
    }

    /// Whether all messages from a machine to a subject are lost.
    pub fn mutes(&self, from: Machine, subject: &Subject) -> bool {
        let bytes = subject.as_bytes();
        self.muted.iter().any(|prefix| bytes.starts_with(prefix))
            || self.without_acks.contains(&from) && bytes.starts_with(CATCHUP_ACKS)
    }

    /// Drops every stream catchup ack that a machine sends.
    pub fn lose_acks_of(&mut self, machine: Machine) {
        self.without_acks.insert(machine);
    }

    /// Undoes [`lose_acks_of`](Self::lose_acks_of).
    pub fn hear_acks_of(&mut self, machine: Machine) {
        self.without_acks.remove(&machine);
    }

    /// Keeps some messages for replays.
    pub fn remember(&mut self, envelope: &Envelope) {
        if envelope.subject.as_bytes().starts_with(VOTE_REQUESTS) {
            keep_recent(&mut self.old_vote_requests, OLD_VOTE_REQUESTS, envelope);
        }
        let (chance, most) = KEPT_OF_CATCHUPS;
        let of_catchup = |prefix: &&[u8]| envelope.subject.as_bytes().starts_with(prefix);
        if CATCHUPS.iter().any(of_catchup) && self.old_dice.chance(chance) {
            keep_recent(&mut self.old_catchups, most, envelope);
        }
        if !self.old_dice.chance(REMEMBERED) {
            return;
        }
        if self.old.len() < OLD_MESSAGES {
            self.old.push(envelope.clone());
        } else {
            let place = self.old_dice.place(OLD_MESSAGES);
            self.old[place] = envelope.clone();
        }
    }

    pub(crate) fn forget_old_messages(&mut self) {
        self.old.clear();
        self.old_vote_requests.clear();
        self.old_catchups.clear();
    }

    /// Draws an earlier message. A quarter of the draws prefer a vote request, and a quarter a
    /// catchup's message.
    pub fn old_message(&self, dice: &mut Dice) -> Option<&Envelope> {
        let rare = match dice.below(4) {
            0 => self.old_vote_requests.get(dice.place(self.old_vote_requests.len())),
            1 => self.old_catchups.get(dice.place(self.old_catchups.len())),
            _ => None,
        };
        rare.or_else(|| dice.pick(&self.old))
    }

    /// Decides the fate of a message of this size.
    pub fn pass(&mut self, now: Time, from: Machine, to: Machine, bytes: usize) -> Passage {
        if self.is_cut(from, to) {
            return Passage::default();
        }
        if self.dice.chance(self.conditions.drops) {
            return Passage { dropped: true, ..Passage::default() };
        }
        let mut arrivals = SmallVec::from([self.arrival(now, from, to, bytes)]);
        if self.dice.chance(self.conditions.doubles) {
            let stale = Duration::ZERO..self.conditions.stale;
            arrivals.push(arrivals[0] + self.dice.duration(&stale));
        }
        Passage { arrivals, dropped: false }
    }

    fn arrival(&mut self, now: Time, from: Machine, to: Machine, bytes: usize) -> Time {
        let conditions = &self.conditions;
        let mut travels = self.dice.duration(&conditions.delay);
        let slow = self.links[from.0 * self.machines + to.0].slow;
        if let Some((delay, bytes_per_second)) = slow {
            let nanos = bytes as u64 * 1_000_000_000 / bytes_per_second.max(1);
            let link = self.link(from, to);
            // Messages queue, so each delays the next.
            link.last_arrival = link.last_arrival.max(now + travels + delay);
            link.last_arrival = link.last_arrival + Duration::from_nanos(nanos);
            let arrival = link.last_arrival;
            self.backlog_until = self.backlog_until.max(arrival);
            return arrival;
        }
        if let Some(nanos) = (bytes as u64 * 1_000_000_000).checked_div(conditions.bytes_per_second)
        {
            travels += Duration::from_nanos(nanos);
        }
        if self.dice.chance(conditions.overtaken) {
            let held_up = Duration::ZERO..conditions.held_up;
            return now + travels + self.dice.duration(&held_up);
        }
        let link = self.link(from, to);
        link.last_arrival = (now + travels).max(link.last_arrival).max(link.clogged_until);
        link.last_arrival
    }
}

fn keep_recent(recent: &mut VecDeque<Envelope>, most: usize, envelope: &Envelope) {
    recent.push_back(envelope.clone());
    recent.drain(..recent.len().saturating_sub(most));
}

/// The subscriptions of one process.
#[derive(Clone, Debug, Default)]
pub struct Subscriptions {
    literals: BTreeSet<Bytes>,
    /// The subjects that end in `.*`, without that suffix.
    prefixes: BTreeSet<Bytes>,
}

impl Subscriptions {
    /// Subscribes.
    ///
    /// # Errors
    /// The subject is invalid, or is already subscribed.
    pub fn add(&mut self, subject: &Subject) -> Result<(), String> {
        let (set, key) = self.place(subject)?;
        if set.insert(key) { Ok(()) } else { Err(format!("subscribes to {subject} twice")) }
    }

    /// Unsubscribes.
    ///
    /// # Errors
    /// The subject is not subscribed.
    pub fn remove(&mut self, subject: &Subject) -> Result<(), String> {
        let (set, key) = self.place(subject)?;
        if set.remove(&key) {
            Ok(())
        } else {
            Err(format!("unsubscribes from {subject}, to which it does not listen"))
        }
    }

    fn place(&mut self, subject: &Subject) -> Result<(&mut BTreeSet<Bytes>, Bytes), String> {
        let bytes = subject.as_bytes();
        let (set, key) = match bytes.strip_suffix(b".*") {
            Some(prefix) => (&mut self.prefixes, bytes.slice_ref(prefix)),
            None => (&mut self.literals, bytes.clone()),
        };
        if is_literal(&key) { Ok((set, key)) } else { Err(format!("listens to {subject}")) }
    }

    /// Whether a subscription matches this subject.
    pub fn hear(&self, subject: &Subject) -> bool {
        let bytes = subject.as_bytes();
        self.literals.contains(bytes)
            || bytes
                .iter()
                .rposition(|byte| *byte == b'.')
                .is_some_and(|dot| self.prefixes.contains(&bytes[..dot]))
    }
}

/// Whether a subject is valid for sending: tokens of visible ASCII characters, without wildcards.
pub(crate) fn is_literal(subject: &[u8]) -> bool {
    let (Some((first, rest)), Some(last)) = (subject.split_first(), subject.last()) else {
        return false;
    };
    // No early exit, so that the compiler can vectorize the loop.
    let visible = subject.iter().fold(true, |so_far, byte| {
        so_far & byte.is_ascii_graphic() & (*byte != b'*') & (*byte != b'>')
    });
    let empty_token = subject
        .iter()
        .zip(rest)
        .fold(false, |so_far, (byte, next)| so_far | (*byte == b'.') & (*next == b'.'));
    visible && !empty_token && *first != b'.' && *last != b'.'
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Machine = Machine(0);
    const B: Machine = Machine(1);

    fn network(change: impl FnOnce(&mut NetworkConditions)) -> Network {
        let mut conditions = NetworkConditions::default();
        change(&mut conditions);
        Network::new(2, conditions, Dice::new(1))
    }

    #[test]
    fn a_link_keeps_the_order_and_a_cut_affects_one_direction() {
        let mut network = network(|_| ());
        let mut before = Time::ZERO;
        for nanos in 0..1000 {
            let passage = network.pass(Time::from_nanos(nanos), A, B, 100);
            assert!(passage.arrivals.len() == 1 && passage.arrivals[0] >= before);
            before = passage.arrivals[0];
        }
        network.cut(A, B);
        assert_eq!(network.pass(Time::ZERO, A, B, 1), Passage::default());
        assert_eq!(network.pass(Time::ZERO, B, A, 1).arrivals.len(), 1);
        network.mend_all();
        assert_eq!(network.pass(Time::ZERO, A, B, 1).arrivals.len(), 1);
    }

    #[test]
    fn drops_duplicates_and_reordering_have_the_configured_rates() {
        let mut network = network(|conditions| {
            conditions.drops = 100_000;
            conditions.doubles = 100_000;
            conditions.overtaken = 100_000;
        });
        let mut counts = [0; 4];
        let mut before = Time::ZERO;
        for micros in 0..10_000_u64 {
            let passage = network.pass(Time::from_nanos(micros * 1000), A, B, 1);
            counts[passage.arrivals.len()] += 1;
            if let Some(first) = passage.arrivals.first() {
                counts[3] += usize::from(*first < before);
                before = *first;
            }
        }
        assert!((800..1200).contains(&counts[0]), "{counts:?}");
        assert!((700..1100).contains(&counts[2]), "{counts:?}");
        assert!(counts[3] > 300, "{counts:?}");
    }

    #[test]
    fn a_clogged_link_lets_everything_through_at_once() {
        let mut network = network(|_| ());
        let until = Time::from_nanos(1_000_000_000);
        network.clog(A, B, until);
        for _ in 0..3 {
            assert_eq!(network.pass(Time::ZERO, A, B, 1).arrivals[..], [until]);
        }
    }

    #[test]
    fn subscriptions_match_literals_and_a_final_wildcard() {
        let mut heard = Subscriptions::default();
        let subject = |text: &str| Subject::from(text.to_string());
        heard.add(&subject("$NRG.AE.g")).unwrap();
        heard.add(&subject("$JSC.ACK.abc.*")).unwrap();
        for (text, expected) in [
            ("$NRG.AE.g", true),
            ("$NRG.AE.h", false),
            ("$JSC.ACK.abc.17", true),
            ("$JSC.ACK.abc.17.18", false),
            ("$JSC.ACK.abc", false),
        ] {
            assert_eq!(heard.hear(&subject(text)), expected, "{text}");
        }
        assert!(heard.add(&subject("$NRG.AE.g")).is_err());
        assert!(heard.remove(&subject("$JSC.ACK.abd.*")).is_err());
        heard.remove(&subject("$JSC.ACK.abc.*")).unwrap();
        assert!(!heard.hear(&subject("$JSC.ACK.abc.17")));
        for bad in ["a..b", "a.*.b", "a.>", "", "a b"] {
            assert!(heard.add(&subject(bad)).is_err(), "{bad}");
        }
    }
}
