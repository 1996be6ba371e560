//! Consumers on simulated clusters: what is said to be done is done for good.

use jetwake::config::GroupKind;
use jetwake::event::{ConsumerAction, Request};
use jetwake::ids::Sequence;
use jetwake::wire::{AckPolicy, ConsumerConfig};
use jetwake_sim::internals::workload::quick_timers;
use jetwake_sim::{Cluster, Setup};

use crate::common::{GROUP, milliseconds, seconds};

/// Seed 1064 of three machines, before: a leader that was cut off said that a message was acknowledged of whose
/// delivery it did not know. The message waited forever.
#[test]
fn a_deposed_leader_acknowledges_nothing() {
    let config = ConsumerConfig { ack_policy: AckPolicy::Explicit, ..ConsumerConfig::default() };
    let mut setup = Setup::plain(3);
    (setup.groups, setup.timers) = (vec![GroupKind::Consumer(config)], quick_timers());
    let mut cluster = Cluster::new(1, setup);
    let old = cluster.wait_for_leader(GROUP);
    let (one, moment) = (Sequence::new(1), milliseconds(100));
    cluster.run_for(moment);
    // Its clock stands still, so it does not notice how long it was isolated.
    cluster.drift_clock(old, -1_000_000);
    cluster.isolate(old);
    cluster.wait("another leads", seconds(5), |cluster| cluster.leader(GROUP) != Some(old));
    let new = cluster.leader(GROUP).expect("another leads");
    let delivery =
        cluster.ask(new, GROUP, Request::Consumer(ConsumerAction::Deliver { sequence: one }));
    cluster.run_for(moment);
    assert!(cluster.answer_to(delivery).is_some());
    let action = ConsumerAction::Acknowledge { sequence: one, delivery: one };
    let acknowledgement = cluster.ask(old, GROUP, Request::Consumer(action));
    cluster.run_for(moment);
    assert_eq!(cluster.answer_to(acknowledgement), None, "nobody stands behind it");
}
