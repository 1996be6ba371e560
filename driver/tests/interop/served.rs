//! Kills at random moments of a catchup between the node and a server, of the sender or the receiver.
//!
//! `JETWAKE_ROUNDS` sets the number of kills.

use std::collections::BTreeMap;
use std::time::Duration;

use jetwake::event::Request;
use jetwake::internals::Random;
use serde_json::json;
use tokio::time::sleep;

use super::adopted::MAY_LEAD;
use super::bed::{META, Plan, Release, granted, store};
use super::catchups::Requests;
use super::stage::Stage;
use crate::support::{env_number, noise};

/// The number and size of a round's messages, so that its catchup takes long enough to be hit.
const MESSAGES: usize = 120;
const BYTES: usize = 128 * 1024;
/// The longest time between a catchup request and the kill, and between that and the restart.
const LATEST: Duration = Duration::from_millis(300);

/// Publishes so many messages, and returns the payload of each sequence.
async fn publish_noise(stage: &Stage, random: &mut Random, count: usize) -> BTreeMap<u64, Vec<u8>> {
    let mut acked = BTreeMap::new();
    for _ in 0..count {
        let payload = noise(random, BYTES);
        acked.insert(store(&stage.client, "orders.kept", payload.clone()).await, payload);
    }
    acked
}

#[tokio::test]
async fn kills_amid_catchups_lose_nothing() {
    let plan = Plan::with_router(Release::Newest, 3);
    let Some(mut stage) = Stage::recovered(&plan, MAY_LEAD).await else { return };
    let (system, mut requests) = (stage.bed.system(3).await, Vec::new());
    for member in 0..3 {
        requests.push(Requests::of(&system, member).await);
    }
    let (servers, mut random) = ([0, stage.other], Random::new(7));
    // After the fourth kill, a server waits for half a minute before it repeats its request.
    for round in 0..env_number("JETWAKE_ROUNDS", 3) {
        let (sender, receiver) = if round % 4 < 2 {
            (stage.elect_a_server().await, stage.down)
        } else {
            stage.elect_node().await;
            (stage.down, servers[random.below(2)])
        };
        // The receiver returns to a log that was compacted past its last record.
        stage.kill(receiver);
        let mut acked = publish_noise(&stage, &mut random, MESSAGES).await;
        if sender == stage.down {
            let _ = stage.node.request(Request::Snapshot).await;
        } else {
            for server in servers {
                let _ = stage.bed.snapshot(server, "ORDERS").await;
            }
        }
        let before = requests[receiver].all().len();
        stage.restart(receiver).await;
        requests[receiver].until(before + 1).await;

        let victim = if round % 2 == 0 { receiver } else { sender };
        sleep(random.duration(Duration::ZERO..LATEST)).await;
        stage.kill(victim);
        sleep(random.duration(Duration::ZERO..LATEST)).await;
        stage.restart(victim).await;
        // The next kill may leave one server alone, and one of 2.10 that starts then opens no group.
        stage.bed.leader(META).await;

        acked.append(&mut publish_noise(&stage, &mut random, 1).await);
        stage.assert_stored(&acked).await;
        for server in servers {
            stage.follows(server).await;
        }
        granted(&stage.client, "STREAM.PURGE.ORDERS", &json!({})).await;
    }
    let hits = requests.iter().flat_map(Requests::resumptions).filter(|resumed| *resumed).count();
    println!("{hits} kills interrupted a catchup, and no message is lost");
}
