//! Set-up and steps that the tests of simulated clusters share. All concern the first group.

use jetwake::command::Answer;
use jetwake::event::Request;
use jetwake::ids::{GroupId, PeerId};

use jetwake::status::Status;
use jetwake::time::Duration;
use jetwake_sim::internals::numbers::Member;
use jetwake_sim::internals::workload::quick_timers;
use jetwake_sim::{ClientPlan, Cluster, Machine, Setup};

pub(crate) const GROUP: GroupId = GroupId(0);
pub(crate) const N1: Machine = Machine(0);
pub(crate) const N2: Machine = Machine(1);
pub(crate) const N3: Machine = Machine(2);
pub(crate) const N4: Machine = Machine(3);

pub(crate) const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub(crate) const fn milliseconds(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// The setup with short timers.
pub(crate) fn quick(setup: Setup) -> Setup {
    Setup { timers: quick_timers(), ..setup }
}

pub(crate) fn peer(machine: Machine) -> PeerId {
    PeerId::from_name(&machine.to_string())
}

/// A request to publish a message, or to propose an entry in a plain group.
pub(crate) fn publish(subject: &str, header: &str, payload: &str) -> Request {
    let [subject, header, payload] = [subject, header, payload].map(|text| text.to_owned().into());
    Request::Publish { subject, header, payload }
}

/// A client that publishes every 5 ms.
pub(crate) fn busy_client() -> ClientPlan {
    ClientPlan { interval: milliseconds(5), ..ClientPlan::default() }
}

/// Starts a cluster, waits for a leader, and adds a client.
pub(crate) fn with_client(seed: u64, setup: Setup, client: ClientPlan) -> Cluster {
    let mut cluster = Cluster::new(seed, setup);
    cluster.wait_for_leader(GROUP);
    cluster.add_client(client);
    cluster
}

/// Starts a cluster, and returns it with its leader when that takes requests.
pub(crate) fn led(seed: u64, setup: Setup) -> (Cluster, Machine) {
    let mut cluster = Cluster::new(seed, setup);
    let leader = cluster.wait_for_leader(GROUP);
    cluster.run_for(seconds(1));
    (cluster, leader)
}

pub(crate) fn node(cluster: &Cluster, machine: Machine) -> &Member {
    cluster.process(machine).node.as_deref().expect("the node runs")
}

pub(crate) fn status(cluster: &Cluster, machine: Machine) -> Status {
    node(cluster, machine).status(GROUP).expect("the group exists")
}

/// The number of messages that the clients know to be committed.
pub(crate) fn acknowledged(cluster: &Cluster) -> usize {
    cluster.history(GROUP).acknowledged_count()
}

/// Lets time pass, and returns the number of messages that were acknowledged in it.
pub(crate) fn acknowledged_in(cluster: &mut Cluster, time: Duration) -> usize {
    let before = acknowledged(cluster);
    cluster.run_for(time);
    acknowledged(cluster) - before
}

/// Sends a request, and returns its JSON answer.
pub(crate) fn call(
    cluster: &mut Cluster,
    machine: Machine,
    group: GroupId,
    request: Request,
) -> String {
    match cluster.call(machine, group, request, seconds(1)) {
        Some(Answer::Json(json)) => String::from_utf8(json.to_vec()).expect("JSON is text"),
        other => panic!("{other:?}"),
    }
}

pub(crate) fn info(cluster: &mut Cluster, machine: Machine) -> serde_json::Value {
    serde_json::from_str(&call(cluster, machine, GROUP, Request::Info)).expect("JSON")
}

/// Crashes a machine, and restarts it after this time.
pub(crate) fn crash_for(cluster: &mut Cluster, machine: Machine, time: Duration) {
    cluster.crash(machine);
    cluster.run_for(time);
    cluster.restart(machine);
}

/// Crashes all machines, and restarts them after this time.
pub(crate) fn crash_all_for(cluster: &mut Cluster, time: Duration) {
    cluster.machines().into_iter().for_each(|machine| cluster.crash(machine));
    cluster.run_for(time);
    cluster.machines().into_iter().for_each(|machine| cluster.restart(machine));
}

/// Makes every running machine take a snapshot, and lets this time pass.
pub(crate) fn snapshot_all(cluster: &mut Cluster, time: Duration) {
    cluster.machines().into_iter().for_each(|machine| cluster.snapshot(machine, GROUP));
    cluster.run_for(time);
}

/// Drops every request for a stream's messages.
pub(crate) fn mute_stream_catchups(cluster: &mut Cluster) {
    cluster.network_mut().muted.push("$JSC.SYNC.".into());
}
