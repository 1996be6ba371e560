//! The surroundings of a part under test: member `a` of the group `a`, `b`, `c`.

use alloc::vec::Vec;

use super::*;
use crate::limits::Timers;
use crate::wire::EntryKind;

pub(super) const GROUP: GroupId = GroupId(0);

pub(super) fn peer(name: &str) -> PeerId {
    PeerId::from_name(name)
}

pub(super) fn at(index: u64, term: u64) -> Position {
    Position { index: Index::new(index), term: Term::new(term) }
}

pub(super) struct Fixture {
    group: GroupId,
    pub(super) name: GroupName,
    me: PeerId,
    assigned: bool,
    self_managed: bool,
    subjects: Subjects,
    membership: Membership,
    terms: Terms,
    pub(super) log: Log,
    pub(super) applies: ApplyProgress,
    pub(super) limits: Limits,
    pub(super) out: Outbox,
}

impl Fixture {
    /// A member in term 2, with one durable record for each of `terms`.
    pub(super) fn new(terms: &[u64]) -> Self {
        let name = GroupName::new("G").unwrap();
        let mut fixture = Self {
            group: GROUP,
            me: peer("a"),
            assigned: false,
            self_managed: true,
            subjects: Subjects::new(&name, &mut Random::new(1)),
            name,
            membership: Membership::new(peer("a"), Members::new(["a", "b", "c"].map(peer))),
            terms: Terms::new(GROUP),
            log: Log::new(GROUP, Position::default(), u64::MAX),
            applies: ApplyProgress::default(),
            limits: Limits::default(),
            out: Outbox::new(),
        };
        fixture.terms.enter(Term::new(2));
        for &term in terms {
            fixture.log.replay(Term::new(term), &fixture.next_record(term));
        }
        fixture
    }

    pub(super) fn next_record(&self, term: u64) -> Bytes {
        self.next_record_with(term, b"entry")
    }

    pub(super) fn next_record_with(&self, term: u64, data: &[u8]) -> Bytes {
        let entries = leader::append_entry_of(&[(EntryKind::Normal, data)]);
        view!(self).next_record(entries, Term::new(term))
    }

    pub(super) fn run<T>(&mut self, step: impl FnOnce(&mut Env<'_>) -> T) -> T {
        step(&mut Env {
            allowed: &Default::default(),
            fitness: &Default::default(),
            view: view!(self),
            now: Time::ZERO,
            limits: &self.limits,
            timers: &Timers::default(),
            random: &mut Random::new(2),
            out: &mut self.out,
        })
    }

    /// Takes the commands issued so far.
    pub(super) fn commands(&mut self) -> Vec<Command> {
        core::iter::from_fn(|| self.out.pop()).collect()
    }
}
