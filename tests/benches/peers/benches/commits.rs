//! Prints the entries per second that three nodes commit in memory, for jetwake and other libraries.
//!
//! Run it with `cargo bench --manifest-path tests/benches/peers/Cargo.toml --bench commits`. The libraries
//! take turns and are measured in thread time, so that other load on the machine affects them alike.

use std::hint::black_box;

use bytes::Bytes;
use jetwake_peers::Cluster;
use jetwake_peers::ours::{Handed, ThreeNodes};
use jetwake_peers::replicas::ThreeReplicas;
use jetwake_peers::theirs_omnipaxos::ThreeOmniPaxos;
use jetwake_peers::theirs_raft::ThreeRaft;
use rustix::time::{ClockId, clock_gettime};

/// The entries of one measurement.
const ENTRIES: u64 = 4096;
/// The measurements of which a figure is the median.
const ROUNDS: usize = 61;

type Measure = fn(&Bytes, u64) -> f64;

const LIBRARIES: [(&str, Measure); 6] = [
    ("`Replica`", measure::<ThreeReplicas>),
    ("`Node`", measure::<ThreeNodes>),
    ("omnipaxos, serialized", measure::<ThreeOmniPaxos<true>>),
    ("raft-rs, serialized", measure::<ThreeRaft<true>>),
    ("omnipaxos", measure::<ThreeOmniPaxos<false>>),
    ("raft-rs", measure::<ThreeRaft<false>>),
];

fn thread_microseconds() -> f64 {
    let now = clock_gettime(ClockId::ThreadCPUTime);
    now.tv_sec as f64 * 1e6 + now.tv_nsec as f64 / 1e3
}

/// Returns the million entries per second that a new cluster commits.
fn measure<C: Cluster>(payload: &Bytes, batch: u64) -> f64 {
    let mut cluster = C::new();
    let start = thread_microseconds();
    for _ in 0..ENTRIES / batch {
        cluster.commit(black_box(payload), batch);
    }
    let elapsed = thread_microseconds() - start;
    let all = Handed { entries: ENTRIES, bytes: ENTRIES * payload.len() as u64 };
    assert_eq!(cluster.handed(), [all; 3]);
    ENTRIES as f64 / elapsed
}

fn main() {
    println!("Million entries per second:\n");
    println!("| entry size | batch | {} |", LIBRARIES.map(|(name, _)| name).join(" | "));
    println!("|{}", "--:|".repeat(LIBRARIES.len() + 2));
    for size in [16, 128, 1024] {
        let payload = Bytes::from(vec![7; size]);
        for batch in [1, 64, 1024] {
            let mut rounds: [_; ROUNDS] =
                std::array::from_fn(|_| LIBRARIES.map(|(_, measure)| measure(&payload, batch)));
            let median = |library: usize| {
                rounds.sort_by(|a, b| a[library].total_cmp(&b[library]));
                format!("{:.2}", rounds[ROUNDS / 2][library])
            };
            let medians: Vec<_> = (0..LIBRARIES.len()).map(median).collect();
            println!("| {size} B | {batch} | {} |", medians.join(" | "));
        }
    }
}
