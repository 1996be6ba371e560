//! A follower's reaction to a closed connection and to a transfer, with the default timers.

use jetwake::command::Role;
use jetwake::event::Event;
use jetwake::wire::EntryKind;
use jetwake_sim::internals::lone::Lone;

use crate::common::{after, follower, millis, peer, seconds, term};

/// A follower of n2 whose connection to `lost` has just closed.
fn disconnected_from(lost: &str) -> Lone {
    let mut node = follower(2, 2);
    node.handle(Event::Disconnected(peer(lost)));
    node
}

#[test]
fn a_follower_campaigns_early_only_while_its_leader_seems_to_be_down() {
    type Then = fn(&mut Lone);
    let cases: [(&str, &str, Then, bool); 5] = [
        ("nothing follows", "n2", |_| {}, true),
        ("a message was on its way", "n2", |node| node.hear(&after(2)), true),
        ("another member is lost", "n3", |_| {}, false),
        ("it reconnects", "n2", |node| node.handle(Event::Connected(peer("n2"))), false),
        ("it votes for another", "n2", |node| node.ask_vote("n3", 2, 1, 2), false),
    ];
    for (case, lost, then, campaigns) in cases {
        let mut node = disconnected_from(lost);
        node.wait(millis(20));
        then(&mut node);
        node.wait(millis(400));
        assert_eq!(node.status().role == Some(Role::Candidate), campaigns, "{case}");
    }
}

#[test]
fn only_the_loss_of_the_leader_ends_its_lease() {
    for (lost, granted) in [("n2", vec![true]), ("n3", vec![])] {
        let mut node = disconnected_from(lost);
        node.ask_vote("n3", 2, 1, 2);
        let votes: Vec<_> = node.votes().iter().map(|vote| vote.granted).collect();
        assert_eq!(votes, granted, "{lost}");
    }
}

#[test]
fn a_failed_campaign_is_repeated_soon_and_then_at_the_election_timeout() {
    let mut node = disconnected_from("n2");
    node.wait(millis(900));
    assert!(term(&node) >= 3, "term {}", term(&node));
    node.wait(seconds(8));
    let before = term(&node);
    node.wait(seconds(12));
    assert!((1..=3).contains(&(term(&node) - before)), "from term {before} to {}", term(&node));
}

#[test]
fn a_follower_that_alone_lost_the_connection_returns_to_its_leader() {
    let mut node = disconnected_from("n2");
    node.wait(millis(400));
    for _ in 0..3 {
        node.hear(&after(2));
        node.wait(seconds(1));
        assert_eq!((node.status().role, term(&node)), (Some(Role::Follower), 1));
    }
}

#[test]
fn a_vote_request_that_overtakes_its_transfer_gets_its_response_afterwards() {
    // The transfer is record 3, so a request with a shorter log is that of an earlier campaign.
    for (last, expected) in [(3, vec![true]), (2, vec![])] {
        let mut node = follower(2, 2);
        node.ask_vote("n3", 2, 1, last);
        assert_eq!(node.votes(), []);
        node.hear(&after(2).part(EntryKind::LeaderTransfer, peer("n3").as_bytes().to_vec()));
        assert_eq!(node.votes().iter().map(|it| it.granted).collect::<Vec<_>>(), expected);
        assert_eq!(term(&node), 1 + expected.len() as u64);
    }
}
