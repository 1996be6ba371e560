//! Scripts the losses for which a rule has an exception.

use jetwake::config::MetaConfig;
use jetwake::event::Request;
use jetwake::ids::ByteCount;
use jetwake::time::Duration;

use super::rescues::CONSENT;
use super::*;
use crate::cluster::driver::Driver;
use crate::coverage::waived;
use crate::disk::Rot;
use crate::{Change, ClientPlan, Dice, Setup};

/// A cluster with one stream, whose groups recover.
fn recovering(machines: usize) -> Cluster {
    recovering_with(Setup { timers: crate::workload::quick_timers(), ..Setup::stream(machines) })
}

pub(in crate::cluster) fn recovering_with(setup: Setup) -> Cluster {
    let mut drivers = (0..).map(|it| Driver::draw(&mut setup.clone(), None, Dice::new(it)));
    let driver = drivers.find(Driver::recovers).unwrap();
    Cluster::with_driver(1, setup, driver)
}

#[test]
fn one_of_a_pair_needs_consent_only_for_corruption_that_it_has_found() {
    for is_found in [false, true] {
        let (group, second) = (GroupId(0), Duration::from_secs(1));
        let mut cluster = recovering(2);
        let survivor = cluster.wait_for_leader(group);
        cluster.add_client(ClientPlan { messages: 5, ..ClientPlan::default() });
        cluster.run_for(second);
        let partner = cluster.followers(group)[0];
        cluster.crash(partner);
        cluster.spoil(partner, group, Rot::Wiped);
        cluster.add_client(ClientPlan { messages: 1, ..ClientPlan::default() });
        cluster.run_for(second);
        let disk = cluster.disk_mut(survivor);
        let last = disk.log(group).unwrap().last();
        while disk.log(group).unwrap().is_readable(last) {
            disk.corrupt(group, last);
        }
        let event = Event::Corrupt { group, damaged: disk.verify(group).unwrap() };
        if is_found {
            cluster.follow_unreadable(survivor, &event);
        }
        let node = cluster.processes[survivor.0].node.take().unwrap();
        cluster.note_rescue(survivor, &node, group);
        assert_eq!(cluster.violations().iter().any(|it| it.rule == CONSENT), is_found);
    }
}

#[test]
fn a_message_that_only_an_unproven_record_holds_is_set_aside() {
    let (group, second) = (GroupId(0), Duration::from_secs(1));
    let mut cluster = recovering(3);
    let survivor = cluster.wait_for_leader(group);
    cluster.run_for(second);
    let [donor, wiped] = cluster.followers(group)[..] else { panic!("it has two followers") };
    let last = |it: &Cluster| it.disk(donor).durable_log(group).unwrap().last();
    let before = last(&cluster);
    cluster.add_client(ClientPlan { messages: 1, ..ClientPlan::default() });
    // The donor has the record, and its crash undoes what it learns of the commit.
    cluster.wait("the record", second, |it| it.disk(donor).log(group).unwrap().last() > before);
    cluster.isolate(donor);
    cluster.run_for(second);
    cluster.crash(donor);
    assert!(last(&cluster) > before);
    // The survivor goes on in a later term, which proves nothing about that record.
    cluster.crash(survivor);
    cluster.restart(survivor);
    cluster.add_client(ClientPlan { messages: 1, ..ClientPlan::default() });
    cluster.run_for(second * 3);
    cluster.disk_mut(survivor).conditions.crash_keeps = Some(usize::MAX);
    cluster.crash(survivor);
    cluster.crash(wiped);
    cluster.spoil(wiped, group, Rot::Wiped);
    cluster.spoil(survivor, group, Rot::LogMissing);
    while !cluster.disk(survivor).store(group).unwrap().is_lost(Sequence::new(1)) {
        assert!(cluster.spoil(survivor, group, Rot::Messages), "the survivor has stored nothing");
    }
    cluster.spoil(donor, group, Rot::Votes);
    cluster.settle();
    assert_eq!(cluster.violations().first().map(ToString::to_string), None);
    assert_eq!(cluster.coverage.get(waived::UNPROVEN), 1);
    assert_eq!(cluster.coverage.get("messages that were only set aside"), 1);
}

#[test]
fn a_new_member_gets_no_message_that_the_only_replica_has_given_up() {
    let (group, second) = (GroupId(0), Duration::from_secs(1));
    let mut cluster = recovering(2);
    let only = cluster.wait_for_leader(group);
    cluster.add_client(ClientPlan { messages: 5, ..ClientPlan::default() });
    cluster.run_for(second);
    let other = cluster.followers(group)[0];
    cluster.change_members(group, Change::Remove(other));
    cluster.crash(other);
    cluster.spoil(other, group, Rot::Wiped);
    cluster.run_for(second);
    let exposed = cluster.expose(only, group);
    while !cluster.disk_mut(only).corrupt(group, Index::ZERO) {}
    cluster.note_damage(exposed);
    // A read finds the damage. The snapshot that replaces the log is slow, so the addition comes first.
    let usual_sync =
        std::mem::replace(&mut cluster.disk_mut(only).conditions.sync, second / 2..second);
    let store = cluster.disk(only).store(group).unwrap();
    let first = *store.messages().keys().find(|it| store.is_lost(**it)).unwrap();
    let read = Request::Read { first, max_messages: 9, bytes: ByteCount::new(1 << 20) };
    cluster.call(only, group, read, second).unwrap();
    cluster.restart(other);
    cluster.change_members(group, Change::Add(other));
    cluster.run_for(second * 10);
    cluster.disk_mut(only).conditions.sync = usual_sync;
    cluster.settle();
    assert_eq!(cluster.violations().first().map(ToString::to_string), None);
}

#[test]
fn a_blank_replica_that_is_damaged_after_its_response_needs_no_consent() {
    for (was_blank, rot) in [(true, Rot::Votes), (false, Rot::LogMissing)] {
        let (group, survivor, damaged) = (GroupId(0), Machine(0), Machine(2));
        let mut cluster = recovering(3);
        cluster.wait("a vote or a record", Duration::from_secs(5), |it| {
            let vote = it.disk(damaged).durable_log(group).and_then(Log::vote);
            vote.is_some() && (was_blank || it.disk(damaged).has_records(group))
        });
        let node = cluster.processes[survivor.0].node.take().unwrap();
        for machine in cluster.machines() {
            cluster.crash(machine);
            assert!(cluster.spoil(
                machine,
                group,
                if machine == damaged { rot } else { Rot::Wiped }
            ));
        }
        cluster.note_rescue(survivor, &node, group);
        assert_eq!(cluster.violations().iter().any(|it| it.rule == CONSENT), !was_blank);
    }
}

#[test]
fn a_member_learns_of_a_removal_that_a_corrupt_record_hides() {
    let (group, second) = (GroupId(0), Duration::from_secs(1));
    let mut cluster = recovering(3);
    cluster.wait_for_leader(group);
    cluster.add_client(ClientPlan { messages: 5, ..ClientPlan::default() });
    cluster.run_for(second * 2);
    let member = cluster.followers(group)[0];
    let hiding = cluster.disk(member).log(group).unwrap().last();
    cluster.change_members(group, Change::Remove(member));
    cluster.run_for(second);
    cluster.crash(member);
    while cluster.disk(member).log(group).unwrap().is_readable(hiding) {
        cluster.disk_mut(member).corrupt(group, hiding);
    }
    cluster.worsen(group, Harm::Damaged);
    cluster.restart(member);
    cluster.run_for(second * 5);
    let members = cluster.status(member, group).unwrap().members;
    assert_eq!(cluster.machines_of(&members), cluster.members_of(group));
    cluster.settle();
    cluster.disturb_sleeping_groups();
    assert_eq!(cluster.violations().first().map(ToString::to_string), None);
}

#[test]
fn a_deposed_leader_does_not_name_the_members_although_its_successor_is_down() {
    let (group, mut cluster) = (GroupId(0), recovering(3));
    let deposed = cluster.wait_for_leader(group);
    assert_eq!(cluster.led_members(group), Some(cluster.machines()));
    let others = cluster.followers(group);
    cluster.isolate(deposed);
    cluster.wait("a successor", cluster.patience(), |it| {
        it.leader(group).is_some_and(|at| at != deposed)
    });
    others.into_iter().for_each(|at| cluster.crash(at));
    assert_eq!((cluster.leader(group), cluster.led_members(group)), (Some(deposed), None));
}

#[test]
fn a_second_history_is_only_set_aside_also_after_an_earlier_loss() {
    let (group, second) = (GroupId(0), Duration::from_secs(1));
    let timers = crate::workload::quick_timers();
    let mut setup = Setup { timers, founders: 1, ..Setup::stream(2) };
    setup.network.names_senders = true;
    let mut cluster = recovering_with(setup);
    let (founder, added) = (cluster.wait_for_leader(group), Machine(1));
    cluster.change_members(group, Change::Add(added));
    cluster.add_client(ClientPlan { messages: 20, ..ClientPlan::default() });
    cluster.run_for(second * 3);
    cluster.worsen(group, Harm::Forgotten);
    cluster.crash(added);
    cluster.crash(founder);
    cluster.spoil(founder, group, Rot::Wiped);
    cluster.restart(founder);
    cluster.add_client(ClientPlan { messages: 1, ..ClientPlan::default() });
    cluster.run_for(second * 3);
    assert_eq!(cluster.leader(group), Some(founder));
    cluster.restart(added);
    cluster.run_for(second * 10);
    cluster.settle();
    assert_eq!(cluster.violations().first().map(ToString::to_string), None);
    assert_eq!(cluster.coverage.get("messages that were only set aside"), 1);
}

fn with_meta_group(machines: usize) -> Cluster {
    let config = MetaConfig { cluster: "C".into(), ..MetaConfig::default() };
    let setup = Setup::of(machines, vec![GroupKind::Meta(config)]);
    recovering_with(Setup { timers: crate::workload::quick_timers(), ..setup })
}

fn api(subject: &str, payload: &str) -> Request {
    Request::Api {
        client: r#"{"acc":"$G"}"#.into(),
        subject: format!("$JS.API.{subject}").into(),
        payload: payload.to_owned().into(),
    }
}

#[test]
fn the_operator_lifts_a_budget_that_is_too_small_for_a_catchup() {
    let (meta, stream, second) = (GroupId(0), GroupId(1), Duration::from_secs(1));
    let mut cluster = with_meta_group(3);
    cluster.machines().into_iter().for_each(|at| cluster.restart_with_budget(at, None));
    let leader = cluster.wait_for_leader(meta);
    cluster.run_for(second);
    let config = r#"{"name":"S","subjects":["s.*"],"num_replicas":3,"storage":"memory"}"#;
    cluster.call(leader, meta, api("STREAM.CREATE.S", config), second * 5).unwrap();
    cluster.stop_clients();
    cluster.add_client(ClientPlan {
        group: stream,
        messages: 60,
        payload: 200_000..200_001,
        ..ClientPlan::default()
    });
    cluster.run_for(second * 10);
    let small = cluster.followers(stream)[0];
    cluster.restart_with_budget(small, Some(4096));
    cluster.run_for(second * 10);
    assert!(!cluster.is_healthy(stream));
    cluster.heal();
    cluster.wait("it has caught up", second * 60, |it| it.is_healthy(stream));
    assert_eq!(cluster.coverage.get("memory budgets lifted"), 1);
}

#[test]
fn the_operator_lifts_a_budget_that_message_ids_have_filled() {
    let mut cluster = Cluster::new(1, Setup::stream(3));
    cluster.machines().into_iter().for_each(|at| cluster.restart_with_budget(at, Some(4096)));
    cluster.wait_for_leader(GroupId(0));
    let interval = Duration::from_micros(200);
    cluster.add_client(ClientPlan { interval, payload: 8..9, ..ClientPlan::default() });
    let mut before = None;
    while before.replace(cluster.histories[0].acknowledgements())
        != Some(cluster.histories[0].acknowledgements())
    {
        cluster.run_for(Duration::from_secs(2));
    }
    cluster.settle_soundly();
    assert_eq!(cluster.coverage.get("memory budgets lifted"), 3);
}

#[test]
fn a_moved_consumer_waits_for_no_removed_server_that_has_yet_to_open_it() {
    for restarts in [false, true] {
        let (meta, consumer, second) = (GroupId(0), GroupId(2), Duration::from_secs(1));
        let mut cluster = with_meta_group(4);
        let leader = cluster.wait_for_leader(meta);
        for request in [
            api("STREAM.CREATE.S", r#"{"name":"S","num_replicas":3}"#),
            api("CONSUMER.CREATE.S.C", r#"{"stream_name":"S","config":{"durable_name":"C"}}"#),
        ] {
            cluster.run_for(second);
            cluster.call(leader, meta, request, second * 5).unwrap();
        }
        cluster.run_for(second);
        let hosts: Vec<_> = cluster.voters(consumer).iter().filter(|at| *at != leader).collect();
        let (survivor, removed) = (hosts[0], hosts[1]);
        cluster.ask(leader, meta, Request::RemovePeer { peer: cluster.peers[removed.0] });
        cluster.wait("it is moved", second * 5, |it| {
            it.is_leaving(removed, consumer, it.processes[survivor.0].node.as_deref())
        });
        if restarts {
            cluster.crash(removed);
            cluster.restart(removed);
        }
        let node = cluster.processes[survivor.0].node.take().unwrap();
        cluster.note_rescue(survivor, &node, consumer);
        assert_eq!(cluster.violations().iter().any(|it| it.rule == CONSENT), !restarts);
    }
}

#[test]
fn a_group_needs_a_rescue_if_a_damaged_member_knows_of_a_commit_that_the_intact_one_lacks() {
    let (group, second) = (GroupId(0), Duration::from_secs(1));
    let mut cluster = recovering(2);
    let restored = cluster.wait_for_leader(group);
    cluster.add_client(ClientPlan { messages: 10, ..ClientPlan::default() });
    cluster.run_for(second);
    let image = cluster.disk(restored).image();
    for machine in cluster.machines() {
        cluster.crash(machine);
        cluster.spoil(machine, group, Rot::Wiped);
    }
    cluster.machines().into_iter().for_each(|at| cluster.restart(at));
    cluster.wait_for_leader(group);
    cluster.crash(restored);
    cluster.spoil(restored, group, Rot::Votes);
    assert!(!cluster.needs_rescue(group));
    cluster.disk_mut(restored).restore(image);
    cluster.spoil(restored, group, Rot::Votes);
    assert!(cluster.needs_rescue(group));
}

#[test]
fn a_record_that_the_store_has_begun_is_no_copy_of_the_messages_that_it_has_lost() {
    let (group, mut cluster) = (GroupId(0), recovering(1));
    let only = cluster.wait_for_leader(group);
    cluster.add_client(ClientPlan { messages: 1, ..ClientPlan::default() });
    cluster.run_for(Duration::from_millis(100));
    cluster.disk_mut(only).conditions.crash_keeps = Some(usize::MAX);
    cluster.crash(only);
    let log = cluster.disk(only).log(group).unwrap();
    let applied = log.last().previous();
    assert!(log.base() <= applied);
    let mut store = cluster.disk(only).store(group).unwrap().clone();
    let mut mark = store.mark().unwrap();
    store.lose_range(mark.last, mark.last, true);
    for (entries, copies) in [(0, 1), (1, 0)] {
        (mark.applied, mark.entries) = (applied, entries);
        store.apply(&jetwake::command::StoreChange::Mark, &mark);
        assert_eq!(crate::cluster::custody::readable(log, &store, None).count(), copies);
    }
}

#[test]
fn the_final_checks_wait_for_no_consumer_that_was_deleted_meanwhile() {
    let (meta, consumer, second) = (GroupId(0), GroupId(2), Duration::from_secs(1));
    let mut cluster = with_meta_group(3);
    let leader = cluster.wait_for_leader(meta);
    for request in [
        api("STREAM.CREATE.S", r#"{"name":"S","num_replicas":3}"#),
        api("CONSUMER.CREATE.S.C", r#"{"stream_name":"S","config":{"durable_name":"C"}}"#),
        api("CONSUMER.DELETE.S.C", ""),
    ] {
        cluster.run_for(second);
        cluster.call(leader, meta, request, second * 5).unwrap();
    }
    let GroupKind::Consumer(config) = cluster.groups[2].clone() else { panic!("a consumer") };
    assert_eq!(cluster.check_consumer(consumer, &config), Ok(()));
    cluster.assert_sound();
}
