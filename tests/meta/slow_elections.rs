//! Election timeouts that are longer than `lost_quorum`, and so than the waits of a census.

use jetwake::time::Duration;
use jetwake_sim::Dice;
use serde_json::json;

use crate::rig::{Servers, ok};

const ELECTION_MAX: Duration = Duration::from_secs(36);

#[test]
fn service_returns_after_random_kills_partitions_and_an_emptied_disk() {
    for seed in 0..24 {
        println!("seed {seed}");
        let mut dice = Dice::new(seed);
        let mut servers = Servers::serving_with(3, |config, _| {
            config.timers.election_min = Duration::from_secs(16);
            config.timers.election_max = ELECTION_MAX;
        });
        servers.js_create(json!({ "name": "S", "num_replicas": 3 }));
        servers.js_consumer("S", "C", json!({}));
        ok(servers.js_publish("S", "x"));
        let is_running = |servers: &Servers, at: usize| servers.servers[at].node.is_some();
        let emptied = dice.place(3);
        for _ in 0..12 {
            let at = dice.place(3);
            match dice.below(3) {
                _ if !is_running(&servers, at) => servers.start(at),
                0 => servers.cut_off(at, dice.chance(500_000)),
                kind => {
                    servers.stop(at);
                    if kind == 1 && at == emptied {
                        servers.lose_disk(at);
                    }
                }
            }
            servers.wait(dice.duration(&(Duration::ZERO..ELECTION_MAX)));
        }
        for at in 0..3 {
            servers.cut_off(at, false);
            if !is_running(&servers, at) {
                servers.start(at);
            }
        }
        // A split vote, and the election after it.
        servers.wait(ELECTION_MAX * 3);
        assert!(servers.all_healthy());
        assert_eq!(ok(servers.js_publish("S", "y"))["seq"], 2);
    }
}
