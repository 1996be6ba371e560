//! A member of a simulated cluster catches up on a network that never stops losing, duplicating and
//! delaying messages. It gets the log, a snapshot in one message or in parts, or a stream's messages.

use jetwake::ids::{ByteCount, GroupId};
use jetwake::time::Duration;
use jetwake_sim::internals::workload::quick_timers;
use jetwake_sim::{ClientPlan, Cluster, NetworkConditions, Setup};

const GROUP: GroupId = GroupId(0);
const MILLISECOND: Duration = Duration::from_millis(1);
const MAX_RESTARTS: usize = 4;

/// The input gives the kind of catchup, the faults with up to a twentieth of the messages lost, a seed, and
/// the messages to copy. Each further byte restarts the member after that many tenths of a millisecond.
pub fn catchup_cluster(input: &[u8]) {
    let Some((&[kind, lost, duplicated, jitter, seed, messages], restarts)) =
        input.split_first_chunk()
    else {
        return;
    };
    let [is_stream, is_compacted, is_in_parts, is_from_disk] =
        [1, 2, 4, 8].map(|bit| kind & bit > 0);
    let mut setup = if is_stream { Setup::stream(3) } else { Setup::plain(3) };
    setup.timers = quick_timers();
    setup.limits.load = ByteCount::new(1000);
    if is_in_parts {
        setup.limits.snapshot_part = ByteCount::new(100);
        setup.disk.whole_snapshots = 0;
    }
    let mut cluster = Cluster::new(seed.into(), setup);
    let (leader, patience) = (cluster.wait_for_leader(GROUP), cluster.patience());
    let member = cluster.followers(GROUP)[0];
    cluster.crash(member);
    let messages = u64::from(messages) + 1;
    cluster.add_client(ClientPlan { messages, interval: MILLISECOND, ..ClientPlan::default() });
    cluster.wait("the acks", patience, Cluster::clients_are_done);
    for other in cluster.machines().into_iter().filter(|it| *it != member) {
        if is_compacted {
            cluster.snapshot(other, GROUP);
            cluster.run_for(MILLISECOND * 100);
        }
        if is_from_disk {
            cluster.crash(other);
            cluster.restart(other);
            cluster.wait_for_leader(GROUP);
        }
    }

    let jitter = Duration::from_micros(1 + 10 * u64::from(jitter));
    let conditions = &mut cluster.network_mut().conditions;
    *conditions = NetworkConditions {
        drops: 200 * u32::from(lost),
        doubles: 1000 * u32::from(duplicated),
        overtaken: 1_000_000,
        held_up: jitter,
        stale: jitter,
        ..conditions.clone()
    };
    let goal = cluster.disk(leader).log(GROUP).expect("the leader has a log").last();
    cluster.restart(member);
    for &pause in restarts.iter().take(MAX_RESTARTS) {
        cluster.run_for(MILLISECOND / 10 * pause.into());
        cluster.crash(member);
        cluster.restart(member);
    }
    cluster.wait("the catchup", patience, |it| {
        let disk = it.disk(member);
        let stored = disk.store(GROUP).map_or(0, |store| store.messages().len() as u64);
        disk.log(GROUP).is_some_and(|log| log.last() >= goal) && (!is_stream || stored == messages)
    });
    cluster.settle_soundly();
}
