//! Moves bytes between one socket and the router.
//!
//! An idle connection holds no buffer: all connections of a thread read into the same one, and the
//! router allocates output as it needs it.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use jetwake_net::transport::routes::Route;
use jetwake_router::{Connect, ConnectionId};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::LOG;
use crate::login::Verified;
use crate::shared::Shared;

const READ_BYTES: usize = 64 * 1024;
/// The pause of a publisher after input that went to a slow client, as in nats-server.
const SLOW_PAUSE: Duration = Duration::from_millis(10);
/// Maximum time for which a closed connection is kept, so that its last output arrives. Closing a
/// socket that has unread input would discard that output.
const LINGER: Duration = Duration::from_millis(500);

thread_local! {
    static INPUT: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// A connection's entry in the router. Dropping it removes the entry.
struct Registered {
    shared: Arc<Shared>,
    id: ConnectionId,
}

impl Registered {
    fn close(&self, reason: &'static str) {
        self.shared.with(|state| state.router.close(self.id, reason));
    }

    /// Takes output that counts as written at once.
    fn take_output(&self) -> Vec<u8> {
        self.shared.with(|state| {
            let output = state.router.take_output(self.id);
            state.router.written(self.id, output.len());
            output
        })
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        let (ended, clients) =
            self.shared.with(|state| (state.remove(self.id), state.router.counters().clients));
        if clients == 0 {
            self.shared.emptied.notify_waiters();
        }
        let Some(connection) = ended else { return };
        let (cid, reason) = (connection.number, connection.closed().unwrap_or_default());
        let address =
            connection.client().and_then(|client| client.address).map(tracing::field::display);
        match connection.route() {
            Some(peer) => tracing::info!(target: LOG, peer, "route closed: {reason}"),
            None if matches!(reason, "Client Closed" | "Server Shutdown") => {
                tracing::debug!(target: LOG, cid, address, "client disconnected: {reason}");
            }
            None => tracing::warn!(target: LOG, cid, address, "client disconnected: {reason}"),
        }
    }
}

/// Serves a client until its connection ends.
pub(crate) async fn serve_client(shared: Arc<Shared>, stream: TcpStream, address: SocketAddr) {
    let _ = stream.set_nodelay(true);
    // Under the router's lock, so that a reload cannot come between the two.
    let (id, tls) = shared.with(|state| {
        let gate = shared.gate();
        (state.router.accept(shared.now(), Some(address), gate.nonce()), gate.tls.clone())
    });
    let connection = Registered { shared, id };
    match tls {
        None => Pump::new(&connection, stream).run().await,
        // Boxed, so that a plain connection's task has no room for it.
        Some(tls) => Box::pin(serve_tls(&connection, stream, tls)).await,
    }
}

async fn serve_tls(
    connection: &Registered,
    mut stream: TcpStream,
    tls: (TlsAcceptor, bool, Duration),
) {
    let (acceptor, is_first, limit) = tls;
    let handshake = async {
        if !is_first {
            stream.write_all(&connection.take_output()).await?;
        }
        acceptor.accept(stream).await
    };
    match timeout(limit, handshake).await.unwrap_or_else(|error| Err(error.into())) {
        Ok(stream) => Pump::new(connection, stream).run().await,
        Err(error) => {
            tracing::debug!(target: LOG, "TLS handshake error: {error}");
            connection.close("TLS Handshake Failure");
        }
    }
}

/// Serves a route until it ends.
pub(crate) async fn serve_route(shared: Arc<Shared>, Route { name, stream, input }: Route) {
    tracing::info!(target: LOG, peer = name, "route established");
    let id = shared.with(|state| {
        let id = state.router.add_route(shared.now(), &name);
        state.router.receive(shared.now(), id, &input);
        id
    });
    drop(input);
    Pump::new(&Registered { shared, id }, stream).run().await;
}

/// The reason why a [`Pump`] stops polling.
enum Interruption {
    /// These credentials and this nonce need a check.
    Login(Box<(Connect, String)>),
    /// The router has closed the connection.
    Closed,
}

struct Pump<'a, S> {
    connection: &'a Registered,
    stream: S,
    /// The output that is being written, and the length of its written part.
    output: Vec<u8>,
    written: usize,
    needs_flush: bool,
    /// Runs while the socket takes no output.
    write_deadline: Option<Pin<Box<Sleep>>>,
    read_pause: Option<Pin<Box<Sleep>>>,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> Pump<'a, S> {
    const fn new(connection: &'a Registered, stream: S) -> Self {
        Self {
            connection,
            stream,
            output: Vec::new(),
            written: 0,
            needs_flush: false,
            write_deadline: None,
            read_pause: None,
        }
    }

    async fn run(&mut self) {
        let (Registered { shared, id }, mut verified) = (self.connection, Verified::default());
        loop {
            match poll_fn(|context| self.poll(context)).await {
                Ok(Interruption::Login(login)) => {
                    match Box::pin(shared.gate().check(&login.0, &login.1, &mut verified)).await {
                        Ok(user) => {
                            shared.with(|state| state.router.admit(shared.now(), *id, user))
                        }
                        Err(reason) => self.connection.close(reason),
                    }
                }
                Ok(Interruption::Closed) => {
                    return drop(Box::pin(timeout(LINGER, self.finish())).await);
                }
                Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                    return self.connection.close("Slow Consumer (Write Deadline)");
                }
                Err(_) => return,
            }
        }
    }

    /// Writes the last output, and waits for the other side to close.
    async fn finish(&mut self) -> io::Result<()> {
        // The router no longer counts this connection's memory, so a backlog is not kept.
        let rest = self.connection.take_output();
        if self.output.len() - self.written + rest.len() > 16 * READ_BYTES {
            return Ok(());
        }
        self.stream.write_all(&self.output[self.written..]).await?;
        self.stream.write_all(&rest).await?;
        self.stream.shutdown().await?;
        tokio::io::copy(&mut self.stream, &mut tokio::io::sink()).await.map(drop)
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Interruption>> {
        let Registered { shared, id } = self.connection;
        loop {
            let (interruption, wants_input) = shared.with(|state| {
                state.register(*id, context.waker());
                let router = &mut state.router;
                if self.output.is_empty() {
                    self.output = router.take_output(*id);
                }
                let connection = router.connection(*id).filter(|it| it.closed().is_none());
                let Some(wants_input) = connection.map(|it| it.wants_input()) else {
                    return (Some(Interruption::Closed), false);
                };
                let login = router.take_login(*id).map(|it| (it.connect.clone(), it.nonce.clone()));
                (login.map(|login| Interruption::Login(Box::new(login))), wants_input)
            });
            if let Some(interruption) = interruption {
                return Poll::Ready(Ok(interruption));
            }
            let has_written = self.poll_write(context)? == Poll::Ready(true);
            match if wants_input { self.poll_read(context)? } else { Poll::Pending } {
                // The subscribers get their turn before more of a large input is read.
                Poll::Ready(length) if length > READ_BYTES / 8 => {
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
                Poll::Pending if !has_written => return Poll::Pending,
                _ => {}
            }
        }
    }

    /// Writes the current output. Returns whether there was any.
    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let Registered { shared, id } = self.connection;
        let has_output = !self.output.is_empty();
        while self.written < self.output.len() || self.needs_flush {
            let (stream, rest) = (Pin::new(&mut self.stream), &self.output[self.written..]);
            let polled = if rest.is_empty() {
                stream.poll_flush(context).map_ok(|()| 0)
            } else {
                stream.poll_write(context, rest)
            };
            let Poll::Ready(length) = polled? else {
                let start = || Box::pin(sleep(shared.gate().write_deadline));
                ready!(self.write_deadline.get_or_insert_with(start).as_mut().poll(context));
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            };
            if length == 0 && !rest.is_empty() {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            (self.needs_flush, self.write_deadline) = (length > 0, None);
            self.written += length;
        }
        if has_output {
            // The buffer's memory is free only now.
            shared.with(|state| state.router.written(*id, self.written));
            (self.output, self.written) = (Vec::new(), 0);
        }
        Poll::Ready(Ok(has_output))
    }

    /// Reads once, and passes the input to the router. Returns its length.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if let Some(pause) = &mut self.read_pause {
            ready!(pause.as_mut().poll(context));
            self.read_pause = None;
        }
        INPUT.with_borrow_mut(|buffer| {
            let mut buffer = ReadBuf::new(buffer);
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer))?;
            if buffer.filled().is_empty() {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
            let Registered { shared, id } = self.connection;
            if shared.with(|state| state.router.receive(shared.now(), *id, buffer.filled())) {
                self.read_pause = Some(Box::pin(sleep(SLOW_PAUSE)));
            }
            Poll::Ready(Ok(buffer.filled().len()))
        })
    }
}
