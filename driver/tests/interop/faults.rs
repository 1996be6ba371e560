//! Kills of the node and of servers, after which every replica has each acknowledged message.
//!
//! `JETWAKE_ROUNDS` sets the number of kills.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_nats::jetstream;
use jetwake::internals::Random;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::adopted::MAY_LEAD;
use super::bed::{Plan, Release};
use super::clients::stored;
use super::stage::Stage;
use crate::support::{env_number, within};

/// A recovered stage, and a client that publishes without a pause.
pub(crate) struct Load {
    pub(crate) stage: Stage,
    pub(crate) random: Random,
    stop: Arc<AtomicBool>,
    /// The payload of each acknowledged sequence.
    acked: Arc<Mutex<BTreeMap<u64, String>>>,
    publishing: JoinHandle<()>,
}

impl Load {
    pub(crate) async fn start(plan: &Plan, flags: &'static [&str]) -> Option<Self> {
        let stage = Stage::recovered(plan, flags).await?;
        let (stop, acked) = (Arc::<AtomicBool>::default(), Arc::new(Mutex::new(BTreeMap::new())));
        let (js, stopped) = (jetstream::new(stage.client.clone()), Arc::clone(&stop));
        let record = Arc::clone(&acked);
        let publishing = tokio::spawn(async move {
            for n in (1_u64..).take_while(|_| !stopped.load(Ordering::Relaxed)) {
                let payload = format!("kept {n}");
                let sequence = stored(&js, "orders.kept", &payload).await;
                record.lock().unwrap().insert(sequence, payload);
            }
        });
        Some(Self { stage, random: Random::new(7), stop, acked, publishing })
    }

    /// Sleeps for a random number of milliseconds.
    pub(crate) async fn pause(&mut self, least: u64, most: u64) {
        let range = Duration::from_millis(least)..Duration::from_millis(most);
        sleep(self.random.duration(range)).await;
    }

    /// Kills the node or a server for a while. The other two members are the quorum.
    async fn interrupt(&mut self, node: bool) {
        let member = if node { self.stage.down } else { self.stage.other };
        self.pause(100, 900).await;
        self.stage.kill(member);
        self.pause(50, 1500).await;
        self.stage.restart(member).await;
    }

    /// Waits until five more messages are acknowledged.
    pub(crate) async fn progresses(&self) {
        let count = || self.acked.lock().unwrap().len();
        let before = count();
        within(Duration::from_secs(30), async || count() >= before + 5).await.expect("more acks");
    }

    /// Stops publishing, and checks that each acknowledged message is stored once.
    pub(crate) async fn nothing_is_lost(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.publishing.await.expect("every message is acknowledged");
        let acked = self.acked.lock().unwrap().clone();
        let payloads = self.stage.assert_stored(&acked).await;
        let with_id: Vec<_> = payloads.values().filter(|it| it.starts_with(b"kept ")).collect();
        assert_eq!(BTreeSet::from_iter(&with_id).len(), with_id.len(), "one is stored twice");
        println!("{} acknowledged, none lost", acked.len());
    }
}

with_both_releases!(kills_of_either_side_lose_nothing);

async fn kills_of_either_side_lose_nothing(release: Release) {
    let Some(mut load) = Load::start(&Plan::of(release, 3), &[]).await else { return };
    for round in 0..env_number("JETWAKE_ROUNDS", if release == Release::Newest { 4 } else { 2 }) {
        load.interrupt(round % 2 == 0).await;
        load.stage.leader().await;
        load.progresses().await;
    }
    load.nothing_is_lost().await;
}

#[tokio::test]
async fn kills_while_the_node_leads_lose_nothing() {
    let Some(mut load) = Load::start(&Plan::of(Release::Newest, 3), MAY_LEAD).await else { return };
    let (rounds, mut led) = (env_number("JETWAKE_ROUNDS", 4), 0);
    for round in 0..rounds {
        load.stage.elect_node().await;
        load.progresses().await;
        led += usize::from(load.stage.node.leads().await);
        load.interrupt(round % 2 == 0).await;
        load.progresses().await;
    }
    assert!(led * 2 >= rounds, "the node led in only {led} rounds");
    load.nothing_is_lost().await;
}
