//! A jetwake node that follows one recorded group in observer mode.
//!
//! Its simulated disk and state machine complete every command immediately, and its outgoing
//! messages are discarded.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use jetwake::command::{Command, LogChange, Report};
use jetwake::config::{Config, GroupConfig, GroupKind};
use jetwake::event::{Event, Opened, RecoveryStatus, Request, SnapshotFound, TermAndVote};
use jetwake::ids::{ByteCount, GroupId, GroupName, Index, RequestId};
use jetwake::limits::{Limits, Timers};
use jetwake::node::Node;
use jetwake::status::Status;
use jetwake::subject::Subject;
use jetwake::time::{Duration, Time};
use jetwake::wire::{AppendEntry, DomainState, PeerState, RaftSnapshot};

use crate::decode::Envelope;

/// The only group of an observer.
const GROUP: GroupId = GroupId(0);
/// Bytes of records that the core caches. It loads older records from the simulated disk.
const CACHE: ByteCount = ByteCount::new(64 * 1024);

/// The node and its simulated disk.
pub(super) struct Observer {
    node: Node,
    /// The records that are not applied yet. The node never loads any others.
    log: BTreeMap<Index, Bytes>,
    /// The reason why the node rejected the last message, if it did.
    refused: Option<String>,
}

/// An observer's verdict on a message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The observer is up to date.
    Accepted,
    /// The observer cannot continue from its current log.
    Gap,
    /// Any member would reject the message, for this reason.
    Refused(String),
}

impl Observer {
    /// Creates an observer whose log already covers everything before `entry`.
    ///
    /// # Panics
    /// Never: a group without members is valid for a node that is waiting to be added.
    pub(super) fn begin(now: Time, group: &GroupName, entry: &AppendEntry) -> Self {
        // Time out the leader only when every member would have: at the maximum election timeout.
        let usual = Timers::default();
        let election_min = usual.election_max.saturating_sub(Duration::from_millis(1));
        let timers = Timers { election_min, ..usual };
        let limits = Limits { log_cache: CACHE, ..Limits::default() };
        // The members come from the log, if the recording includes them.
        let kind = GroupKind::Plain;
        let config = Config {
            name: "observer".into(),
            domain: String::new(),
            seed: 0,
            limits,
            timers,
            groups: vec![GroupConfig { name: group.clone(), members: Vec::new(), kind }],
        };
        let mut setup = jetwake::Setup::default();
        setup.disk = jetwake::DiskFeatures::NONE;
        setup.shared.push(jetwake::node::SharedGroup { group: GROUP, sync: None });
        let node = Node::start(now, config, &setup).expect("a plain group with a valid name");
        let mut observer = Self { node, log: BTreeMap::new(), refused: None };
        let disk = disk_before(group, entry);
        observer.handle(now, Event::Opened { group: GROUP, disk });
        let request = Request::Observe { observer: true };
        observer.handle(now, Event::Request { id: RequestId::new(1), group: GROUP, request });
        observer
    }

    /// Handles a message on one of the group's subjects.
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
            // The node halts if a leader contradicts a record that it assumed to be committed, such
            // as its starting point. The rules decide whether that record really was committed.
            None if status.catching_up || status.aside.is_some() => Verdict::Gap,
            None => Verdict::Accepted,
        }
    }

    /// Advances the clock to `now`, so that a silent leader times out.
    pub(super) fn pass_time(&mut self, now: Time) {
        if self.node.deadline().is_some_and(|(when, _)| when <= now) {
            self.handle(now, Event::DeadlineReached);
        }
    }

    /// The group's status as the observer sees it.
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

/// The disk state of a member that has stored and applied everything before `entry`.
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
