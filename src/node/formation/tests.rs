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
        process: 1,
        jetstream: true,
        charter: Some(charter(Some(1), Index::new(9), "a b")),
        ..Card::default()
    };
    let mut formation = Formation::new(card("c"));
    formation.set_routes(["a", "b"].map(|it| Route { address: it.into(), name: None }).into());
    formation.step(Time::ZERO);
    let reaching = Card { servers: [("c".into(), "c".into())].into(), ..card("b") };
    let uncoded = "the servers at x and c are both named \"c\": give each its own server_name";
    for (address, response, peers, problem) in [
        ("a", Ok(card("a")), 1, "to reach this server"),
        ("b", Ok(reaching.clone()), 2, "to add this server"),
        ("b", Err("[name-taken] in any words".into()), 0, "another process to stop"),
        ("b", Err(format!("[other] {uncoded}")), 1, "to add this server"),
        ("b", Err(uncoded.into()), 0, "another process to stop"),
        ("b", Ok(reaching.clone()), 2, "to add this server"),
        ("b", Err("[copy] in any words".into()), 0, "jetwake fork"),
        ("b", Ok(reaching), 0, "jetwake fork"),
    ] {
        formation.called(Time::ZERO, address, Ok([response].into()));
        assert_eq!(formation.step(Time::ZERO).peers.len(), peers, "{problem}");
        assert!(formation.problem().unwrap().contains(problem), "{problem}");
    }
}

fn card(name: &str, process: u64) -> Card {
    Card { name: name.into(), address: name.into(), process, jetstream: true, ..Card::default() }
}

/// The roster of `a`, which has found `b` and `c` through these routes.
fn roster(id: Option<u64>, routes: Option<&str>) -> Roster {
    Roster {
        charter: charter(id, Index::new(9), "a b c"),
        addresses: ["b", "c"].map(|it| (it.into(), it.into())).into(),
        routes: routes.map(|it| it.split(' ').map(Into::into).collect()),
    }
}

fn start(roster: Option<Roster>, routes: &str) -> Formation {
    let mut formation = Formation::with_disk(card("a", 1), roster, Opened::default(), Vec::new());
    formation
        .set_routes(routes.split(' ').map(|it| Route { address: it.into(), name: None }).collect());
    formation
}

fn findings(formation: &Formation) -> String {
    let mut checkup = Checkup::default();
    formation.examine(&mut checkup);
    checkup.findings().concat()
}

#[test]
fn the_stored_addresses_need_the_same_routes_or_one_to_a_member() {
    for (stored, routes, calls) in [
        (Some("a"), "a", "a b c"),
        (Some("a"), "b x", "b c x"),
        (Some("a b"), "a x", "a x"),
        (None, "b", "b c"),
        (None, "x", "x"),
    ] {
        let step = start(Some(roster(Some(7), stored)), routes).step(Time::ZERO);
        assert_eq!(step.calls.join(" "), calls);
        assert_eq!(step.warnings.is_empty(), calls.contains('c'));
        assert!(step.peers.is_empty(), "no peer has seen the card");
        if let Some(written) = step.store {
            assert_eq!(start(Some(written), routes).step(Time::ZERO).calls.join(" "), calls);
        }
    }
}

#[test]
fn a_fork_admits_only_copies_with_its_label_and_leaves_the_original_healthy() {
    for id in [Some(7), None] {
        let fork = |labels: &str| {
            let mut copy = roster(id, None);
            labels.split_whitespace().for_each(|label| _ = copy.fork(label));
            copy
        };
        for (own, other, admits) in [
            ("x", "x", true),
            ("x", "x x", true),
            ("x", "y", false),
            ("x", "x y", false),
            ("x", "", false),
            ("", "x", false),
            ("", "x y", false),
        ] {
            let mut formation = start(Some(fork(own)), "a");
            let caller = Card { charter: Some(fork(other).charter), ..card("b", 2) };
            assert_eq!(formation.greet(Time::ZERO, caller).is_ok(), admits, "{own}, {other}");
            assert_eq!(findings(&formation), "");
        }
    }
}

#[test]
fn a_server_whose_routes_lead_only_to_another_cluster_is_unhealthy() {
    for (routes, fails) in [("seed", true), ("seed b", false)] {
        let mut formation = start(Some(roster(Some(7), Some(routes))), routes);
        formation.step(Time::ZERO);
        formation.called(Time::ZERO, "b", Ok([Ok(card("b", 2))].into()));
        formation.called(Time::ZERO, "seed", Ok([Err("[other-cluster] ".into())].into()));
        assert_eq!(findings(&formation).contains("only to another cluster"), fails);
    }
}

#[test]
fn a_seed_that_has_heard_of_data_founds_nothing_after_that_server_falls_silent() {
    for has_data in [false, true] {
        let mut seed = start(None, "a");
        seed.greet(Time::ZERO, Card { has_data, ..card("old", 2) }).unwrap();
        let new = Card { seeds: Some(["a".into()].into()), ..card("new", 3) };
        for now in (0..200).map(|ticks| Time::ZERO + TICK * ticks) {
            seed.greet(now, new.clone()).unwrap();
            for address in seed.step(now).calls {
                let found = [card("a", 1), new.clone()].into_iter().find(|it| it.name == address);
                seed.called(now, &address, found.map(|it| [Ok(it)].into()).ok_or_else(String::new));
            }
        }
        assert_eq!(seed.identity().is_none(), has_data);
    }
}

#[test]
fn a_new_server_that_has_met_a_member_without_its_file_belongs_to_that_cluster() {
    let whole = charter(Some(7), Index::new(1), "a b");
    for (members, matches) in [("a", true), ("x", false), ("a new", false)] {
        let partial = charter(None, Index::ZERO, members);
        assert_eq!(whole.matches("b", &partial, "new"), matches);
        assert_eq!(partial.matches("new", &whole, "b"), matches);
    }
}
