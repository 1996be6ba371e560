//! Each kill leaves a different two of three members, and the member that returns is behind. So
//! elections and commits depend on the node's votes and acknowledgements again and again.
//!
//! `JETWAKE_ROUNDS` sets the number of kills.

use super::adopted::MAY_LEAD;
use super::bed::{Plan, Release};
use super::faults::Load;
use crate::support::env_number;

#[tokio::test]
async fn quorums_that_change_with_each_kill_lose_nothing() {
    let plan = Plan::with_router(Release::Newest, 3);
    let Some(mut load) = Load::start(&plan, MAY_LEAD).await else { return };
    let (node, mut away, mut led) = (load.stage.down, load.stage.other, 0);
    load.stage.kill(away);
    for _ in 0..env_number("JETWAKE_ROUNDS", 4) {
        load.progresses().await;
        led += u32::from(away != node && load.stage.node.leads().await);
        load.pause(0, 900).await;
        let next = (away + 1 + load.random.below(2)) % 3;
        if away == node {
            // The node needs the meta group to start, and that needs both servers.
            load.stage.restart(away).await;
            load.stage.kill(next);
        } else {
            load.stage.kill(next);
            load.pause(0, 300).await;
            load.stage.restart(away).await;
        }
        away = next;
    }
    load.stage.restart(away).await;
    println!("the node led after {led} kills");
    load.nothing_is_lost().await;
}
