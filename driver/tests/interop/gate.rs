//! A proxy between a node and its NATS server, with which a test holds or drops messages, or cuts
//! the connection. It has its own thread, so it also runs while a test waits for a process.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use crate::support::{block_on, eventually};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    ToNode,
    FromNode,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Fate {
    /// The messages wait, in order, until the gate opens.
    Held,
    /// So many messages are dropped.
    Lost(u64),
}

/// Selects the messages that do not pass.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rule {
    pub(crate) direction: Direction,
    /// The prefix of their subjects.
    pub(crate) subjects: &'static str,
    /// The number of such messages that pass first.
    pub(crate) after: u64,
    pub(crate) fate: Fate,
}

#[derive(Default)]
struct State {
    rule: Option<Rule>,
    /// The number of the rule's messages that passed, and that did not.
    passed: u64,
    stopped: u64,
    held: Vec<(UnboundedSender<Bytes>, Bytes)>,
    connections: Vec<AbortHandle>,
}

/// A proxy that runs until it is dropped.
pub(crate) struct Gate {
    pub(crate) url: String,
    state: Arc<Mutex<State>>,
    /// Dropping it ends the thread.
    _stop: oneshot::Sender<()>,
}

impl Gate {
    /// A gate in front of the server at this address.
    pub(crate) fn before(server: String) -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        listener.set_nonblocking(true).expect("a socket");
        let url = format!("nats://{}", listener.local_addr().expect("its address"));
        let state = Arc::new(Mutex::new(State::default()));
        let (_stop, stopped) = oneshot::channel();
        let accepts = accept(listener, server, Arc::clone(&state));
        std::thread::spawn(move || {
            block_on(async {
                tokio::select! {
                    () = accepts => {}
                    _ = stopped => {}
                }
            });
        });
        Self { url, state, _stop }
    }

    /// Applies a rule from now on.
    pub(crate) fn set(&self, rule: Rule) {
        let mut state = self.state.lock().unwrap();
        (state.rule, state.passed, state.stopped) = (Some(rule), 0, 0);
    }

    /// Waits until the rule has stopped a message.
    pub(crate) async fn stops(&self) {
        eventually("a stopped message", async || self.state.lock().unwrap().stopped > 0).await;
    }

    /// Lets everything through, first what was held.
    pub(crate) fn open(&self) {
        let mut state = self.state.lock().expect("no panic");
        state.rule = None;
        for (to, frame) in state.held.drain(..) {
            // The connection may be gone.
            let _ = to.send(frame);
        }
    }

    /// Closes all connections, with the messages in flight. New ones are accepted.
    pub(crate) fn cut(&self) {
        let mut state = self.state.lock().expect("no panic");
        state.held.clear();
        for connection in state.connections.drain(..) {
            connection.abort();
        }
    }
}

async fn accept(listener: std::net::TcpListener, server: String, state: Arc<Mutex<State>>) {
    let listener = TcpListener::from_std(listener).expect("a socket");
    while let Ok((node, _)) = listener.accept().await {
        // The server may be down.
        let Ok(server) = TcpStream::connect(&server).await else { continue };
        let connection = tokio::spawn(relay(node, server, Arc::clone(&state)));
        state.lock().unwrap().connections.push(connection.abort_handle());
    }
}

/// Relays both directions until one of them ends.
async fn relay(mut node: TcpStream, mut server: TcpStream, state: Arc<Mutex<State>>) {
    let ((from_node, to_node), (from_server, to_server)) = (node.split(), server.split());
    tokio::select! {
        () = carry(Direction::FromNode, from_node, to_server, &state) => {}
        () = carry(Direction::ToNode, from_server, to_node, &state) => {}
    }
}

async fn carry(
    direction: Direction,
    from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    state: &Mutex<State>,
) {
    let (sender, mut frames) = mpsc::unbounded_channel();
    let reads = async {
        let mut from = BufReader::new(from);
        while let Some((subject, frame)) = frame(&mut from).await {
            state.lock().unwrap().judge(direction, &subject, frame, &sender);
            // Otherwise reads starve the writes, and the other end times out.
            tokio::task::yield_now().await;
        }
    };
    let writes = async {
        while let Some(frame) = frames.recv().await {
            if to.write_all(&frame).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = reads => {}
        () = writes => {}
    }
}

impl State {
    fn judge(&mut self, of: Direction, subject: &str, frame: Bytes, to: &UnboundedSender<Bytes>) {
        let applies = |rule: &Rule| rule.direction == of && subject.starts_with(rule.subjects);
        if let Some(rule) = self.rule.filter(applies) {
            match rule.fate {
                _ if self.passed < rule.after => self.passed += 1,
                Fate::Held => {
                    self.stopped += 1;
                    return self.held.push((to.clone(), frame));
                }
                Fate::Lost(count) if self.stopped < count => {
                    self.stopped += 1;
                    return;
                }
                Fate::Lost(_) => self.passed += 1,
            }
        }
        // The other end may be gone.
        let _ = to.send(frame);
    }
}

/// The next line of NATS' protocol with the payload that it announces, and the subject if it is a
/// message. None at the end.
async fn frame(from: &mut BufReader<impl AsyncRead + Unpin>) -> Option<(String, Bytes)> {
    let mut bytes = Vec::new();
    if from.read_until(b'\n', &mut bytes).await.ok()? == 0 {
        return None;
    }
    let line = String::from_utf8_lossy(&bytes).into_owned();
    let words: Vec<_> = line.split_ascii_whitespace().collect();
    let subject = match words[..] {
        ["PUB" | "HPUB" | "MSG" | "HMSG", subject, .., length] => {
            // A line end follows.
            let length = length.parse::<usize>().expect("a length") + 2;
            // Unoptimized, `resize` goes byte by byte, and a server drops a slow reader.
            let mut payload = vec![0; length];
            from.read_exact(&mut payload).await.ok()?;
            bytes.extend_from_slice(&payload);
            subject.to_owned()
        }
        ["INFO", ..] => {
            bytes = without_connect_urls(&line);
            String::new()
        }
        _ => String::new(),
    };
    Some((subject, bytes.into()))
}

/// An `INFO` line without the addresses that would let a client bypass the gate.
fn without_connect_urls(line: &str) -> Vec<u8> {
    let mut info: Value = serde_json::from_str(line.trim_start_matches("INFO")).expect("JSON");
    info.as_object_mut().expect("an object").remove("connect_urls");
    format!("INFO {info}\r\n").into_bytes()
}
