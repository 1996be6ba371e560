use super::*;
use crate::command::Command;
use crate::event::StoreMark;
use crate::raft::tests::{Fixture, at, peer};

fn damage() -> Damage {
    Damage { file: "log".into(), offset: None, what: "bad checksum".into() }
}

fn impaired(member: &mut Fixture, lost: LostState) -> Recovery {
    let mut recovery = Recovery::default();
    member.run(|env| recovery.impair(env, lost, vec![damage()]));
    recovery
}

/// A member whose second of four records is corrupt.
fn repairing() -> (Fixture, Recovery) {
    let (mut member, mut recovery) = (Fixture::new(&[1]), Recovery::default());
    member.run(|env| recovery.begin_log_repair(env, damage(), Index::new(4), StoreMark::default()));
    member.commands();
    (member, recovery)
}

#[test]
fn losses_add_up() {
    let mut member = Fixture::new(&[1]);
    let mut recovery = impaired(&mut member, LostState::Votes);
    assert!(!recovery.may_vote(true) && !recovery.has_lost_everything());
    member.run(|env| recovery.lose_records(env, damage()));
    assert!(recovery.has_lost_everything());
}

#[test]
fn a_probe_needs_every_member_and_yields_the_highest_term() {
    let (mut member, others) = (Fixture::new(&[1]), ["b", "c"].map(peer));
    let mut recovery = impaired(&mut member, LostState::Votes);
    assert!(!recovery.note_term(peer("b"), Term::new(9), &others));
    assert_eq!(*recovery.probe(Time::ZERO, &others).unwrap(), [peer("c")]);
    assert!(recovery.note_term(peer("c"), Term::new(4), &others));
    assert_eq!(member.run(|env| recovery.probed_term(env.view, false)), Some(Term::new(9)));
}

#[test]
fn records_are_recovered_by_a_durable_one_of_a_newer_term() {
    let mut member = Fixture::new(&[1, 2]);
    let recovery = impaired(&mut member, LostState::Records);
    let write = member.log.append(Term::new(3), member.next_record(3), &mut member.out);
    assert!(!recovery.has_fetched(&member.log));
    member.log.written(write);
    assert!(recovery.has_fetched(&member.log));
}

#[test]
fn a_replacement_must_have_the_term_of_its_anchor() {
    let (mut member, mut recovery) = repairing();
    let tail = recovery.tail_mut().unwrap();
    member.run(|env| tail.await_record(env, Some(at(2, 2))));
    assert!(matches!(member.commands()[..], [Command::Send { .. }]));
    let entries = [1, 2, 3].map(|term| AppendEntry::decode(&member.next_record(term)).unwrap());
    assert_eq!(entries.map(|entry| tail.is_missing(&member.log, &entry)), [false, true, false]);
}

#[test]
fn a_loss_is_persisted_before_the_unread_records_are_discarded() {
    let (mut member, mut recovery) = repairing();
    member.run(|env| recovery.discard_tail(env, true));
    let changes = member.commands().into_iter().filter_map(|command| match command {
        Command::Write { change, .. } => Some(change),
        _ => None,
    });
    let changes: Vec<_> = changes.collect();
    assert!(matches!(changes[..], [LogChange::Standing(_), LogChange::Truncate { .. }]));
    assert_eq!(recovery.voting_end(&member.log), at(4, 2));
}
