//! The examples `ledger`, `locks` and `archive` as separate processes.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};

use crate::support::{PATIENCE, Ports, Processes, ensure, env_number, example, wait_for};

/// The first port for the ledger's clients.
const CLIENTS: usize = 5;

/// Writes the settings of a server whose peers are the first three, and returns their path.
fn settings(servers: &Processes, ports: &Ports, number: usize, more: &str) -> PathBuf {
    let peers: String = (0..3).map(|n| format!("n{n} = '{}'\n", ports.address(n))).collect();
    let text = format!(
        "name = 'n{number}'\nlisten = '{}'\ndir = 'n{number}'\ninsecure_plaintext = true\n{more}\n\
         [peers]\n{peers}",
        ports.address(number)
    );
    std::fs::write(servers.file(number, "toml"), text).unwrap();
    servers.file(number, "toml")
}

/// Repeats a call to a server of the ledger or the lock service until it succeeds.
fn call(ports: &Ports, number: usize, call: &Value) -> Value {
    wait_for(&call.to_string(), || -> Result<Value, Box<dyn std::error::Error>> {
        let (mut socket, mut line) =
            (TcpStream::connect(ports.address(CLIENTS + number))?, String::new());
        socket.set_read_timeout(Some(PATIENCE))?;
        writeln!(socket, "{call}")?;
        BufReader::new(socket).read_line(&mut line)?;
        Ok(serde_json::from_str::<Result<Value, String>>(&line)??)
    })
}

#[test]
fn the_ledger_creates_shards_and_replaces_a_killed_server() {
    let (mut servers, ports) = (Processes::new(|number| format!("n{number}")), Ports::claim());
    for number in 0..4 {
        let joins = if number == 3 { "[jetstream]\njoins = true" } else { "" };
        let file = settings(&servers, &ports, number, joins);
        let mut command = Command::new(example("ledger"));
        servers.launch(number, command.arg(file).arg(ports.address(CLIENTS + number)));
    }
    call(&ports, 0, &json!({ "Create": ["eu", 3] }));
    let session = call(&ports, 1, &json!({ "OpenSession": "eu" }));
    let deposit = |server, serial: u64| {
        let operation = json!({ "Deposit": { "account": "ann", "amount": 5 } });
        let receipt = call(&ports, server, &json!({ "Write": ["eu", session, serial, operation] }));
        assert_eq!(receipt, json!({ "Credited": 5 * serial }));
    };
    (0..3).for_each(|server| deposit(server, 1));
    call(&ports, 2, &json!({ "AddServer": ["n3", ports.address(3)] }));
    servers.kill(0);
    deposit(1, 2);
    call(&ports, 1, &json!({ "RemoveServer": "n0" }));
    deposit(3, 2);
    deposit(3, 3);
    assert_eq!(call(&ports, 2, &json!({ "Read": "eu" })), json!({ "ann": 15 }));
}

#[test]
fn the_services_need_little_glue() {
    for glue in [
        include_str!("../../tokio/examples/ledger/main.rs"),
        include_str!("../../tokio/examples/locks/main.rs"),
    ] {
        let code = glue
            .lines()
            .map(str::trim)
            .filter(|it| !it.is_empty() && !it.starts_with("//"))
            .count();
        assert!(code <= 60, "{code} lines");
    }
}

#[test]
fn every_server_of_the_lock_service_grants_each_order_once_through_moves_and_kills() {
    let (mut servers, ports) = (Processes::new(|number| format!("n{number}")), Ports::claim());
    let start = |servers: &mut Processes, number| {
        let file = settings(servers, &ports, number, "[limits]\nlog_before_snapshot = '1KiB'");
        servers.launch(
            number,
            Command::new(example("locks")).arg(file).arg(ports.address(CLIENTS + number)),
        );
    };
    (0..3).for_each(|number| start(&mut servers, number));
    call(&ports, 0, &json!({ "Create": ["eu", 1] }));
    let session = call(&ports, 1, &json!({ "OpenSession": "eu" }));
    let take = |serial: u64| {
        let order = json!({ "Order": ["eu", session, serial, { "Take": { "lock": "door", "owner": "ann" } }] });
        (0..3).for_each(|server| {
            assert_eq!(call(&ports, server, &order), json!({ "Granted": serial }))
        });
    };
    let hosts = |servers: &Processes| {
        let machines = |it: usize| servers.file(it, "toml").with_extension("").join("machines");
        Vec::from_iter((0..3).filter(|it| machines(*it).read_dir().is_ok_and(|it| it.count() > 0)))
    };
    (1..10).for_each(take);
    let old = hosts(&servers)[0];
    call(&ports, old, &json!({ "MoveOff": ["eu", format!("n{old}")] }));
    (9..20).for_each(take);
    wait_for("the move", || !hosts(&servers).contains(&old));
    let new = hosts(&servers)[0];
    servers.kill(new);
    start(&mut servers, new);
    (19..21).for_each(take);
    assert_eq!(call(&ports, old, &json!({ "Owner": ["eu", "door"] })), "ann");
}

/// `JETWAKE_ARCHIVE_MIB` sets the size of the state. 640 is ten times a process's memory limit.
#[test]
fn the_archive_sends_a_state_in_parts_and_continues_after_a_kill() {
    /// Bytes that each process may allocate.
    const MEMORY: usize = 64 << 20;
    const DOCUMENT: usize = 250 << 10;
    let documents = (env_number("JETWAKE_ARCHIVE_MIB", 16) << 20).div_ceil(DOCUMENT);
    let (mut servers, ports) = (Processes::new(|number| format!("n{number}")), Ports::claim());
    let start = |servers: &mut Processes, number| {
        let limits = "[limits]\nlog_before_snapshot = '4MiB'\nlog_cache = '1MiB'";
        let file = settings(servers, &ports, number, limits);
        let limited = format!("ulimit -d {} && exec \"$0\" \"$1\"", MEMORY >> 10);
        servers.launch(
            number,
            Command::new("sh").args(["-c", &limited]).arg(example("archive")).arg(file),
        );
    };
    let ask = |servers: &mut Processes, number, line: &str| {
        wait_for("an answer", || {
            servers.process_mut(number).send(line);
            let answer = servers.process(number).line().expect("the example runs");
            // Any other error could have had an effect.
            ensure(!answer.starts_with("error: not the leader"), answer.clone()).map(|()| answer)
        })
    };
    let document = |number: usize| format!("{number:08}").repeat(DOCUMENT / 8);
    (0..3).for_each(|number| start(&mut servers, number));
    for number in 0..3 {
        assert_eq!(ask(&mut servers, number, "status"), "0 documents, 0 applied, 0 imported");
    }
    servers.stop(2);
    for number in 0..documents {
        let answer = ask(&mut servers, number % 2, &format!("put {}", document(number)));
        assert_eq!(answer, number.to_string());
    }
    // Returns the documents that the process has applied and imported.
    let restart = |servers: &mut Processes| {
        start(servers, 2);
        let status = ask(servers, 2, "status");
        let counts: Vec<usize> = status.split(' ').filter_map(|word| word.parse().ok()).collect();
        assert_eq!(counts.first(), Some(&documents), "{status}");
        for number in [0, documents - 1] {
            assert!(ask(servers, 2, &format!("get {number}")) == document(number), "{number}");
        }
        (counts[1], counts[2])
    };
    let (applied, imported) = restart(&mut servers);
    assert!(imported > 0 && applied + imported == documents, "{applied}, {imported}");
    servers.kill(2);
    let (applied, imported) = restart(&mut servers);
    // The example fsyncs every 4 MiB.
    assert!(imported == 0 && applied * DOCUMENT <= 5 << 20, "{applied}, {imported}");
}
