//! A NATS client on a bare socket, for bytes that client libraries refuse or change.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::Value;

use crate::support::PATIENCE;

/// A received message.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Received {
    pub(crate) subject: Vec<u8>,
    pub(crate) reply: Vec<u8>,
    pub(crate) header: Vec<u8>,
    pub(crate) payload: Vec<u8>,
}

/// A blocking client that subscribes to its own inbox.
pub(crate) struct Raw {
    socket: BufReader<TcpStream>,
    inbox: String,
    requests: usize,
    /// Operations that are not written yet.
    output: Vec<u8>,
}

/// A header block with these lines.
pub(crate) fn header(lines: impl AsRef<[u8]>) -> Vec<u8> {
    [b"NATS/1.0\r\n", lines.as_ref(), b"\r\n\r\n"].concat()
}

impl Raw {
    pub(crate) fn connect(address: &str) -> Self {
        static CLIENTS: AtomicU32 = AtomicU32::new(0);
        let socket = TcpStream::connect(address).expect("the server accepts clients");
        socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        socket.set_nodelay(true).expect("a TCP socket");
        let inbox = format!("_INBOX.raw{}.", CLIENTS.fetch_add(1, Ordering::Relaxed));
        let output = b"CONNECT {\"verbose\":false,\"headers\":true,\"no_responders\":true}\r\n";
        let socket = BufReader::new(socket);
        let mut client = Self { socket, inbox: inbox.clone(), requests: 0, output: output.into() };
        client.send(format!("SUB {inbox}* 0\r\n"));
        client
    }

    /// Queues operations.
    pub(crate) fn send(&mut self, operations: impl AsRef<[u8]>) {
        self.output.extend_from_slice(operations.as_ref());
        if self.output.len() >= 64 * 1024 {
            self.flush();
        }
    }

    /// Writes the queued operations.
    pub(crate) fn flush(&mut self) {
        self.socket.get_mut().write_all(&self.output).expect("the server reads");
        self.output.clear();
    }

    /// Queues a message. `to` is its subject, and optionally a space and its reply subject.
    pub(crate) fn publish(&mut self, to: &[u8], header: &[u8], payload: &[u8]) {
        let (name, sizes) = match header.len() {
            0 => ("PUB ", format!(" {}\r\n", payload.len())),
            length => ("HPUB ", format!(" {length} {}\r\n", length + payload.len())),
        };
        self.send([name.as_bytes(), to, sizes.as_bytes(), header, payload, b"\r\n"].concat());
    }

    /// Queues a request, whose answer [`answers`](Self::answers) returns.
    pub(crate) fn request(&mut self, subject: &[u8], header: &[u8], payload: &[u8]) {
        let reply = format!(" {}{}", self.inbox, self.requests);
        self.requests += 1;
        self.publish(&[subject, reply.as_bytes()].concat(), header, payload);
    }

    /// Waits for the answers to all requests since the last call, and returns them in the order of
    /// the requests. An answer that is not JSON is null.
    pub(crate) fn answers(&mut self) -> Vec<Value> {
        let mut answers = vec![None; std::mem::take(&mut self.requests)];
        for _ in 0..answers.len() {
            let Received { subject, payload, .. } = self.receive();
            let number = String::from_utf8_lossy(&subject[self.inbox.len()..]).parse::<usize>();
            answers[number.expect("a request's number")] =
                Some(serde_json::from_slice(&payload).unwrap_or_default());
        }
        answers.into_iter().map(|answer| answer.expect("one answer for each request")).collect()
    }

    /// Sends one request, and waits for its answer.
    pub(crate) fn ask(&mut self, subject: &[u8], header: &[u8], payload: &[u8]) -> Value {
        self.request(subject, header, payload);
        self.answers().remove(0)
    }

    /// Waits until the server has processed all operations. No message may arrive meanwhile.
    pub(crate) fn sync(&mut self) {
        self.send("PING\r\n");
        assert_eq!(self.next(), None);
    }

    /// Waits for the next message.
    pub(crate) fn receive(&mut self) -> Received {
        self.next().expect("a message")
    }

    /// Waits for a message or a PONG.
    fn next(&mut self) -> Option<Received> {
        loop {
            self.flush();
            let mut line = Vec::new();
            self.socket.read_until(b'\n', &mut line).expect("the server sends in time");
            let fields: Vec<_> = line.trim_ascii().split(|byte| *byte == b' ').collect();
            let size = |field: &[u8]| String::from_utf8_lossy(field).parse().expect("a size");
            let (subject, reply, header, total): (_, _, usize, usize) = match &fields[..] {
                [b"MSG", subject, _, reply @ .., total] => (subject, reply, 0, size(total)),
                [b"HMSG", subject, _, reply @ .., header, total] => {
                    (subject, reply, size(header), size(total))
                }
                [b"PONG"] => return None,
                [b"PING"] => {
                    self.send("PONG\r\n");
                    continue;
                }
                [b"INFO", ..] => continue,
                _ => panic!("unexpected from the server: \"{}\"", line.escape_ascii()),
            };
            let mut body = vec![0; total + 2];
            self.socket.read_exact(&mut body).expect("a whole message");
            let (header, payload) = (body[..header].to_vec(), body[header..total].to_vec());
            return Some(Received {
                subject: subject.to_vec(),
                reply: reply.concat(),
                header,
                payload,
            });
        }
    }
}
