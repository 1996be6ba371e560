use super::*;

fn charter(id: Option<u64>, index: Index, members: &str) -> Charter {
    Charter {
        id,
        index,
        members: members.split(' ').map(Into::into).collect(),
        ..Charter::default()
    }
}

#[test]
fn a_server_that_an_earlier_release_has_removed_says_so() {
    let mut formation = Formation::new(Card { name: "c".into(), ..Card::default() });
    formation.set_routes(
        ["a", "b"].map(|it| Route { address: it.into(), name: Some(it.into()) }).into(),
    );
    formation.observe(&Status {
        members: ["a", "b"].map(PeerId::from_name).into(),
        ..Status::default()
    });
    let mut of_leader = charter(None, Index::new(9), "a b");
    of_leader.merge(formation.charter.unwrap());
    assert!(of_leader.has_removed("c"));
}

#[test]
fn only_a_removal_within_an_incarnation_is_an_operators() {
    let rescued = Incarnation::default().after(1, 0).unwrap().first_index();
    let mut merged = charter(Some(1), Index::new(9), "a b");
    merged.merge(charter(Some(1), Index::ZERO, "a b c"));
    merged.merge(charter(Some(1), rescued, "a"));
    assert_eq!(["a", "b", "c"].map(|it| merged.has_removed(it)), [false, false, true]);
    merged.merge(charter(Some(1), rescued.next(), "a c"));
    assert!(!merged.has_removed("c"));
}

#[test]
fn the_founders_outlast_the_first_election_but_no_change_of_members() {
    let mut merged = Charter { founders: [7].into(), ..charter(Some(1), Index::ZERO, "a b") };
    for (index, members, founders) in [(1, "a b", 1), (2, "a b c", 0)] {
        merged.merge(charter(Some(1), Index::new(index), members));
        assert_eq!(merged.founders.len(), founders);
    }
}

#[test]
fn a_roster_of_version_1_opens_unless_it_is_damaged() {
    let file = include_bytes!("../../../fuzz/corpus/formation/roster");
    assert_eq!(Roster::decode(file).unwrap().charter, charter(Some(7), Index::new(3), "a b"));
    for at in 0..file.len() {
        let mut damaged = *file;
        damaged[at] ^= 1;
        assert_eq!(Roster::decode(&damaged), None);
    }
}

#[test]
fn a_server_names_what_keeps_it_from_its_members() {
    let card = |name: &str| Card {
        name: name.into(),
        address: name.into(),
        process: Some(1),
        jetstream: true,
        charter: Some(charter(Some(1), Index::new(9), "a b")),
        ..Card::default()
    };
    let mut formation = Formation::new(card("c"));
    formation.set_routes(["a", "b"].map(|it| Route { address: it.into(), name: None }).into());
    formation.step(Time::ZERO);
    let reaching = Card { servers: [("c".into(), "c".into())].into(), ..card("b") };
    for (address, response, peers, problem) in [
        ("a", Ok(card("a")), 1, "to reach this server"),
        ("b", Ok(reaching.clone()), 2, "to add this server"),
        ("b", Err(same_name("c", "elsewhere", "c")), 0, "another process to stop"),
        ("b", Ok(reaching), 2, "to add this server"),
    ] {
        formation.called(Time::ZERO, address, Ok([response].into()));
        assert_eq!(formation.step(Time::ZERO).peers.len(), peers, "{problem}");
        assert!(formation.problem().unwrap().contains(problem), "{problem}");
    }
}
