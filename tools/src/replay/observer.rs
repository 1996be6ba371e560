//! A member that only observes: a node of ours in one group, to which a recording is played.
//!
//! It has a disk and a machine that do at once what they are asked to, and nobody hears what it says.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use jetwake::command::{Command, LogChange, Report};
use jetwake::config::{Config, GroupConfig, GroupKind};
use jetwake::event::{Event, Opened, RecoveryStatus, Request, SnapshotFound, TermAndVote};
use jetwake::ids::{ByteCount, GroupId, GroupName, Index, RequestId};
use jetwake::limits::{Limits, Timers};
use jetwake::node::Node;
use jetwake::raft::Status;
use jetwake::subject::Subject;
use jetwake::time::{Duration, Time};
use jetwake::wire::{AppendEntry, DomainState, PeerState, RaftSnapshot};

use crate::decode::Envelope;

/// The only group of an observer.
const GROUP: GroupId = GroupId(0);
/// Bytes of records that the core keeps; what it applies later lies on the disk.
const CACHE: ByteCount = ByteCount::new(64 * 1024);

/// The node, and its disk.
pub(super) struct Observer {
    node: Node,
    /// Records that are not applied yet: nobody asks for others.
    log: BTreeMap<Index, Bytes>,
    /// Why it refused what it heard last.
    refused: Option<String>,
}

/// What an observer makes of a message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It knows all that it needs to.
    Accepted,
    /// It cannot go on from what it has.
    Gap,
    /// No member would take this, for this reason.
    Refused(String),
}

impl Observer {
    /// One that has everything before `entry`, as if it had been there.
    ///
    /// # Panics
    /// Never: a group without members is one that a node may wait to be added to.
    pub(super) fn begin(now: Time, group: &GroupName, entry: &AppendEntry) -> Self {
        // A leader is taken for gone when everybody would.
        let usual = Timers::default();
        let election_min = usual.election_max.saturating_sub(Duration::from_millis(1));
        let timers = Timers { election_min, ..usual };
        let limits = Limits { log_cache: CACHE, ..Limits::default() };
        // Who belongs to the group its log tells, if the recording reaches back to that.
        let kind = GroupKind::Plain;
        let config = Config {
            name: "observer".into(),
            domain: String::new(),
            seed: 0,
            limits,
            timers,
            groups: vec![GroupConfig { name: group.clone(), members: Vec::new(), kind }],
        };
        let node = Node::new(config).expect("a plain group of a sound name");
        let mut observer = Self { node, log: BTreeMap::new(), refused: None };
        let disk = disk_before(group, entry);
        observer.handle(now, Event::Opened { group: GROUP, disk });
        let request = Request::Observe { observer: true };
        observer.handle(now, Event::Request { id: RequestId::new(1), group: GROUP, request });
        observer
    }

    /// A message on one of the group's subjects.
    pub(super) fn observe(
        &mut self,
        now: Time,
        envelope: Envelope<'_>,
        payload: &Bytes,
    ) -> Verdict {
        self.pass_time(now);
        self.refused = None;
        let subject = Subject::from(envelope.subject.to_owned());
        let reply = (!envelope.reply.is_empty()).then(|| Subject::from(envelope.reply.to_owned()));
        let payload = payload.clone();
        self.handle(now, Event::Received { from: None, subject, reply, payload });
        let status = self.status();
        match self.refused.take() {
            Some(why) => Verdict::Refused(why),
            // It stands aside if a leader contradicts what it took for committed, such as the record that
            // it began with. Whether that was committed is for the rules to say.
            None if status.catching_up || status.aside.is_some() => Verdict::Gap,
            None => Verdict::Accepted,
        }
    }

    /// Nothing was heard until now: a leader that is silent for too long leads no more.
    pub(super) fn pass_time(&mut self, now: Time) {
        if self.node.deadline().is_some_and(|(when, _)| when <= now) {
            self.handle(now, Event::DeadlineReached);
        }
    }

    /// How the group stands.
    pub(super) fn status(&self) -> Status {
        self.node.status(GROUP).unwrap_or_default()
    }

    fn handle(&mut self, now: Time, event: Event) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            self.node.handle(now, event);
            while let Some(command) = self.node.poll() {
                events.extend(self.perform(command));
            }
        }
    }

    fn perform(&mut self, command: Command) -> Option<Event> {
        match command {
            Command::Write { id, change, .. } => {
                match change {
                    LogChange::Append { index, record } => drop(self.log.insert(index, record)),
                    LogChange::Truncate { last } => drop(self.log.split_off(&last.next())),
                    _ => {}
                }
                Some(Event::Written { through: id })
            }
            Command::Load { id, first, last, .. } => {
                let records = self.log.range(first..=last).map(|(_, record)| record.clone());
                Some(Event::Loaded { load: id, records: records.collect() })
            }
            Command::Apply { group, index, .. } | Command::ApplySnapshot { group, index, .. } => {
                self.log = self.log.split_off(&index.next());
                Some(Event::Applied { group, through: index })
            }
            Command::Report { report: Report::Refused { why, .. }, .. } => {
                self.refused = Some(why);
                None
            }
            _ => None,
        }
    }
}

/// The disk of a member that has all before this entry, and has applied it.
fn disk_before(group: &GroupName, entry: &AppendEntry) -> Opened {
    let standing = RecoveryStatus::Whole;
    if entry.previous_index == Index::ZERO {
        return Opened { standing, ..Opened::default() };
    }
    let peers: Vec<_> = entry.leader.into_iter().collect();
    let cluster_size = u32::try_from(peers.len()).unwrap_or_default();
    let members = PeerState { cluster_size, peers, domain: DomainState::default() };
    let snapshot = RaftSnapshot {
        last_term: entry.previous_term,
        last_index: entry.previous_index,
        peer_state: members.to_bytes(),
        data: Bytes::new(),
    };
    let term = entry.term.max(entry.previous_term);
    Opened {
        vote: Some(TermAndVote { term, vote: None }),
        snapshot: Some(SnapshotFound::Whole(snapshot.to_bytes(group))),
        standing,
        ..Opened::default()
    }
}
