//! Stops the command at a chosen request, through a proxy between it and its server.

use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};

use super::sides::Sides;

/// A command whose next request is held back.
pub(super) struct Stopped {
    child: Child,
    held: Vec<u8>,
    command: TcpStream,
    server: TcpStream,
}

impl Stopped {
    /// Runs the command until it sends a request that contains `text`.
    pub(super) async fn at(sides: &Sides, words: &str, text: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let mut child = Command::from(sides.command_through(&address, words));
        let child = child.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn();
        let child = child.expect("the command starts");
        let (mut command, _) = listener.accept().await.expect("a connection");
        let mut server = TcpStream::connect(sides.address()).await.expect("a connection");
        let (mut requests, mut responses) = (vec![0; 1 << 16], vec![0; 1 << 16]);
        loop {
            tokio::select! {
                length = command.read(&mut requests) => {
                    let sent = &requests[..length.unwrap_or_default()];
                    if sent.is_empty() {
                        panic!("no request has {text}: {:?}", child.wait_with_output().await);
                    }
                    if String::from_utf8_lossy(sent).contains(text) {
                        return Self { child, held: sent.to_vec(), command, server };
                    }
                    server.write_all(sent).await.expect("the server reads");
                }
                length = server.read(&mut responses) => {
                    let received = &responses[..length.expect("the server runs")];
                    command.write_all(received).await.expect("the command reads");
                }
            }
        }
    }

    pub(super) fn interrupt(&self) {
        let process = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        kill_process(process.expect("it runs"), Signal::INT).expect("a signal");
    }

    pub(super) async fn kill(mut self) {
        self.child.kill().await.expect("the command runs");
    }

    /// Passes the request on, and lets the command run to its end.
    pub(super) async fn go_on(mut self) -> crate::support::Ended {
        self.server.write_all(&self.held).await.expect("the server reads");
        tokio::spawn(async move {
            tokio::io::copy_bidirectional(&mut self.command, &mut self.server).await
        });
        self.child.wait_with_output().await.into()
    }
}
