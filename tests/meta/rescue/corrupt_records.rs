//! A replica with a corrupt record keeps the later ones until it has what replaces them.

use super::*;

/// A stream whose messages 11 to 14 only the leader and one stopped follower have.
struct Case {
    servers: Servers,
    leader: usize,
    damaged: usize,
    lagging: usize,
}

impl Case {
    /// The follower has those messages only in its log, where the record of 11 is corrupt. The leader's
    /// snapshot ends with the message `compacted`.
    fn new(compacted: u64) -> Self {
        let mut servers = cluster(3, 3, "file");
        let (leader, group) = servers.await_stream_leader("S");
        let [damaged, lagging] = servers.others(leader)[..] else { panic!("three servers") };
        let name = GroupName::new(servers.assigned(leader, "S").unwrap().group.name).unwrap();
        servers.stop(lagging);
        let mut disk = servers.disk(damaged).clone();
        for sequence in 11..=14 {
            assert_eq!(ok(servers.js_publish("S", &format!("m{sequence}")))["seq"], sequence);
            if sequence == compacted {
                servers.call((leader, group), Request::Snapshot);
            }
        }
        servers.stop(damaged);

        let (corrupt, group) = (disk.log(&name).unwrap().last().next(), GroupId(99));
        let log = servers.disk(damaged).log(&name).unwrap();
        disk.open(group, &name);
        for index in (corrupt.get()..=log.last().get()).map(Index::new) {
            let change = LogChange::Append { index, record: log.record(index).unwrap().clone() };
            disk.perform(Command::Write { id: WriteId::ZERO, group, change });
        }
        disk.perform(Command::StoreGenerations(servers.disk(damaged).generations()));
        servers.servers[damaged].disk = disk;
        servers.corrupt_record = Some((damaged, name, corrupt));
        Self { servers, leader, damaged, lagging }
    }

    /// Waits until the damaged replica follows the leader.
    fn await_contact(&mut self) {
        let at = self.damaged;
        let leader = |it: &Servers| it.node(at).status(it.group(at, "S")?)?.leader;
        self.servers.wait_for("a contact", |it| leader(it).is_some());
    }

    /// Loses the leader for good, and checks what a rescue keeps.
    #[track_caller]
    fn rescue_without_leader(mut self) {
        let servers = &mut self.servers;
        servers.stop(self.leader);
        (servers.dies, servers.loses_subject) = (None, None);
        if servers.servers[self.damaged].node.is_none() {
            servers.start(self.damaged);
        }
        servers.start(self.lagging);
        // Two intact members are a quorum, so the group first waits for an election.
        servers.wait(Duration::from_secs(40));
        rescue(servers, self.damaged, true, None);
        assert!(publish(servers) > 14);
        has_messages(servers, 12..=14);
    }
}

#[track_caller]
fn has_messages(servers: &mut Servers, sequences: impl Iterator<Item = u64>) {
    for sequence in sequences {
        let found = ok(servers.js("STREAM.MSG.GET.S", &json!({ "seq": sequence }).to_string()));
        // Base64 of `m11` to `m14`.
        let data = ["bTEx", "bTEy", "bTEz", "bTE0"][sequence as usize - 11];
        assert_eq!(found["message"]["data"], data, "message {sequence}");
    }
}

#[test]
fn the_records_after_a_compacted_one_outlast_a_leader_that_is_lost_during_the_copy() {
    for compacted in [11, 13, 14] {
        // The responses to a catchup of the log, and to one of the messages.
        for (lost, restarts) in [("$NRG.CR.", false), ("$JSC.R.", false), ("$JSC.R.", true)] {
            println!("compacted through {compacted}, without {lost}, restarts: {restarts}");
            let mut case = Case::new(compacted);
            case.servers.loses_subject = Some(lost);
            case.servers.start(case.damaged);
            case.await_contact();
            case.servers.wait(Duration::from_secs(4));
            case.servers.stop_each(restarts.then_some(case.damaged));
            case.rescue_without_leader();
        }
    }
}

#[test]
fn a_crash_at_any_step_of_the_copy_keeps_the_records_after_a_corrupt_one() {
    for compacted in [12, 14] {
        for commands in 0.. {
            println!("compacted through {compacted}, a crash after {commands} commands");
            let mut case = Case::new(compacted);
            case.servers.loses_subject = Some("$NRG.CR.");
            case.servers.start(case.damaged);
            case.await_contact();
            case.servers.loses_subject = None;
            case.servers.dies = Some((case.damaged, commands));
            let has_ended =
                |it: &Servers| it.dies.is_none() || it.stored(case.damaged, "S") == Some(14);
            case.servers.wait_for("a crash, or the end of the copy", has_ended);
            let has_crashed = case.servers.dies.is_none();
            case.rescue_without_leader();
            if !has_crashed {
                break;
            }
        }
    }
}

#[test]
fn a_replica_whose_corrupt_record_is_compacted_elsewhere_completes_a_quorum() {
    for compacted in [11, 13, 14] {
        let Case { mut servers, damaged, lagging, .. } = Case::new(compacted);
        servers.start(damaged);
        servers.wait(Duration::from_secs(3));
        assert_eq!(publish(&mut servers), 15);
        servers.start(lagging);
        await_replicas(&mut servers, 3, 15);
        servers.restart_as_they_are();
        await_replicas(&mut servers, 3, 15);
        has_messages(&mut servers, 11..=14);
    }
}

#[test]
fn an_only_member_gets_its_corrupt_record_from_a_learner() {
    let mut servers = cluster(3, 1, "file");
    let host = servers.hosts("S")[0];
    servers.transfer_meta(host);
    // The learners copy the log, but cannot prove that, and so are not added.
    servers.loses_catchups = true;
    servers.js_configure("UPDATE", &json!({ "name": "S", "num_replicas": 3 }));
    servers.wait(Duration::from_secs(10));
    servers.stop(host);
    let name =
        GroupName::new(servers.assigned(servers.others(host)[0], "S").unwrap().group.name).unwrap();
    servers.corrupt_record = Some((host, name, Index::new(5)));
    servers.loses_catchups = false;
    servers.start(host);
    servers.wait(Duration::from_secs(30));
    assert_eq!(publish(&mut servers), 11);
}
