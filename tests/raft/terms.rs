//! Terms that a group cannot have come to, and logs that no leader can have had: made up bytes, or bytes that rotted on
//! their way. One real node, whose peers, disk and clock are the test's.

use jetwake::command::Role;
use jetwake::event::{RecoveryStatus, TermAndVote};
use jetwake::ids::{PeerId, Term};
use jetwake_sim::internals::lone::{Append, LoneDisk};

use crate::common::{MEMBERS, after, follower, last, lead, member, refusals, shared_follower};

/// How far a member goes towards a term that is too far ahead.
const STEP: u64 = 1 << 31;

/// One such message would else leave the group without a term to elect in.
#[test]
fn a_term_that_cannot_be_is_not_believed() {
    let far = (1 << 32) + 2;
    for term in [far, u64::MAX] {
        // With a census, the highest terms claim a rescue, which the member verifies instead.
        let mut node = shared_follower(2, 2);
        node.ask_vote("n3", term, 1, 2);
        assert_eq!(
            node.status().term,
            Term::new(1),
            "nobody needs votes while its leader is heard"
        );
        node.hear(&Append::by("n3", term).after(1, 2));
        let told = refusals(&mut node);
        assert!(told.len() == 1 && told[0].1.contains("implausibly far ahead"), "{told:?}");
        let status = node.status();
        // No member can be that far ahead, so the message is ignored.
        let (term, leader) =
            if term == u64::MAX { (1, Some(PeerId::from_name("n2"))) } else { (1 + STEP, None) };
        assert_eq!((status.term, status.leader), (Term::new(term), leader));
    }
    let mut node = follower(2, 2);
    node.hear(&Append::by("n3", far - 1).after(1, 2));
    assert_eq!(node.status().term, Term::new(far - 1));
    assert_eq!(refusals(&mut node), []);
}

/// Two bad messages can put members that far apart, as can one and an empty disk.
///
/// Fails if a term that is too far ahead is refused, and nothing follows from it: the members never
/// communicate again.
#[test]
fn members_whose_terms_are_far_apart_find_together_again() {
    let (term, n3) = (Term::new(1 << 34), Some(PeerId::from_name("n3")));
    for wiped in [false, true] {
        let mut node = follower(2, 2);
        if wiped {
            node.restart_after(LoneDisk::wipe);
        }
        (0..10).for_each(|_| node.hear(&Append::by("n3", term.get()).after(1, 2).commit(2)));
        assert_eq!((node.status().term, node.status().leader), (term, n3), "wiped: {wiped}");
    }

    // A member that does not know whether the group is new adopts the others' term.
    let mut node = member();
    node.restart_after(LoneDisk::wipe);
    for _ in 0..10 {
        node.answer_vote("n2", (term.get(), false, true));
        node.answer_vote("n3", (term.get(), false, true));
    }
    assert_eq!((node.status().standing, node.status().term), (RecoveryStatus::Whole, term));
}

/// Fails if the leader waits for its silence to be noticed.
#[test]
fn a_leader_that_sees_a_far_term_campaigns_at_once() {
    let mut node = member();
    let term = Term::new(lead(&mut node, "n2"));
    node.respond("n3", (1 << 34, 1, false), None);
    let status = node.status();
    assert_eq!((status.role, status.term), (Some(Role::Candidate), term.plus(STEP + 1)));
    // Fails if it takes that one's refusal for the end of its candidacy.
    node.answer_vote("n3", (1 << 34, false, false));
    node.answer_vote("n2", (status.term.get(), true, false));
    assert_eq!(node.status().role, Some(Role::Leader));
}

/// A vote on a disk with nothing else would make it look whole at the next start; and a member that is whole writes
/// down which term it came to.
///
/// Fails if either is not so.
#[test]
fn the_term_of_an_empty_disk_is_written_when_the_group_is_known_to_be_new() {
    let mut node = member();
    node.restart_after(LoneDisk::wipe);
    node.answer_vote("n2", (1 << 34, false, true));
    assert_eq!(node.disk.durable_log().vote(), None);
    node.answer_vote("n2", (0, false, true));
    node.answer_vote("n3", (0, false, true));
    assert_eq!(node.status().standing, RecoveryStatus::Whole);
    let kept = TermAndVote { term: Term::new(STEP), vote: Some(node.me()) };
    assert_eq!(node.disk.durable_log().vote(), Some(kept));
}

/// Its log would be newer than all others forever: without what is behind the snapshot, it would be elected.
///
/// Fails if a follower takes it on.
#[test]
fn a_snapshot_of_a_term_that_its_leader_has_not_come_to_is_refused() {
    let mut node = follower(2, 2);
    let (beat, rotten) = (after(5), Append::by("n2", 1).after(1 << 20, 5));
    node.hear(&beat);
    node.feed(&rotten.snapshot("state", &MEMBERS));
    assert_eq!(last(&node), 2);
    let told = refusals(&mut node);
    assert!(told.len() == 1 && told[0].1.contains("the log term 1048576"), "{told:?}");
    node.feed(&beat.snapshot("state", &MEMBERS));
    assert_eq!(last(&node), 5);
}

/// Fails if such a log counts as newer than that of the voter.
#[test]
fn a_candidate_whose_log_is_of_the_term_that_it_asks_in_gets_no_vote() {
    let mut node = follower(2, 2);
    node.wait(node.config().timers.election_min);
    let term = node.status().term.get() + 1;
    for last_term in [term, u64::MAX] {
        node.ask_vote("n3", term, last_term, 9);
        let votes = node.votes();
        assert!(votes.len() == 1 && !votes[0].granted, "{votes:?}");
    }
    node.ask_vote("n3", term, term - 1, 2);
    assert!(node.votes()[0].granted);
}
