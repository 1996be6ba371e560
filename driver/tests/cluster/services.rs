//! What a service builds on: groups at run time, state in a database, sessions, learners, and its own
//! transport and storage.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use jetwake::command::{Command, Role};
use jetwake::event::{Event, Request};
use jetwake::ids::{GroupName, Index};
use jetwake::machine::{DurableMachine, ExportedParts, MachineError, SessionId, Sessions};
use jetwake::memory::MemoryDisk;
use jetwake_tokio::embed::{
    Builder, GroupHandle, GroupPlacement, GroupStatus, Groups, HandleError, Network, Replica,
};
use jetwake_tokio::runtime::Storage;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::embedded::{Tape, leader, settings};
use crate::support::{
    PATIENCE, Ports, Run, assert_contains, ensure, env_number, eventually, http_get, jetwake,
    tempdir,
};

const TIMERS: &str =
    "[timers]\nheartbeat = '200ms'\nelection_min = '2s'\nelection_max = '4s'\nlost_quorum = '5s'";

/// Servers in this process, named `n0` and so on.
struct Servers {
    running: BTreeMap<usize, (oneshot::Sender<()>, JoinHandle<()>)>,
    /// The number of servers that each has as its peers.
    listed: usize,
    settings: &'static str,
    ports: Ports,
    dir: tempfile::TempDir,
}

impl Servers {
    fn new(listed: usize) -> Self {
        let (ports, dir) = (Ports::claim(), tempdir());
        Self { running: BTreeMap::new(), listed, settings: TIMERS, ports, dir }
    }

    fn builder(&self, number: usize) -> Builder {
        Builder::new(settings(self.dir.path(), &self.ports, number, self.listed, self.settings))
    }

    async fn start<H>(&mut self, number: usize, add: impl FnOnce(&mut Builder) -> H) -> H {
        let mut builder = self.builder(number);
        let handles = add(&mut builder);
        let (server, (stop, stopped)) = (builder.start().await.unwrap(), oneshot::channel());
        let task = tokio::spawn(async { server.run(async { _ = stopped.await }).await.unwrap() });
        self.running.insert(number, (stop, task));
        handles
    }

    async fn start_all<H>(&mut self, add: impl Fn(usize, &mut Builder) -> H) -> Vec<H> {
        let mut all = Vec::new();
        for number in 0..self.listed {
            all.push(self.start(number, |builder| add(number, builder)).await);
        }
        all
    }

    async fn stop(&mut self, number: usize) {
        let (stop, task) = self.running.remove(&number).unwrap();
        drop(stop);
        task.await.unwrap();
    }

    /// The servers that have a directory of a state machine.
    fn with_directories(&self) -> Vec<String> {
        let has_one = |name: &String| {
            let entries = std::fs::read_dir(self.dir.path().join(name).join("machines"));
            entries.is_ok_and(|mut entries| entries.next().is_some())
        };
        self.running.keys().map(|number| format!("n{number}")).filter(has_one).collect()
    }
}

async fn status(group: &GroupHandle, holds: impl FnMut(&GroupStatus) -> bool) -> GroupStatus {
    let mut watched = group.watch().await.unwrap();
    let found =
        tokio::time::timeout(PATIENCE, watched.wait_for(holds)).await.is_ok_and(|it| it.is_ok());
    let status = watched.borrow().clone();
    assert!(found, "{status:?}");
    status
}

fn number(server: &str) -> usize {
    server[1..].parse().unwrap()
}

fn tapes(builder: &mut Builder) -> Groups<Tape> {
    let open = |replica: &Replica| Ok(replica.directory().map(|_| Tape::default())?);
    builder.kind("tape", open).unwrap()
}

/// Waits until the group `a` is on this many servers, and only those hold it. Returns their names.
async fn placed(
    servers: &Servers,
    kinds: &[Groups<Tape>],
    count: usize,
    tape: &str,
) -> Vec<String> {
    let any = &kinds[*servers.running.keys().next().unwrap()];
    let names = eventually("the replicas are in place", async || {
        let listed = any.list().await.unwrap_or_default().pop().map(|it| it.servers);
        let found = servers.with_directories();
        ensure(found.len() == count && listed.as_ref() == Some(&found), (listed, found.clone()))
            .map(|()| found)
    })
    .await;
    for name in &names {
        let replica = kinds[number(name)].get("a").await.unwrap();
        status(&replica, |status| status.members == names).await;
        let read = eventually("a read", async || replica.read(|tape| tape.bytes.clone()).await);
        assert_eq!(read.await, tape.as_bytes());
    }
    names
}

#[tokio::test]
async fn a_group_is_created_resized_moved_healed_and_deleted_at_run_time() {
    let mut servers = Servers::new(4);
    let add = |builder: &mut Builder| (tapes(builder), builder.cluster().unwrap());
    let (mut kinds, mut clusters): (Vec<_>, Vec<_>) =
        servers.start_all(|_, builder| add(builder)).await.into_iter().unzip();
    let replicas = GroupPlacement::replicas;
    eventually("the group is created", async || kinds[0].create("a", replicas(1)).await).await;
    for kind in &kinds {
        kind.create("a", replicas(1)).await.unwrap();
        assert_contains(kind.create("a", replicas(3)).await.unwrap_err(), "group name already");
        assert_contains(kind.create("a.b", replicas(1)).await.unwrap_err(), "\"a.b\", expected");
        assert_contains(kind.create("b", replicas(6)).await.unwrap_err(), "expected 1 to 5");
        assert_contains(kind.create("b", replicas(1).tag("ssd")).await.unwrap_err(), "ssd");
        assert_contains(kind.get("b").await.err().unwrap(), "group not found");
    }
    let first = placed(&servers, &kinds, 1, "").await;
    let elsewhere = kinds[(number(&first[0]) + 1) % 4].get("a").await.err();
    assert_eq!(elsewhere, Some(HandleError::NoReplica { servers: first.clone() }));
    assert_eq!(kinds[number(&first[0])].get("a").await.unwrap().propose("x").await, Ok(1));

    kinds[1].update("a", replicas(3)).await.unwrap();
    let second = placed(&servers, &kinds, 3, "x").await;
    for (length, name) in (2..).zip(&second) {
        assert_eq!(kinds[number(name)].get("a").await.unwrap().propose("y").await, Ok(length));
    }

    let left = kinds[number(&first[0])].get("a").await.unwrap();
    kinds[2].move_off("a", &first[0]).await.unwrap();
    eventually("the replica is gone", async || !servers.with_directories().contains(&first[0]))
        .await;
    let third = placed(&servers, &kinds, 3, "xyyy").await;
    // Its outputs have no codec.
    assert_eq!(left.propose("z").await, Err(HandleError::NoReplica { servers: third.clone() }));
    assert_eq!(left.query("0").await, Ok("x".into()));

    for number in 0..4 {
        servers.stop(number).await;
        (kinds[number], clusters[number]) = servers.start(number, add).await;
    }
    assert_eq!(placed(&servers, &kinds, 3, "xyyy").await, third);

    servers.stop(number(&third[0])).await;
    let cluster = &clusters[number(&third[1])];
    eventually("the server is removed", async || cluster.remove_server(&third[0]).await).await;
    placed(&servers, &kinds, 3, "xyyy").await;

    let kind = &kinds[number(&third[1])];
    kind.delete("a").await.unwrap();
    eventually("the directories are gone", async || servers.with_directories().is_empty()).await;
    assert_eq!(kind.list().await, Ok(vec![]));
    kind.create("a", replicas(3)).await.unwrap();
    placed(&servers, &kinds, 3, "").await;
}

/// `JETWAKE_GROUPS` sets the number of groups.
#[tokio::test]
async fn many_groups_take_proposals_and_survive_a_restart() {
    use futures_util::{StreamExt, stream};
    let (mut servers, groups) =
        (Servers { settings: "", ..Servers::new(3) }, env_number("JETWAKE_GROUPS", 100));
    let add = |_, builder: &mut Builder| builder.kind("tape", |_| Ok(Tape::default())).unwrap();
    let kinds = servers.start_all(add).await;
    let fill = async |group: usize| {
        let (kind, name) = (&kinds[group % 3], group.to_string());
        eventually("a group", async || kind.create(&name, GroupPlacement::replicas(3)).await).await;
        let tape = eventually("a replica", async || kind.get(&name).await).await;
        eventually("a proposal", async || tape.propose(name.clone()).await).await;
    };
    stream::iter(0..groups).for_each_concurrent(50, fill).await;
    for number in 0..3 {
        servers.stop(number).await;
    }
    let kinds = servers.start_all(add).await;
    assert_eq!(eventually("the list", async || kinds[0].list().await).await.len(), groups);
    let check = async |group: usize| {
        let tape = kinds[(group + 1) % 3].get(&group.to_string()).await.unwrap();
        let read = eventually("a read", async || tape.read(|tape| tape.bytes.clone()).await).await;
        assert!(read.starts_with(group.to_string().as_bytes()), "{group}: {read:?}");
    };
    stream::iter(0..groups).for_each_concurrent(50, check).await;
}

/// A database that outlives its server. It counts the entries.
#[derive(Clone, Default)]
struct Database(Arc<Mutex<Stored>>);

#[derive(Default)]
struct Stored {
    index: Index,
    count: u64,
    /// The calls of `apply_record` and of `import`.
    calls: (u64, u64),
    is_full: bool,
    group: Option<GroupName>,
}

impl Database {
    fn lock(&self) -> std::sync::MutexGuard<'_, Stored> {
        self.0.lock().unwrap()
    }

    fn add_to(&self, builder: &mut Builder) -> jetwake_tokio::embed::MachineHandle<Self> {
        let database = self.clone();
        builder.machine_on_thread("count", |_| Ok(database)).unwrap()
    }
}

impl DurableMachine for Database {
    type Output = u64;

    fn durable_index(&self) -> Index {
        self.lock().index
    }

    fn apply_record(&mut self, index: Index, entries: &[Bytes]) -> Result<Vec<u64>, MachineError> {
        let mut stored = self.lock();
        if stored.is_full {
            return Err("the database is full".into());
        }
        let first = stored.count + 1;
        (stored.index, stored.count) = (index, stored.count + entries.len() as u64);
        stored.calls.0 += 1;
        Ok((first..=stored.count).collect())
    }

    fn group_identity(&self) -> Option<GroupName> {
        self.lock().group.clone()
    }

    fn export(&self) -> Result<ExportedParts, MachineError> {
        Ok(Box::new([Ok(self.lock().count.to_string().into())].into_iter()))
    }

    fn import(
        &mut self,
        index: Index,
        data: &mut Vec<u8>,
        _: bool,
        _: bool,
    ) -> Result<(), MachineError> {
        let mut stored = self.lock();
        (stored.index, stored.count) = (index, std::str::from_utf8(data)?.parse()?);
        stored.calls.1 += 1;
        Ok(())
    }
}

#[tokio::test]
async fn a_start_applies_only_what_the_database_does_not_hold() {
    let (mut servers, database) = (Servers::new(1), Database::default());
    let mut count = servers.start(0, |builder| database.add_to(builder)).await;
    let mut indexes = vec![Index::ZERO];
    for number in 1..=6 {
        let (index, output) = count.propose_indexed("x").await.unwrap();
        assert_eq!(output, number);
        indexes.push(index);
        if number == 3 {
            count.request(Request::Snapshot).await.unwrap();
        }
    }
    for (kept, calls) in [(6, (0, 0)), (4, (2, 0)), (3, (3, 0)), (2, (3, 1)), (0, (3, 1))] {
        servers.stop(0).await;
        *database.lock() = Stored { index: indexes[kept], count: kept as u64, ..Stored::default() };
        count = servers.start(0, |builder| database.add_to(builder)).await;
        assert_eq!(count.read(|it| it.lock().count).await, Ok(6), "{kept}");
        assert_eq!(database.lock().calls, calls, "{kept}");
    }

    // A new log is missing the records that this database holds.
    let mut others = Servers::new(1);
    let count = others.start(0, |builder| database.add_to(builder)).await;
    status(&count, |status| status.recovery.is_some()).await;
    assert_eq!(count.propose("x").await, Err(HandleError::NotLeader { leader: None }));
}

#[tokio::test]
async fn a_group_refuses_the_database_of_its_predecessor() {
    for (knows_group, why) in
        [(true, "belongs to another group"), (false, "does not name its group")]
    {
        let (mut servers, database) = (Servers::new(1), Database::default());
        let add = |builder: &mut Builder| {
            let database = database.clone();
            let open = move |replica: &Replica| {
                replica.directory()?;
                if knows_group {
                    database.lock().group.get_or_insert(replica.id.clone());
                }
                Ok(database.clone())
            };
            builder.kind_on_threads("count", open).unwrap()
        };
        let kind = servers.start(0, add).await;
        eventually("a group", async || kind.create("a", GroupPlacement::replicas(1)).await).await;
        assert_eq!(kind.group("a").propose("x").await, Ok(1));
        kind.delete("a").await.unwrap();
        kind.create("a", GroupPlacement::replicas(1)).await.unwrap();
        let is_refused = async |kind: Groups<Database>| {
            let count = eventually("a replica", async || kind.get("a").await).await;
            status(&count, |it| it.failure.is_some()).await;
            assert_contains(count.read_local(|_| ()).await.unwrap_err(), why);
        };
        is_refused(kind).await;
        servers.stop(0).await;
        is_refused(servers.start(0, add).await).await;
        servers.stop(0).await;
        *database.lock() = Stored::default();
        let count = servers.start(0, add).await.group("a");
        assert_eq!(count.propose("x").await, Ok(1));
    }
}

#[tokio::test]
async fn a_failure_leaves_the_outcome_of_a_forwarded_proposal_unknown() {
    let (mut servers, databases) = (Servers::new(3), [(); 3].map(|()| Database::default()));
    let counts = servers.start_all(|number, builder| databases[number].add_to(builder)).await;
    let first = leader(&counts).await;
    let (failing, (release, released)) =
        (&counts[(first + 1) % 3], std::sync::mpsc::channel::<()>());
    let block = failing.read_local(move |it| it.lock().is_full = released.recv().is_err());
    let propose = async {
        let (index, _) = counts[first].propose_indexed("x").await.unwrap();
        status(failing, |it| it.commit >= index).await;
        failing.propose("y").await
    };
    let (_, result, ()) = tokio::join!(block, propose, async {
        eventually("both commits", async || databases[first].lock().count == 2).await;
        drop(release);
    });
    assert_eq!(result, Err(HandleError::Unknown));
}

#[tokio::test]
async fn a_created_group_and_a_configured_one_may_have_the_same_name() {
    let add = |it: &mut Builder| (it.machine("tape/a", Tape::default()).unwrap(), tapes(it));
    let mut servers = Servers::new(1);
    let (configured, kind) = servers.start(0, add).await;
    eventually("a group", async || kind.create("a", GroupPlacement::replicas(1)).await).await;
    assert_eq!(
        [configured.propose("xx").await, kind.group("a").propose("x").await],
        [Ok(2), Ok(1)]
    );
}

#[tokio::test]
async fn a_rescue_replaces_the_databases_of_former_members_and_repeats_no_index() {
    let (mut servers, databases) = (Servers::new(3), [(); 3].map(|()| Database::default()));
    let counts = servers.start_all(|number, builder| databases[number].add_to(builder)).await;
    counts[leader(&counts).await].propose("x").await.unwrap();
    assert_eq!(counts[0].read(|it| it.lock().count).await, Ok(1));
    servers.stop(0).await;
    let mut lost = Index::ZERO;
    for _ in 0..20 {
        lost = eventually("a commit", async || counts[1].propose_indexed("x").await).await.0;
    }
    servers.stop(1).await;
    servers.stop(2).await;
    let count = servers.start(0, |builder| databases[0].add_to(builder)).await;
    let rescue = Request::Rescue { confirm: true, group: None };
    eventually("a stuck group", async || count.request(rescue.clone()).await).await;
    status(&count, |status| status.role == Some(Role::Leader)).await;
    let (index, output) = count.propose_indexed("x").await.unwrap();
    assert!(index > lost && output == 2, "{output} at {index}, after {lost}");
    for number in [1, 2] {
        let former = servers.start(number, |builder| databases[number].add_to(builder)).await;
        // It has 20 commits that the survivor lacks.
        let list = Request::Rescue { confirm: false, group: None };
        eventually("a conflict", async || {
            let list = count.request(list.clone()).await.ok()?;
            format!("{list:?}").contains("keep_may_lose").then_some(())
        })
        .await;
        assert!(databases[number].lock().count >= 20);
        count.request(rescue.clone()).await.unwrap();
        status(&count, |status| status.members.len() > number).await;
        assert_eq!(former.read(|it| it.lock().count).await, Ok(2));
    }
}

#[tokio::test]
async fn an_only_replica_that_has_lost_its_disk_repeats_no_index() {
    let mut servers = Servers::new(3);
    let mut kinds = servers.start_all(|_, builder| tapes(builder)).await;
    eventually("a group", async || kinds[0].create("a", GroupPlacement::replicas(1)).await).await;
    let host = placed(&servers, &kinds, 1, "").await.remove(0);
    let propose = async |kind: &Groups<Tape>| {
        let tape = eventually("a replica", async || kind.get("a").await).await;
        eventually("a commit", async || tape.propose_indexed("x").await).await.0
    };
    let lost = propose(&kinds[number(&host)]).await;
    servers.stop(number(&host)).await;
    std::fs::remove_dir_all(servers.dir.path().join(&host)).unwrap();
    kinds[number(&host)] = servers.start(number(&host), tapes).await;
    let tape = eventually("a replica", async || kinds[number(&host)].get("a").await).await;
    let rescue = Request::Rescue { confirm: true, group: None };
    eventually("a rescue", async || tape.request(rescue.clone()).await).await;
    assert!(propose(&kinds[number(&host)]).await > lost);
}

#[tokio::test]
async fn a_failed_state_machine_halts_only_its_replica_until_a_restart() {
    let (mut servers, databases) = (Servers::new(3), [(); 3].map(|()| Database::default()));
    let add = |number: usize, builder: &mut Builder| {
        let closed = builder.machine_on_thread::<Tape>("closed", |_| Err("no such file".into()));
        let tape = builder.machine("tape", Tape::default()).unwrap();
        (databases[number].add_to(builder), (tape, closed.unwrap()))
    };
    let (counts, others): (Vec<_>, Vec<_>) = servers.start_all(add).await.into_iter().unzip();
    let failing = leader(&counts).await;
    let (tape, closed) = &others[failing];
    assert_eq!(
        closed.propose("x").await,
        Err(HandleError::Failed("cannot open: no such file".into()))
    );

    databases[failing].lock().is_full = true;
    assert_eq!(counts[failing].propose("x").await, Err(HandleError::Unknown));
    let halted = status(&counts[failing], |status| status.role.is_none()).await;
    assert_eq!(halted.failure.as_deref(), Some("the database is full"));
    assert_eq!(
        counts[failing].read(|_| ()).await,
        Err(HandleError::Failed(halted.failure.unwrap()))
    );
    assert_eq!(tape.propose("x").await, Ok(1));
    assert_eq!(counts[leader(&counts).await].propose("x").await, Ok(2));

    servers.stop(failing).await;
    databases[failing].lock().is_full = false;
    let (count, _) = servers.start(failing, |builder| add(failing, builder)).await;
    assert_eq!(count.propose("x").await, Ok(3));
}

#[tokio::test]
async fn a_blocked_state_machine_hands_over_and_its_calls_end_in_time() {
    let mut servers = Servers::new(3);
    let add = |_, builder: &mut Builder| {
        (Database::default().add_to(builder), builder.machine("tape", Tape::default()).unwrap())
    };
    let (counts, tapes): (Vec<_>, Vec<_>) = servers.start_all(add).await.into_iter().unzip();
    let slow = leader(&counts).await;
    let before = status(&counts[slow], |_| true).await;
    let ((release, released), (entered, blocked)) =
        (std::sync::mpsc::channel::<()>(), oneshot::channel());
    let count = counts[slow].clone();
    tokio::spawn(
        async move { count.read_local(move |_| (entered.send(()), released.recv())).await },
    );
    blocked.await.unwrap();

    let (write, read) = tokio::join!(counts[slow].propose("x"), counts[slow].read_local(|_| ()));
    assert_eq!((write, read), (Err(HandleError::Unknown), Err(HandleError::Stalled)));
    // This is more than a state machine is given at a time.
    for number in 2..=12 {
        assert_eq!(counts[(slow + 1) % 3].propose(vec![0; 512 << 10]).await, Ok(number));
    }
    assert_eq!(tapes[slow].propose("x").await, Ok(1));
    let during = status(&counts[slow], |it| it.commit.since(before.commit) >= 12).await;
    assert_eq!((during.role, during.keeps_up), (Some(Role::Follower), false));
    assert!(during.applied <= before.commit, "{}", during.applied);
    drop(release);
    assert_eq!(counts[slow].read(|it| it.lock().count).await, Ok(12));
    status(&counts[slow], |it| it.applied >= during.commit && it.keeps_up).await;
}

#[tokio::test]
async fn a_replica_opens_only_after_its_predecessor_has_closed() {
    let (mut servers, steps) = (Servers::new(1), Arc::new(Mutex::new(Vec::new())));
    let (opens, reads) = (Arc::clone(&steps), Arc::clone(&steps));
    let open = move |replica: &Replica| {
        opens.lock().unwrap().push(replica.name.clone());
        Ok(Tape::default())
    };
    let kind = servers.start(0, |builder| builder.kind_on_threads("tape", open).unwrap()).await;
    let create = async |name| {
        eventually("a group", async || kind.create(name, GroupPlacement::replicas(1)).await).await;
        kind.get(name).await.unwrap()
    };
    let (release, released) = std::sync::mpsc::channel::<()>();
    let (old, (entered, blocked)) = (create("a").await, oneshot::channel());
    let read = move |_: &Tape| {
        let _ = (entered.send(()), released.recv());
        reads.lock().unwrap().push("the read ends".into());
    };
    tokio::spawn(async move { old.read_local(read).await });
    blocked.await.unwrap();
    kind.delete("a").await.unwrap();
    let new = create("a").await;
    assert_eq!(create("b").await.propose("x").await, Ok(1));
    drop(release);
    assert_eq!(new.propose("x").await, Ok(1));
    assert_eq!(*steps.lock().unwrap(), ["a", "b", "the read ends", "a"]);
}

#[tokio::test]
async fn a_session_applies_each_entry_once_on_any_replica() {
    let mut servers = Servers::new(3);
    let add = |_, it: &mut Builder| it.machine("tape", Sessions::new(Tape::default(), 2)).unwrap();
    let mut tapes = servers.start_all(add).await;
    let session = tapes[0].open_session().await.unwrap();
    for serial in 1..=3 {
        let calls = tapes.iter().map(|tape| tape.propose_once(session, serial, "x"));
        assert_eq!(futures_util::future::try_join_all(calls).await, Ok(vec![serial as usize; 3]));
    }
    let first = leader(&tapes).await;
    let other = tapes[(first + 1) % 3].clone();
    tapes[first].request(Request::Snapshot).await.unwrap();
    let (length, ()) = tokio::join!(other.propose_once(session, 4, "x"), servers.stop(first));
    assert_eq!(length, Ok(4));
    tapes[first] = servers.start(first, |builder| add(first, builder)).await;
    assert_eq!(tapes[first].propose_once(session, 4, "x").await, Ok(4));

    let expired = Err(HandleError::SessionExpired);
    assert_eq!(other.propose_once(session, 3, "x").await, expired);
    assert_eq!(other.propose_once(SessionId(999), 1, "x").await, expired);
    for _ in 0..2 {
        other.open_session().await.unwrap();
    }
    assert_eq!(other.propose_once(session, 5, "x").await, expired);
    assert_eq!(tapes[first].read(|tape| (tape.bytes.len(), tape.restored)).await, Ok((4, true)));
}

#[tokio::test]
async fn a_learner_is_the_survivor_of_an_emptied_only_member() {
    let mut servers = Servers::new(2);
    let add = |builder: &mut Builder| {
        builder.initial_members(["n0"]).unwrap();
        builder.machine("tape", Tape::default()).unwrap()
    };
    let tapes = servers.start_all(|_, builder| add(builder)).await;
    leader(&tapes[..1]).await;
    tapes[1].learn().await.unwrap();
    assert_eq!(tapes[1].propose("ab").await, Ok(2));
    servers.stop(0).await;
    std::fs::remove_dir_all(servers.dir.path().join("n0")).unwrap();
    let member = servers.start(0, add).await;
    let rescue = Request::Rescue { confirm: true, group: None };
    eventually("a rescue", async || member.request(rescue.clone()).await).await;
    let read = eventually("a read", async || member.read(|tape| tape.bytes.clone()).await).await;
    assert_eq!(read, b"ab");
}

#[tokio::test]
async fn a_new_server_learns_without_a_vote_until_it_is_promoted() {
    let mut servers = Servers::new(2);
    let add = |builder: &mut Builder| {
        builder.initial_members(["n0", "n1"]).unwrap();
        (builder.machine("tape", Tape::default()).unwrap(), builder.cluster().unwrap())
    };
    let (mut tapes, clusters): (Vec<_>, Vec<_>) =
        servers.start_all(|_, builder| add(builder)).await.into_iter().unzip();
    let first = leader(&tapes).await;
    assert_eq!(tapes[first].propose("a").await, Ok(1));
    tapes[first].request(Request::Snapshot).await.unwrap();

    // The settings of the first two never name the new server.
    let ((learner, _), address) = (servers.start(2, add).await, servers.ports.address(2));
    eventually("it is added", async || clusters[0].add_server("n2", &address).await).await;
    assert_eq!(clusters[1].addresses().await, Ok([("n2".into(), address)].into()));
    assert_contains(clusters[1].forget_server("n2").await.unwrap_err(), "still a member");
    learner.learn().await.unwrap();
    assert_eq!(learner.propose("b").await, Ok(2));
    assert_eq!(learner.read(|tape| tape.bytes.clone()).await.unwrap(), b"ab");
    let led = status(&tapes[first], |status| status.learners == ["n2"]).await;
    assert_eq!(led.members, ["n0", "n1"]);

    // The leader and the learner are no quorum.
    servers.stop(1 - first).await;
    let (write, read) = tokio::join!(tapes[first].propose(""), learner.read(|_| ()));
    assert_eq!(write, Err(HandleError::Unknown));
    assert!(matches!(read, Err(HandleError::NotLeader { .. })), "{read:?}");

    tapes[1 - first] = servers.start(1 - first, add).await.0;
    eventually("it is promoted", async || learner.promote("n2").await).await;
    status(&tapes[1 - first], |status| status.members == ["n0", "n1", "n2"]).await;
    servers.stop(first).await;
    assert_eq!(eventually("a proposal", async || learner.propose("").await).await, 2);
}

struct Channels(String, Vec<mpsc::UnboundedSender<(String, Bytes)>>);

impl Network for Channels {
    fn send(&mut self, to: &str, message: Bytes) {
        let _ = self.1[number(to)].send((self.0.clone(), message));
    }
}

struct Memory(MemoryDisk, mpsc::UnboundedSender<Event>);

impl Memory {
    fn new(report: mpsc::UnboundedSender<Event>) -> Self {
        let disk = MemoryDisk::new();
        report.send(Event::Generations(disk.generations())).unwrap();
        Self(disk, report)
    }
}

impl Storage for Memory {
    fn features(&self) -> jetwake::DiskFeatures {
        jetwake::DiskFeatures::ALL
    }

    fn perform(&mut self, command: Command) {
        assert!(self.0.perform(command).is_none());
        std::iter::from_fn(|| self.0.poll()).for_each(|event| drop(self.1.send(event)));
    }
}

#[tokio::test]
async fn the_handles_work_on_an_applications_own_transport_and_storage() {
    let (servers, mut all) = (Servers::new(3), Vec::new());
    let (senders, inboxes): (Vec<_>, Vec<_>) = (0..3).map(|_| mpsc::unbounded_channel()).unzip();
    for (number, mut inbox) in inboxes.into_iter().enumerate() {
        let mut builder = servers.builder(number);
        let input = builder.network(Channels(format!("n{number}"), senders.clone()));
        let kind = builder.kind("tape", |_| Ok(Tape::default())).unwrap();
        all.push((builder.machine("tape", Tape::default()).unwrap(), kind));
        let (report, events) = mpsc::unbounded_channel();
        let server = builder.start_with_storage(Memory::new(report), events).await;
        tokio::spawn(server.unwrap().run(std::future::pending()));
        assert_contains(input.receive("n9", "?".into()).await.unwrap_err(), "malformed message");
        tokio::spawn(async move {
            while let Some((from, message)) = inbox.recv().await {
                input.receive(&from, message).await.unwrap();
            }
        });
    }
    for (length, (tape, kind)) in (1..).zip(&all) {
        eventually("a group", async || kind.create("a", GroupPlacement::replicas(3)).await).await;
        for tape in [tape, &kind.get("a").await.unwrap()] {
            eventually("a leader", async || tape.read(|_| ()).await).await;
            assert_eq!(tape.propose("x").await, Ok(length));
        }
    }
    assert!(std::net::TcpStream::connect(servers.ports.address(0)).is_err());
    assert_eq!(std::fs::read_dir(servers.dir.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn an_embedded_server_has_monitoring_and_a_trace_on_either_storage() {
    for has_own_storage in [true, false] {
        let (ports, dir) = (Ports::claim(), tempdir());
        let mut config = settings(dir.path(), &ports, 0, 1, TIMERS);
        let trace = dir.path().join("trace");
        config.http = Some(ports.address(1));
        let mut builder = Builder::new(config);
        let tape = builder.trace(&trace).machine("tape", Tape::default()).unwrap();
        let get = async |path| {
            let address = ports.address(1);
            tokio::task::spawn_blocking(move || http_get(&address, path)).await.unwrap()
        };
        let used = async {
            eventually("a leader", async || tape.read(|_| ()).await).await;
            assert_eq!(tape.propose("two blue").await, Ok(8));
            assert_eq!(get("/healthz").await, (200, "ok\n".into()));
            assert_contains(get("/metrics").await.1, "jetwake_has_leader{stream=\"tape\"} 1");
        };
        if has_own_storage {
            let (report, events) = mpsc::unbounded_channel();
            let server = builder.start_with_storage(Memory::new(report), events);
            // An application may start it on another task.
            tokio::spawn(server).await.unwrap().unwrap().run(used).await.unwrap();
        } else {
            builder.start().await.unwrap().run(used).await.unwrap();
        }
        assert_contains(std::fs::read(&trace).unwrap().escape_ascii(), "two blue");
        jetwake(&["replay"]).arg(&trace).run().succeeds();
    }
}
