//! The processor time of a publish with few and many queue members, rules and accounts, and the memory
//! of 500,000 subscriptions. Linux only. `NATS_SERVER` names a nats-server to measure as well.

mod server;

use std::io::Result;
use std::time::Duration;

use self::server::Server;

const BATCH: usize = 1_000;
const BATCHES: usize = 500;

impl Server {
    /// The nanoseconds for which the server's threads have run.
    fn processor_time(&self) -> Result<usize> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.process.id()))?;
        threads.map(|it| Ok(number(&std::fs::read_to_string(it?.path().join("schedstat"))?))).sum()
    }
}

fn number(text: &str) -> usize {
    text.split_whitespace().next().and_then(|it| it.parse().ok()).expect("a number")
}

/// The nanoseconds of one publish.
fn cost(program: &[&str], kind: &str, count: usize) -> Result<usize> {
    let of = |name| if kind == name { count } else { 1 };
    let mut server = Server::start(program, of("accounts"), of("rules"))?;
    let (end, expected) = if kind == "accounts" {
        let stream = r#"{"name":"S","subjects":["d.>"],"storage":"memory"}"#;
        server
            .ask(&format!("PUB $JS.API.STREAM.CREATE.S r {}|{stream}|", stream.len()), "config")?;
        ("PUB d.0.a r 0||", "seq")
    } else {
        let members: String = (0..of("members")).map(|sid| format!("SUB d.> q {sid}|")).collect();
        server.ask(&(members + "PING|"), "PONG")?;
        ("PING|", "PONG")
    };
    let batch = format!("PUB d.{}.a 1|x|", of("rules") - 1).repeat(BATCH) + end;
    let before = server.processor_time()?;
    (0..BATCHES).try_for_each(|_| server.ask(&batch, expected).map(drop))?;
    Ok((server.processor_time()? - before) / (BATCH * BATCHES))
}

fn measure(program: &[&str]) -> Result<()> {
    println!("{}", program[0]);
    for (kind, count) in [("members", 1_000), ("rules", 1_000), ("accounts", 256)] {
        let (few, many) = (cost(program, kind, 10)?, cost(program, kind, count)?);
        println!(
            "  10 {kind}: {few} ns; {count}: {many} ns; ratio {:.2}",
            many as f64 / few as f64
        );
    }
    let mut server = Server::start(program, 1, 1)?;
    let subscriptions: String =
        (0..500_000).map(|sid| format!("SUB device.{sid}.state {sid}|")).collect();
    server.ask(&(subscriptions + "PING|"), "PONG")?;
    std::thread::sleep(Duration::from_secs(2));
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.process.id()))?;
    let (_, resident) = status.split_once("VmRSS:").expect("a running process");
    println!("  500,000 subscriptions: {} MiB", number(resident) >> 10);
    Ok(())
}

fn main() -> Result<()> {
    measure(&[env!("CARGO_BIN_EXE_jetwake"), "serve"])?;
    std::env::var("NATS_SERVER").map_or(Ok(()), |program| measure(&[&program]))
}
