//! The rates of expiry and of firing, beside that of publishing the same messages. All are due at once.
//! `NATS_SERVER` names a nats-server to measure as well.

mod server;

use std::io::Result;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use self::server::Server;

const BATCH: usize = 1_000;
const MESSAGES: usize = 200_000;
const DELAY: Duration = Duration::from_secs(15);

/// The rate of publishes with these header fields, and that of reaching the state `done` afterwards.
fn rates(program: &[&str], config: &str, fields: &str, done: &str) -> Result<[f64; 2]> {
    let mut server = Server::start(program, 1, 1)?;
    let stream = format!(r#"{{"name":"S","subjects":["d.>"],{config}}}"#);
    server.ask(&format!("PUB $JS.API.STREAM.CREATE.S r {}|{stream}|", stream.len()), "config")?;
    let (header, start) = (format!("NATS/1.0\r\n{fields}\r\n\r\n"), Instant::now());
    for first in (1..=MESSAGES).step_by(BATCH) {
        let publish = |at| format!("HPUB d.0.{at} r {0} {0}|{header}|", header.len());
        let batch: String = (first..first + BATCH).map(publish).collect();
        server.ask(&batch, &format!(r#""seq":{}}}"#, first + BATCH - 1))?;
    }
    let publishing = start.elapsed();
    assert!(publishing < DELAY, "messages became due during the publishes");
    kill_process(Pid::from_child(&server.process), Signal::STOP)?;
    std::thread::sleep(DELAY + Duration::from_secs(1));
    kill_process(Pid::from_child(&server.process), Signal::CONT)?;
    let start = Instant::now();
    while !server.ask("PUB $JS.API.STREAM.INFO.S r 0||", "config")?.contains(done) {
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok([publishing, start.elapsed()].map(|time| MESSAGES as f64 / time.as_secs_f64()))
}

fn measure(program: &[&str]) -> Result<()> {
    println!("{}", program[0]);
    let (age, ttl) = (format!(r#""max_age":{}"#, DELAY.as_nanos()), format!("Nats-TTL: {DELAY:?}"));
    let schedule = format!("Nats-Schedule: @every {DELAY:?}\r\nNats-Schedule-Target: d.out");
    let (empty, fired) = (r#""messages":0,"#, format!(r#""last_seq":{},"#, 2 * MESSAGES));
    for (name, config, fields, done) in [
        ("max_age", &*age, "Key: value", empty),
        ("TTL", r#""allow_msg_ttl":true"#, &ttl, empty),
        ("firing", r#""allow_msg_schedules":true"#, &schedule, &fired),
    ] {
        let [publishes, due] = rates(program, config, fields, done)?;
        println!("  {name}: {due:.0}/s; publishes: {publishes:.0}/s; ratio {:.2}", due / publishes);
    }
    Ok(())
}

fn main() -> Result<()> {
    measure(&[env!("CARGO_BIN_EXE_jetwake"), "serve"])?;
    std::env::var("NATS_SERVER").map_or(Ok(()), |program| measure(&[&program]))
}
