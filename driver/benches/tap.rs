//! The cost of a tap for the servers: `cargo bench -p jetwake-driver --bench tap`, with Go.
//!
//! One tap costs less than the noise of the machine. So several run at a time, at all servers, and
//! their total cost is divided.

#[expect(dead_code, unused_imports, reason = "the interop tests use the rest")]
#[path = "../tests/interop/bed.rs"]
mod bed;
#[path = "../tests/support/mod.rs"]
mod support;

use std::process::Stdio;

use async_nats::jetstream::{self, Context};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde_json::json;
use tokio::time::Instant;

use bed::{Bed, Plan, Release, orders};
use support::{Process, eventually, jetwake};

/// Messages of one measurement, and how many of them wait for their acknowledgements at a time.
const MESSAGES: usize = 20_000;
const WAITING: usize = 512;
/// Measurements with a tap and without, in turn: many short ones, as others may use the machine too.
const PAIRS: usize = 60;
/// Taps at a time, and subjects that each listens to.
const TAPS: usize = 9;
const SUBJECTS: usize = 9;

/// What publishing took.
#[derive(Debug)]
struct Cost {
    /// Microseconds for each message.
    time: f64,
    /// Microseconds of processor time that the servers took for each.
    servers: f64,
    /// The same of all taps.
    taps: f64,
}

/// The seconds of processor time that a process has used.
fn seconds(process: &Process) -> f64 {
    let threads = std::fs::read_dir(format!("/proc/{}/task", process.child.id()));
    let threads = threads.into_iter().flatten();
    let taken = |thread: std::fs::DirEntry| {
        let text = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
        text.split(' ').next()?.parse::<f64>().ok()
    };
    threads.flatten().filter_map(taken).sum::<f64>() / 1e9
}

async fn publish(js: &Context) {
    let mut waiting = FuturesUnordered::new();
    for n in 0..MESSAGES {
        if waiting.len() == WAITING {
            let ack: Result<_, _> = waiting.next().await.expect("some wait");
            ack.expect("an ack");
        }
        let payload = format!("{n:0128}");
        let sent = js.publish("orders.new", payload.into()).await.expect("sent");
        waiting.push(sent.into_future());
    }
    while let Some(ack) = waiting.next().await {
        ack.expect("an ack");
    }
}

/// Starts taps, and waits until the servers have all their subscriptions.
async fn start(bed: &mut Bed) -> Vec<Process> {
    let spawn = |tap| {
        let mut program = jetwake(&["tap", "--server", &bed.url(tap % 3), "--user", "sys"]);
        Process::spawn(program.args(["--password", "sys"]).stderr(Stdio::null()))
    };
    let taps = (0..TAPS).map(spawn).collect();
    // A third of them is at each server.
    let subscriptions = TAPS / 3 * SUBJECTS;
    for server in 0..3 {
        let query = json!({"do": "client", "name": "jetwake tap"});
        eventually("the taps' subscriptions", async || {
            bed.ask(server, query.clone())
                .await
                .is_ok_and(|it| it["subscriptions"] == subscriptions)
        })
        .await;
    }
    taps
}

async fn measure(bed: &mut Bed, js: &Context, with_taps: bool) -> Cost {
    let taps = if with_taps { start(bed).await } else { Vec::new() };
    let of_servers = || (0..3).map(|server| seconds(bed.process(server))).sum::<f64>();
    let of_taps = || taps.iter().map(seconds).sum::<f64>();
    let (servers, tapping, began) = (of_servers(), of_taps(), Instant::now());
    publish(js).await;
    let each = 1e6 / MESSAGES as f64;
    Cost {
        time: began.elapsed().as_secs_f64() * each,
        servers: (of_servers() - servers) * each,
        taps: (of_taps() - tapping) * each,
    }
}

/// The median, and between which two half of them are.
fn median(mut all: Vec<f64>) -> String {
    all.sort_by(f64::total_cmp);
    let at = |share: usize| all.get(all.len() * share / 4).copied().unwrap_or_default();
    format!("{:+.2} ({:+.2} to {:+.2})", at(2), at(1), at(3))
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let Some(mut bed) = Bed::start(&Plan::of(Release::Newest, 3)).await else { return };
    let client = bed.client_of_all().await;
    let group = bed.create(&client, orders()).await;
    bed.leader(&group).await;
    let js = jetstream::new(client);
    measure(&mut bed, &js, false).await;
    let (mut rates, mut servers, mut taps) = (Vec::new(), Vec::new(), Vec::new());
    for pair in 0..PAIRS {
        // Which comes first changes.
        let first = measure(&mut bed, &js, pair % 2 == 0).await;
        let second = measure(&mut bed, &js, pair % 2 == 1).await;
        let (with, without) = if pair % 2 == 0 { (first, second) } else { (second, first) };
        let each = 100.0 / TAPS as f64;
        rates.push((without.time / with.time - 1.0) * each);
        servers.push((with.servers / without.servers - 1.0) * each);
        taps.push(with.taps / TAPS as f64);
        println!("{with:.1?} with, {without:.1?} without");
    }
    println!("{PAIRS} pairs of {MESSAGES} messages, {TAPS} taps, for each of them:");
    println!("publish rate                  {} %", median(rates));
    println!("the servers' processor time   {} %", median(servers));
    println!("its own                       {} us a message", median(taps));
}
