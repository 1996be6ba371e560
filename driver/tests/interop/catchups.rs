//! Catchups of a stream, in both directions, that are disrupted halfway: the leader goes, the
//! connection breaks, or messages or acks are lost. A [`Gate`] in front of the node picks the moment.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_nats::Client;
use futures_util::StreamExt;
use jetwake::event::Request;
use jetwake::ids::{PeerId, Sequence};
use jetwake::internals::Random;
use jetwake::limits::Limits;
use jetwake::wire::SyncRequest;
use tokio::time::sleep;

use super::adopted::MAY_LEAD;
use super::bed::{Plan, Release, name, publish};
use super::gate::{Direction, Fate, Gate, Rule};
use super::stage::Stage;
use crate::support::{assert_contains, ensure, eventually, noise};

/// The size of each message.
const BYTES: usize = 128 * 1024;
/// So many messages that a real leader waits for acks before it has sent all.
const MANY: usize = 600;
/// The same for a node that leads, and more than enough for a catchup that is not sent at once.
const FEWER: usize = 250;
/// The number of messages or acks that pass before the disruption.
const BEFORE: u64 = 50;
/// The subjects of a catchup's messages and acks.
const MESSAGES: &str = "$JSC.R.";
const ACKS: &str = "$JSC.ACK.";
/// When one of these timers expires, a node with an empty directory requests the records after
/// the log. That makes a real leader step down, which ends the catchup before a slow one shows its disruption.
const PATIENT: &[&str] =
    &["--timer=log_catchup_stall=10m", "--timer=election_min=10m", "--timer=election_max=20m"];

async fn publish_large(client: &Client, messages: usize) {
    // Random bytes take long to generate, so each message starts one byte later in the same ones.
    let bytes = noise(&mut Random::new(1), BYTES + messages);
    for (n, payload) in bytes.windows(BYTES).take(messages).enumerate() {
        publish(client, &format!("orders.{}", n % 7), payload.to_vec()).await.expect("an ack");
    }
}

/// The catchup requests of one member, in order.
pub(crate) struct Requests(Arc<Mutex<Vec<SyncRequest>>>);

impl Requests {
    pub(crate) async fn of(system: &Client, member: usize) -> Self {
        let mut requests = system.subscribe("$JSC.SYNC.>").await.expect("a subscription");
        system.flush().await.expect("the server responds");
        let all = Arc::new(Mutex::new(Vec::new()));
        let (record, peer) = (Arc::clone(&all), Some(PeerId::from_name(&name(member))));
        tokio::spawn(async move {
            while let Some(request) = requests.next().await {
                let request = SyncRequest::decode(&request.payload, &Limits::default());
                let request = request.expect("a request");
                record.lock().unwrap().extend((request.peer == peer).then_some(request));
            }
        });
        Self(all)
    }

    pub(crate) fn all(&self) -> Vec<SyncRequest> {
        self.0.lock().unwrap().clone()
    }

    pub(crate) async fn until(&self, count: usize) {
        eventually("more requests", async || ensure(self.all().len() >= count, self.all())).await;
    }

    /// For each request but the first, whether it asks for the rest of the one before, after some
    /// of that has arrived.
    pub(crate) fn resumptions(&self) -> Vec<bool> {
        let resumes =
            |two: &[SyncRequest]| two[0].first < two[1].first && two[1].first <= two[0].last;
        self.all().windows(2).map(resumes).collect()
    }
}

/// A catchup whose disruption has begun.
struct Catchup {
    stage: Stage,
    /// The server that sends or receives the messages.
    server: usize,
    gate: Gate,
    requests: Requests,
}

impl Catchup {
    /// The node catches up from a server.
    async fn of_node(mut stage: Stage, count: usize, subjects: &'static str, fate: Fate) -> Self {
        publish_large(&stage.client, count).await;
        // The first server may be killed.
        stage.client = stage.bed.client_of_all().await;
        for server in [0, stage.other] {
            let is_busy = |error: serde_json::Value| error.to_string().contains("in progress");
            let ended = async || !stage.bed.snapshot(server, "ORDERS").await.is_err_and(is_busy);
            eventually("the end of the server's own snapshot", ended).await;
        }
        let server = stage.leader().await;
        let follower = stage.other - server;
        let gate = Gate::before(stage.bed.address(follower));
        let direction = if subjects == MESSAGES { Direction::ToNode } else { Direction::FromNode };
        gate.set(Rule { direction, subjects, after: BEFORE, fate });
        let requests = Requests::of(&stage.bed.system(follower).await, stage.down).await;
        stage.node.via = Some(gate.url.clone());
        stage.node.run(&stage.bed);
        gate.stops().await;
        Self { stage, server, gate, requests }
    }

    /// A server catches up from the node.
    async fn of_server(release: Release, subjects: &'static str, fate: Fate) -> Option<Self> {
        let mut stage = Stage::new(&Plan::of(release, 3), MAY_LEAD).await?;
        let (server, gate) = (stage.other, Gate::before(stage.bed.address(0)));
        stage.node.via = Some(gate.url.clone());
        stage.adopt().await;
        stage.transfer_to_node().await;
        stage.bed.kill(server);
        publish_large(&stage.client, FEWER).await;
        stage.node.request(Request::Snapshot).await.expect("a snapshot");
        let direction = if subjects == MESSAGES { Direction::FromNode } else { Direction::ToNode };
        gate.set(Rule { direction, subjects, after: BEFORE, fate });
        let requests = Requests::of(&stage.bed.system(0).await, server).await;
        stage.bed.run(server).await;
        gate.stops().await;
        Some(Self { stage, server, gate, requests })
    }

    async fn server_steps_down(&mut self) {
        let Stage { bed, group, .. } = &mut self.stage;
        bed.step_down(self.server, group, None).await.expect("the server leads");
    }

    async fn node_completes(&mut self) {
        self.stage.leader().await;
        self.stage.matches().await;
    }

    /// The same for a node with [`PATIENT`] timers, which is current only after an election.
    async fn patient_node_completes(&mut self) {
        self.stage
            .node
            .until("the end", |info| info["jetwake"]["catchup"]["phase"] == "done")
            .await;
        self.server_steps_down().await;
        self.node_completes().await;
    }

    async fn server_completes(&mut self) {
        self.stage.follows(self.server).await;
        self.stage.matches().await;
        self.stage.leader().await;
    }

    /// The first request was interrupted halfway, and the second asked for the rest.
    #[track_caller]
    fn assert_resumed(&self) {
        assert_eq!(self.requests.resumptions().first(), Some(&true), "{:?}", self.requests.all());
    }

    #[track_caller]
    fn assert_one_request(&self) {
        assert_eq!(self.requests.all().len(), 1, "{:?}", self.requests.all());
    }
}

with_both_releases!(
    a_node_resumes_when_the_connection_is_cut,
    a_server_resumes_when_messages_are_lost
);

#[tokio::test]
async fn a_node_resumes_when_the_leader_steps_down() {
    let Some(stage) = Stage::new(&Plan::of(Release::Newest, 3), &[]).await else { return };
    let mut catchup = Catchup::of_node(stage, MANY, MESSAGES, Fate::Held).await;
    catchup.server_steps_down().await;
    catchup.requests.until(2).await;
    // The held messages arrive late, at an abandoned inbox.
    catchup.gate.open();
    catchup.node_completes().await;
    catchup.assert_resumed();
    assert_eq!(catchup.requests.all()[1].first, Sequence::new(BEFORE + 1));
}

#[tokio::test]
async fn a_node_resumes_when_the_leader_is_killed() {
    let Some(stage) = Stage::new(&Plan::of(Release::Newest, 3), &[]).await else { return };
    let mut catchup = Catchup::of_node(stage, FEWER, MESSAGES, Fate::Lost(u64::MAX)).await;
    catchup.stage.bed.kill(catchup.server);
    catchup.gate.open();
    sleep(Duration::from_millis(300)).await;
    catchup.stage.bed.run(catchup.server).await;
    catchup.node_completes().await;
    catchup.assert_resumed();
}

#[tokio::test]
async fn a_node_resumes_when_messages_are_lost() {
    let Some(stage) = Stage::new(&Plan::of(Release::Newest, 3), PATIENT).await else { return };
    // A leader that has sent all messages no longer receives the abort.
    let mut catchup = Catchup::of_node(stage, MANY, MESSAGES, Fate::Lost(3)).await;
    catchup.patient_node_completes().await;
    catchup.assert_resumed();
    let gap = format!("sequence {} did not arrive", BEFORE + 1);
    assert_contains(catchup.stage.node.log(), &gap);
    let abort = format!("aborted on the remote due to: {gap:?}");
    assert_contains(catchup.stage.bed.log(catchup.server), &abort);
}

async fn a_node_resumes_when_the_connection_is_cut(release: Release) {
    let Some(stage) = Stage::new(&Plan::of(release, 3), &[]).await else { return };
    let mut catchup = Catchup::of_node(stage, FEWER, MESSAGES, Fate::Held).await;
    // Messages that passed the gate and are not read yet would be lost with the connection.
    let node = &catchup.stage.node;
    node.until("a stored message", |info| info["state"]["last_seq"].as_u64() > Some(0)).await;
    catchup.gate.cut();
    catchup.gate.open();
    catchup.node_completes().await;
    catchup.assert_resumed();
}

#[tokio::test]
async fn a_server_goes_on_when_a_nodes_acks_are_lost() {
    let Some(stage) = Stage::new(&Plan::of(Release::Newest, 3), PATIENT).await else { return };
    let mut catchup = Catchup::of_node(stage, MANY, ACKS, Fate::Lost(20)).await;
    catchup.patient_node_completes().await;
    catchup.assert_one_request();
}

#[tokio::test]
async fn a_node_that_steps_down_finishes_the_catchup_of_a_server() {
    let catchup = Catchup::of_server(Release::Newest, MESSAGES, Fate::Held);
    let Some(mut catchup) = catchup.await else { return };
    catchup.stage.node.step_down().await.expect("the node leads");
    catchup.stage.leader().await;
    assert!(!catchup.stage.node.leads().await);
    let ended = "was sent all requested messages";
    assert!(!catchup.stage.node.log().contains(ended), "it ended before the node stepped down");
    catchup.gate.open();
    catchup.server_completes().await;
    assert_contains(catchup.stage.node.log(), ended);
    catchup.assert_one_request();
}

#[tokio::test]
async fn a_server_resumes_when_the_node_is_killed() {
    let catchup = Catchup::of_server(Release::Newest, MESSAGES, Fate::Lost(u64::MAX));
    let Some(mut catchup) = catchup.await else { return };
    catchup.stage.node.kill();
    catchup.gate.open();
    catchup.stage.node.resume(&catchup.stage.bed);
    // A server repeats its request after half a minute of silence.
    catchup.server_completes().await;
    catchup.assert_resumed();
}

async fn a_server_resumes_when_messages_are_lost(release: Release) {
    let catchup = Catchup::of_server(release, MESSAGES, Fate::Lost(3));
    let Some(mut catchup) = catchup.await else { return };
    catchup.server_completes().await;
    catchup.assert_resumed();
    assert_contains(catchup.stage.node.log(), "aborted the catchup");
}

#[tokio::test]
async fn a_node_goes_on_when_a_servers_acks_are_lost() {
    let catchup = Catchup::of_server(Release::Newest, ACKS, Fate::Lost(20));
    let Some(mut catchup) = catchup.await else { return };
    catchup.server_completes().await;
    catchup.assert_one_request();
}
