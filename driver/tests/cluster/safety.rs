//! An operator's mistake destroys nothing, and a dead server is replaced as the manual describes.

use serde_json::Value;

use crate::rig::{Cluster, JOINER};
use crate::support::wait_for;

impl Cluster {
    fn stream_info(&self, node: usize) -> Option<Value> {
        serde_json::from_str(&self.output(&["info", "ORDERS", "--json"], Some(node)).ok()?).ok()
    }

    fn store(&self, text: &str) {
        self.output(&["pub", "ORDERS", "orders.new", text], None).expect("an acknowledgement");
    }

    /// Restarts whichever other node leads until this one does.
    fn elect(&mut self, node: usize) {
        wait_for("the wanted leader", || {
            let info = self.stream_info(node).filter(|info| info["jetwake"]["healthy"] == true)?;
            let leader = info["cluster"]["leader"].as_str()?[1..].parse::<usize>().ok()? - 1;
            if leader != node {
                self.stop(leader);
                self.run(leader);
            }
            (leader == node).then_some(())
        });
    }
}

#[test]
fn a_limit_takes_effect_only_once_a_majority_has_it() {
    let mut cluster = Cluster::stopped();
    cluster.write_settings(2, "max_msgs = 2");
    (0..3).for_each(|node| cluster.run(node));
    cluster.store("first");
    cluster.elect(2);
    (0..4).for_each(|_| cluster.store("more"));
    for node in 0..3 {
        let difference = "n3 has max_msgs = 2, but max_msgs = -1 stays in effect";
        wait_for("all messages, and the difference in the log and in info", || {
            let info = cluster.output(&["info", "ORDERS"], Some(node)).ok()?;
            let shown = info.contains(difference) && cluster.log(node).contains(difference);
            (shown && cluster.payloads(node).len() == 5).then_some(())
        });
    }
    cluster.stop(1);
    cluster.write_settings(1, "max_msgs = 2");
    cluster.run(1);
    wait_for("the limit on n1 too", || cluster.payloads(0).len() == 2);
}

#[test]
fn a_dead_server_is_replaced_in_either_order_without_a_restart() {
    let (add, remove) = (["peer", "add", "ORDERS", JOINER], ["peer", "remove", "ORDERS", "n3"]);
    for changes in [[add, remove], [remove, add]] {
        let mut cluster = Cluster::start();
        cluster.store("before");
        cluster.kill(2);
        cluster.add_server();
        for survivor in 0..2 {
            cluster.write_settings(survivor, "");
            cluster.sighup(survivor);
        }
        cluster.write_settings(3, "servers = ['n1', 'n2', 'n3']\njoins = true");
        cluster.run(3);
        for change in changes {
            cluster.insist(&change, None);
        }
        cluster.store("after");
        cluster.holds(3, &["before", "after"]);

        // With n4 as the only member, it has to lead.
        for server in ["n1", "n2"] {
            cluster.insist(&["peer", "remove", "ORDERS", server], None);
        }
        cluster.store("led by n4");
        let info = cluster.stream_info(3).expect("an answer");
        assert_eq!(info["cluster"]["leader"], JOINER);
        assert_eq!(info["config"]["num_replicas"], 1);
        let refused = cluster.output(&["get", "ORDERS"], Some(0)).expect_err("n1 was removed");
        assert!(refused.contains("not a member of the stream: it was removed"), "{refused}");
    }
}
