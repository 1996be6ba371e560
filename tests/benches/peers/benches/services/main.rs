//! Prints the commits per second of three complete nodes, for jetwake's handles and for openraft.
//!
//! Run it with `cargo bench --manifest-path tests/benches/peers/Cargo.toml --bench services`. The clients run
//! in the leader's process, and each waits for one entry of 128 B to be applied before it sends the next.
//! `TMPDIR` selects the disk.

mod ours;
mod theirs;

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

const LIBRARIES: [&str; 2] = ["jetwake", "openraft"];
const WARM_UP: Duration = Duration::from_millis(500);
const MEASURED: Duration = Duration::from_secs(2);
/// The measurements of which a figure is the median.
const ROUNDS: usize = 3;

/// One of three nodes that use TCP and fsync.
struct Process {
    number: usize,
    dir: PathBuf,
    addresses: Vec<String>,
}

/// Returns the commits per second of this many clients.
async fn load<F: Future<Output = ()> + Send>(
    clients: usize,
    commit: impl Fn(Bytes) -> F + Clone + Send + 'static,
) -> f64 {
    let start = Instant::now() + WARM_UP;
    let mut tasks = tokio::task::JoinSet::new();
    for commit in std::iter::repeat_n(commit, clients) {
        tasks.spawn(async move {
            let mut commits = 0;
            loop {
                commit(vec![7; 128].into()).await;
                match Instant::now().checked_duration_since(start) {
                    Some(elapsed) if elapsed >= MEASURED => return commits,
                    elapsed => commits += u64::from(elapsed.is_some()),
                }
            }
        });
    }
    tasks.join_all().await.iter().sum::<u64>() as f64 / MEASURED.as_secs_f64()
}

/// Runs nodes in this process. The one that leads prints the rate.
fn serve(arguments: &[String]) {
    let [library, threads, clients, number, dir, addresses @ ..] = arguments else { return };
    let (clients, number) = (clients.parse().unwrap(), number.parse().unwrap());
    let dir = Path::new(dir).join(format!("n{number}"));
    let process =
        (!addresses.is_empty()).then(|| Process { number, dir, addresses: addresses.into() });
    let mut builder = match threads.as_str() {
        "one" => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    builder.enable_all().build().unwrap().block_on(async {
        let rate = match library.as_str() {
            "jetwake" => ours::run(process, clients).await,
            _ => theirs::run(process, clients).await,
        };
        println!("{rate}");
    });
}

fn measure(library: &str, threads: &str, clients: usize, processes: usize) -> f64 {
    let dir = tempfile::tempdir().unwrap();
    let ports = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = ports.map(|port| port.local_addr().unwrap().to_string());
    let (output, input) = std::io::pipe().unwrap();
    let start = |number: usize| {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["serve", library, threads, &clients.to_string(), &number.to_string()]);
        command.arg(dir.path()).args(addresses.iter().filter(|_| processes > 1));
        command.stdin(Stdio::null()).stdout(input.try_clone().unwrap()).spawn().unwrap()
    };
    let children: Vec<_> = (0..processes).map(start).collect();
    drop(input);
    let rate = BufReader::new(output).lines().next();
    for mut child in children {
        let _ = (child.kill(), child.wait());
    }
    rate.expect("a leader prints its rate").unwrap().parse().unwrap()
}

fn main() {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    if arguments.first().is_some_and(|first| first == "serve") {
        return serve(&arguments[1..]);
    }
    println!("Commits per second, on the tokio runtime that suits each library best:\n");
    println!("| nodes | clients | jetwake | openraft | ratio |\n|---|--:|--:|--:|--:|");
    for (nodes, processes) in [("in memory", 1), ("three processes, fsync", 3)] {
        for clients in [1, 256] {
            let best = |library| {
                let [one, many] =
                    ["one", "many"].map(|it| measure(library, it, clients, processes));
                one.max(many)
            };
            let mut rounds: [_; ROUNDS] = std::array::from_fn(|_| LIBRARIES.map(best));
            let [ours, theirs] = [0, 1].map(|library| {
                rounds.sort_by(|a, b| a[library].total_cmp(&b[library]));
                rounds[ROUNDS / 2][library]
            });
            println!("| {nodes} | {clients} | {ours:.0} | {theirs:.0} | {:.2} |", ours / theirs);
        }
    }
}
