//! An operator's mistake destroys nothing, and a dead server is replaced as the manual describes.

use serde_json::Value;

use crate::rig::{Cluster, JOINER, eventually};

impl Cluster {
    fn stream_info(&self, node: usize) -> Option<Value> {
        serde_json::from_str(&self.output(&["info", "ORDERS", "--json"], Some(node)).ok()?).ok()
    }

    fn store(&self, text: &str) {
        let arguments = ["pub", "ORDERS", "orders.new", text];
        self.output(&arguments, None).expect("an acknowledgement");
    }

    /// Restarts whichever other node leads until this one does.
    fn elect(&mut self, node: usize) {
        eventually("the wanted leader", || {
            let info = self.stream_info(node).filter(|info| info["jetwake"]["healthy"] == true)?;
            let leader = info["cluster"]["leader"].as_str()?[1..].parse::<usize>().ok()? - 1;
            if leader != node {
                self.stop(leader);
                self.run_logged(leader, &[]);
            }
            (leader == node).then_some(())
        });
    }
}

#[test]
fn a_limit_takes_effect_only_once_a_majority_has_it() {
    let mut cluster = Cluster::stopped();
    cluster.write_settings(2, "max_msgs = 2");
    (0..3).for_each(|node| cluster.run_logged(node, &[]));
    cluster.store("first");
    cluster.elect(2);
    (0..4).for_each(|_| cluster.store("more"));
    for node in 0..3 {
        let difference = "n3 has max_msgs = 2, but max_msgs = -1 stays in effect";
        eventually("all messages, and the difference in the log and in info", || {
            let info = cluster.output(&["info", "ORDERS"], Some(node)).ok()?;
            let shown = info.contains(difference) && cluster.log(node).contains(difference);
            (shown && cluster.payloads(node).len() == 5).then_some(())
        });
    }
    cluster.stop(1);
    cluster.write_settings(1, "max_msgs = 2");
    cluster.run_logged(1, &[]);
    eventually("the limit on n1 too", || (cluster.payloads(0).len() == 2).then_some(()));
}

#[test]
fn a_dead_server_is_replaced_in_either_order_without_a_restart() {
    let (add, remove) = (["peer", "add", "ORDERS", JOINER], ["peer", "remove", "ORDERS", "n3"]);
    for changes in [[add, remove], [remove, add]] {
        let mut cluster = Cluster::start();
        cluster.store("before");
        cluster.kill(2);
        cluster.name(JOINER);
        for survivor in 0..2 {
            cluster.write_settings(survivor, "");
            cluster.sighup(survivor);
        }
        cluster.write_settings(3, "servers = ['n1', 'n2', 'n3']\njoins = true");
        cluster.run_logged(3, &[]);
        for change in changes {
            eventually("the change", || cluster.output(&change, None).ok());
        }
        cluster.store("after");
        eventually("both messages", || (cluster.payloads(3) == ["before", "after"]).then_some(()));

        // With n4 as the only member, it has to lead.
        for server in ["n1", "n2"] {
            let remove = ["peer", "remove", "ORDERS", server];
            eventually("a removal", || cluster.output(&remove, None).ok());
        }
        cluster.store("led by n4");
        let info = cluster.stream_info(3).expect("an answer");
        assert_eq!(info["cluster"]["leader"], JOINER);
        assert_eq!(info["config"]["num_replicas"], 1);
        let refused = cluster.output(&["get", "ORDERS"], Some(0)).expect_err("n1 was removed");
        assert!(refused.contains("not a member of the stream: it was removed"), "{refused}");
    }
}
