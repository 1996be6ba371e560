//! Raft's safety for replicas without a node, whose network, storage and crashes the input controls.

pub mod group;

use jetwake::ids::ByteCount;
use jetwake::replica::Input;
use jetwake::time::Duration;

use self::group::Group;

/// The most steps of one input.
const STEPS: usize = 600;
/// Three replicas found the group, and a fourth may be added and removed.
const FOUNDERS: usize = 3;

/// The input gives the limits, and then steps of two bytes: what happens, and to whom.
pub fn replicas(input: &[u8]) {
    let Some((&[sizes, seed], steps)) = input.split_first_chunk() else { return };
    let mut group = Group::new(FOUNDERS, FOUNDERS + 1, seed.into(), |config| {
        config.has_nats_servers = sizes & 1 != 0;
        config.limits.log_before_snapshot = ByteCount::new(200 << (sizes >> 1 & 7));
        config.limits.log_cache = ByteCount::new(100 << (sizes >> 4 & 3));
        config.limits.snapshot_part = ByteCount::new(64 << (sizes >> 6));
    });
    let mut has_wiped = false;
    for &[step, target] in steps.as_chunks().0.iter().take(STEPS) {
        let (at, amount) = (usize::from(target) % group.len(), usize::from(target) / group.len());
        let leader = group.leader().unwrap_or(at);
        match step % 20 {
            0..3 => group.deliver(usize::from(target), false),
            3 => group.deliver(usize::from(target), true),
            4 => group.lose(usize::from(target)),
            5 | 6 => group.sync(at),
            7 => group.wake(at),
            8 | 9 => group.run_for(Duration::from_millis(1 << (amount % 14))),
            10 | 11 => _ = group.propose(leader, 1 + amount % 3),
            12 => _ = group.propose(at, 1),
            13 => _ = group.read(at),
            14 => group.crash(at),
            15 => group.start(at),
            16 => group.cut_off(at, amount % 2 == 0),
            17 if amount % 2 == 0 => group.handle(at, Input::StepDown(None)),
            17 => group.snapshot(at),
            18 => _ = group.change(leader, FOUNDERS, amount % 2 == 0),
            // A second loss could need a rescue.
            _ if !has_wiped && amount == 0 => {
                has_wiped = true;
                group.wipe(at);
            }
            _ => group.run_for(Duration::ZERO),
        }
    }
    group.heal();
    group.converge();
}
