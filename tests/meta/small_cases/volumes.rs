//! Servers that start once without their volumes, and then with them.

use super::*;

#[test]
fn a_start_without_a_volume_leaves_no_trace_if_the_server_has_promised_nothing() {
    for shape in [Shape::Configured, Shape::Assigned, Shape::Plain] {
        let mut servers = prepare(shape, &[Intact; 3]);
        servers.start(0);
        let volumes = [1, 2].map(|at| servers.exchange(at, MemoryDisk::new()));
        for _ in 0..2 {
            servers.wait(SECOND * 20);
            assert!(!servers.publish());
            (0..3).for_each(|at| servers.stop(at));
            (0..3).for_each(|at| servers.start(at));
        }
        (1..).zip(volumes).for_each(|(at, volume)| _ = servers.exchange(at, volume));
        servers.wait(SECOND * 20);
        assert!(servers.publish() && !servers.has_rescued, "{shape:?}: {:?}", servers.healths());
        assert!(servers.copies.is_empty() && servers.acked[3].0 < 100, "{:?}", servers.acked);
        servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
    }
}

#[test]
fn a_volume_counts_as_restored_once_the_empty_server_has_acknowledged() {
    let mut servers = prepare(Shape::Configured, &[Intact; 3]);
    (1..3).for_each(|at| servers.start(at));
    let volume = servers.exchange(0, MemoryDisk::new());
    servers.converge().unwrap();
    servers.stop(2);
    servers.serve().unwrap();
    (0..2).for_each(|at| servers.stop(at));
    servers.start(2);
    servers.exchange(0, volume);
    servers.wait(SECOND * 20);
    assert!(servers.is_impaired(0) && !servers.publish());
    servers.start(1);
    servers.converge().and_then(|()| servers.keeps(&servers.acked)).unwrap();
}

#[test]
fn a_peer_counts_no_vote_of_an_emptied_server_before_it_has_stored_the_change_of_disks() {
    let mut servers = prepare(Shape::Plain, &[Intact, Empty]);
    servers.fault =
        Some(|it| if matches!(it, Event::GenerationsStored) { Event::DeadlineReached } else { it });
    (0..2).for_each(|at| servers.start(at));
    servers.wait(SECOND * 8);
    assert!(!servers.leads(0, GroupId(0)));
    servers.fault = None;
    servers.handle(0, Event::GenerationsStored);
    servers.wait(SECOND * 20);
    assert!(servers.publish() && !servers.has_rescued);
}
