//! Set-up and steps that the tests share. The node under test is `n1`. The test plays the other
//! members, and `n2` leads in term 1 unless the test says otherwise.

use jetwake::command::{Answer, Report, Role};
use jetwake::config::{Config, GroupKind};
use jetwake::event::{Loss, RecoveryStatus};
use jetwake::ids::{ByteCount, PeerId, RequestId};
use jetwake::limits::Limits;
use jetwake::subject::Subject;
use jetwake::time::Duration;
use jetwake::wire::{AppendEntry, StreamConfig};
use jetwake_sim::internals::lone::{Append, Lone, LoneDisk, Message, config};

pub(crate) const MEMBERS: [&str; 3] = ["n1", "n2", "n3"];

pub(crate) const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub(crate) const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(crate) fn peer(name: &str) -> PeerId {
    PeerId::from_name(name)
}

pub(crate) fn stream() -> GroupKind {
    GroupKind::Stream(StreamConfig::new("S", ["s.*".to_owned()]))
}

/// Starts a node as the program does.
pub(crate) fn start_member(config: Config, disk: LoneDisk) -> Lone {
    Lone::start(config, disk)
}

pub(crate) fn plain_member(members: &[&str]) -> Lone {
    member_of(members, GroupKind::Plain)
}

/// Lets the time pass in which a member with a corrupt record believes no leader, and sends it this `heartbeat`.
pub(crate) fn wait_out_doubts(node: &mut Lone, heartbeat: &Append) {
    node.wait(node.config().timers.heartbeat / 4);
    node.hear(heartbeat);
}

/// A member with an empty disk.
pub(crate) fn member() -> Lone {
    plain_member(&MEMBERS)
}

pub(crate) fn member_of(members: &[&str], kind: GroupKind) -> Lone {
    start_member(config(members, kind), LoneDisk::default())
}

pub(crate) fn member_with(change: impl FnOnce(&mut Limits)) -> Lone {
    let mut config = config(&MEMBERS, GroupKind::Plain);
    change(&mut config.limits);
    start_member(config, LoneDisk::default())
}

/// A member that, like nats-server, keeps no live entry from beyond a gap: only the catchup fills it.
pub(crate) fn member_that_holds_nothing() -> Lone {
    member_with(|limits| limits.follower_held = ByteCount::ZERO)
}

/// A member that keeps one record in memory, and reads all others from disk.
pub(crate) fn member_without_cache() -> Lone {
    member_with(|limits| limits.log_cache = ByteCount::new(1))
}

/// A node whose configuration lists only these members.
pub(crate) fn configured_with(members: &[&str]) -> Lone {
    let mut config = config(&MEMBERS, GroupKind::Plain);
    config.groups[0].members = members.iter().map(ToString::to_string).collect();
    start_member(config, LoneDisk::default())
}

/// Makes the state machine report only the progress that the test dictates.
pub(crate) const fn quiet(mut node: Lone) -> Lone {
    node.hold_applies = true;
    node
}

pub(crate) fn applied(node: &mut Lone, through: u64) {
    node.machine_processed(through, through);
}

/// An append entry without entries, which follows the record `last`.
pub(crate) fn after(last: u64) -> Append {
    Append::by("n2", 1).after(u64::from(last > 0), last)
}

pub(crate) fn record(index: u64) -> Append {
    after(index - 1).entry("record")
}

pub(crate) fn record_bytes() -> u64 {
    record(2).to_bytes().len() as u64
}

/// Sends the node this many records, and commits the first `committed`.
pub(crate) fn fill(node: &mut Lone, records: u64, committed: u64) {
    (1..=records).for_each(|index| node.hear(&record(index)));
    node.hear(&after(records).commit(committed));
    assert_eq!(commit(node), committed);
    node.sent();
}

pub(crate) fn follower(records: u64, committed: u64) -> Lone {
    let mut node = member();
    fill(&mut node, records, committed);
    node
}

/// Starts a member of a group that may have nats-servers as members. It takes no census.
pub(crate) fn start_shared(config: Config, disk: LoneDisk) -> Lone {
    Lone::start_with(config, disk, jetwake_sim::internals::lone::shared_setup())
}

pub(crate) fn shared_member(members: &[&str]) -> Lone {
    start_shared(config(members, GroupKind::Plain), LoneDisk::default())
}

/// Like [`follower`], in a group that may have nats-servers as members.
pub(crate) fn shared_follower(records: u64, committed: u64) -> Lone {
    let mut node = shared_member(&MEMBERS);
    fill(&mut node, records, committed);
    node
}

/// Elects the node, lets `voter` acknowledge its whole log, and returns its term.
pub(crate) fn lead(node: &mut Lone, voter: &str) -> u64 {
    node.elect(&[voter]);
    node.acknowledge(voter, term(node), last(node));
    term(node)
}

/// A leader whose first record is committed, and its term.
pub(crate) fn leader() -> (Lone, u64) {
    let mut node = member();
    let term = lead(&mut node, "n2");
    (node, term)
}

pub(crate) fn await_campaign(node: &mut Lone) {
    node.wait_until("it asks for votes", |node| node.status().role == Some(Role::Candidate));
}

/// Lets three election timeouts pass.
pub(crate) fn wait_out_elections(node: &mut Lone) {
    node.wait(node.config().timers.election_max * 3);
}

/// Lets the disk answer the reads that it held back, and all later ones.
pub(crate) fn release_loads(node: &mut Lone) {
    node.disk.hold_loads = false;
    node.disk.answer_loads();
    node.settle();
}

pub(crate) fn term(node: &Lone) -> u64 {
    node.status().term.get()
}

pub(crate) fn last(node: &Lone) -> u64 {
    node.status().last.index.get()
}

pub(crate) fn commit(node: &Lone) -> u64 {
    node.status().commit.get()
}

/// The last, committed, processed and applied index.
pub(crate) fn progress(node: &Lone) -> [u64; 4] {
    [last(node), commit(node), node.status().processed.get(), node.status().machine_applied.get()]
}

/// What an impaired member has lost.
pub(crate) fn lost(node: &Lone) -> Option<Loss> {
    match node.status().standing {
        RecoveryStatus::Impaired(impairment) => Some(impairment.lost),
        _ => None,
    }
}

/// The JSON answer to a request, if there is one yet.
pub(crate) fn json(node: &Lone, request: RequestId) -> Option<&str> {
    let Answer::Json(json) = node.answer_to(request)? else { return None };
    Some(str::from_utf8(json).expect("JSON is text"))
}

/// The senders of the messages that were refused since the last call, and the reasons.
pub(crate) fn refusals(node: &mut Lone) -> Vec<(Option<PeerId>, String)> {
    let refused = node.reports().into_iter().filter_map(|report| match report {
        Report::Refused { from, why } => Some((from, why)),
        _ => None,
    });
    refused.collect()
}

/// Whether a report about a catchup since the last call contains these words.
pub(crate) fn reported(node: &mut Lone, words: &str) -> bool {
    node.reports()
        .iter()
        .any(|report| matches!(report, Report::Catchup(text) if text.contains(words)))
}

/// The append entries sent to a catchup's inbox. Other sent messages are discarded.
pub(crate) fn fed(node: &mut Lone, inbox: &Subject) -> Vec<AppendEntry> {
    let sent = node.sent().into_iter().filter(|sent| sent.subject == *inbox);
    sent.map(|sent| match sent.message {
        Message::Append(entry) => entry,
        other => panic!("it feeds {other:?}"),
    })
    .collect()
}
