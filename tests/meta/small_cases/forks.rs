//! Nothing of a branch that the group has given up reaches an application or another replica.

use super::*;

/// Three stopped servers. The first has stored that its disk was replaced, but its replica has not responded.
fn with_abandoned_disk(shape: Shape) -> Servers {
    let mut servers = prepare(shape, &[Intact; 3]);
    let snapshot = servers.snapshots().remove(0);
    (0..3).for_each(|at| servers.start(at));
    servers.serve().unwrap();
    let original = servers.snapshots().remove(0);
    servers.exchange(0, snapshot);
    servers.converge().and_then(|()| servers.serve()).unwrap();
    servers.fault =
        Some(|it| if matches!(it, Event::Opened { .. }) { Event::DeadlineReached } else { it });
    servers.exchange(0, original);
    servers.wait(SECOND * 5);
    (0..3).for_each(|at| servers.stop(at));
    servers.fault = None;
    servers
}

#[test]
fn a_replica_responds_to_a_known_rollback_before_it_applies_its_log() {
    let mut servers = with_abandoned_disk(Shape::Plain);
    servers.start(0);
    servers.tick();
    assert!(servers.is_impaired(0));
    assert_eq!(servers.messages(0), Some(BTreeMap::new()));
    (1..3).for_each(|at| servers.start(at));
    servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
}

#[test]
fn a_forked_replica_repairs_no_other() {
    let mut servers = with_abandoned_disk(Shape::Configured);
    servers.faulty = 1;
    servers.fault = Some(damage::corrupt_first_message);
    (0..2).for_each(|at| servers.start(at));
    servers.wait(SECOND * 60);
    assert!(servers.is_impaired(0) && servers.fault.is_some());
    servers.start(2);
    servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
    assert!(servers.fault.is_none());
}
