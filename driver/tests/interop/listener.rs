//! Random differential tests of `jetwake serve` and nats-server. See `docs/differential.md`.

mod configurations;
mod imports;
mod limits;
mod routing;

use std::fmt::Debug;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::process::Command;
use std::time::Duration;

use jetwake::internals::Random;
use tokio::time::Instant;

use crate::bed;
use crate::support::{PATIENCE, Ports, Processes, deref_to_processes, jetwake, utf8};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum System {
    Nats,
    Jetwake,
}

pub(crate) struct Servers {
    /// That of each server.
    systems: [System; 3],
    processes: Processes,
    pub(crate) ports: Ports,
}

deref_to_processes!(Servers, processes);

impl Servers {
    pub(crate) fn new(system: System) -> Self {
        Self::mixed([system; 3])
    }

    fn mixed(systems: [System; 3]) -> Self {
        Self { systems, processes: Processes::new(|at| format!("n{at}")), ports: Ports::claim() }
    }

    pub(crate) fn configure(&self, at: usize, text: &str) {
        let text = format!("server_name: n{at}\nlisten: {}\n{text}", self.ports.address(at));
        std::fs::write(self.file(at, "conf"), text).unwrap();
    }

    /// Returns whether the server accepts its configuration.
    pub(crate) fn start(&mut self, at: usize, flags: &[&str], variables: &[(&str, &str)]) -> bool {
        let mut command = match self.systems[at] {
            System::Nats => Command::new(bed::upstream()),
            System::Jetwake => {
                jetwake(&["serve", "--dir", utf8(&self.dir(at)), "--until-stdin-closes"])
            }
        };
        command.arg("-c").arg(self.file(at, "conf")).args(flags).envs(variables.iter().copied());
        self.launch(at, &mut command);
        self.succeeds(at, "Server is ready")
    }

    /// Waits until a server logs its success, refuses a reload, or exits.
    fn succeeds(&mut self, at: usize, success: &str) -> bool {
        let start = Instant::now();
        loop {
            let has_exited = self.process_mut(at).child.try_wait().unwrap().is_some();
            let log = self.log(at);
            assert!(start.elapsed() < PATIENCE && !log.contains("panicked"), "expected {success}");
            if has_exited
                || [success, "Failed to reload", "reload failed"].iter().any(|it| log.contains(it))
            {
                return log.contains(success);
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    pub(crate) fn dial(&self, at: usize) -> Client {
        let stream = TcpStream::connect(self.ports.address(at)).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).and(stream.set_nodelay(true)).unwrap();
        Client { stream: BufReader::new(stream), received: Vec::new() }
    }

    /// `None` if the server refuses these fields of `CONNECT`.
    pub(crate) fn connect(&self, at: usize, fields: &str) -> Option<Client> {
        let mut client = self.dial(at);
        client.may(&format!("CONNECT {{{fields}\"verbose\":false}}|")).then_some(client)
    }
}

pub(crate) struct Client {
    stream: BufReader<TcpStream>,
    /// The subscription id and the payload of each message.
    pub(crate) received: Vec<(String, String)>,
}

impl Client {
    /// Sends a text with `|` for a line end. The next read notices a closed connection.
    pub(crate) fn send(&mut self, text: &str) {
        let _ = self.stream.get_mut().write_all(text.replace('|', "\r\n").as_bytes());
    }

    /// Reads one operation; `None` if the server has closed the connection.
    pub(crate) fn read(&mut self) -> Option<String> {
        let line = match self.stream.by_ref().lines().next()? {
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return None,
            line => line.unwrap(),
        };
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["PING"] => self.send("PONG|"),
            ["MSG", _, sid, ..] => {
                let payload = self.read()?;
                self.received.push((sid.into(), payload));
            }
            _ => {}
        }
        Some(line)
    }

    /// Sends operations, and returns whether the server has processed them without an error.
    pub(crate) fn may(&mut self, text: &str) -> bool {
        self.send(&format!("{text}PING|"));
        let mut is_allowed = true;
        while let Some(line) = self.read() {
            if line == "PONG" {
                return is_allowed;
            }
            is_allowed &= !line.starts_with("-ERR");
        }
        false
    }

    /// Waits until the server has ended the connection, and with it the subscriptions.
    pub(crate) fn close(mut self) {
        // The server may have been first.
        let _ = self.stream.get_ref().shutdown(Shutdown::Write);
        while self.read().is_some() {}
    }
}

pub(crate) fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    choices[random.below(choices.len())]
}

/// Compares the script of each seed. It shrinks the first that differs, and fails with it.
pub(crate) fn run<Step: Clone + Debug>(
    draw: impl Fn(&mut Random) -> Vec<Step>,
    mut compare: impl FnMut(&[Step]) -> Result<(), String>,
) {
    for seed in crate::random::seeds(0..20) {
        let mut script = draw(&mut Random::new(seed));
        let Err(mut difference) = compare(&script) else { continue };
        for at in (0..script.len()).rev() {
            let shorter = [&script[..at], &script[at + 1..]].concat();
            if let Err(found) = compare(&shorter) {
                (script, difference) = (shorter, found);
            }
        }
        let steps: Vec<_> = script.iter().map(|step| format!("{step:?}")).collect();
        panic!("seed {seed}: {difference}\n{}", steps.join("\n"));
    }
}
