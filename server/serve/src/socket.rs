//! Moves bytes between one socket and the router.
//!
//! An idle connection holds no buffer: all connections of a thread read into the same one, and the
//! router allocates output as it needs it.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use jetwake_auth::internals::Verifier;
use jetwake_net::internals::routes::Route;
use jetwake_net::internals::text::printable;
use jetwake_router::{Connect, Connection, ConnectionId, Limits, User};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{Sleep, sleep, sleep_until, timeout};

use crate::LOG;
use crate::admission::{Admission, OUTDATED};
use crate::drain::{MAX_DRAIN, SHUTDOWN};
use crate::guests::{Habit, IDLE, OverTcp, Seat};
use crate::login::{Evidence, Party, leaf_user};
use crate::remotes::REMOVED;
use crate::shared::{Shared, State};

const READ_BYTES: usize = 64 * 1024;
/// The pause of a publisher after input that went to a slow client, as in nats-server.
const SLOW_PAUSE: Duration = Duration::from_millis(10);
/// Maximum time for which a closed connection is kept, so that its last output arrives. Closing a
/// socket that has unread input would discard that output.
pub(crate) const LINGER: Duration = Duration::from_millis(500);
/// Maximum time that a login waits for its check. Then the connection is closed without an error, so
/// that the client tries again.
const MAX_CHECK: Duration = Duration::from_secs(10);

thread_local! {
    static INPUT: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// A connection's entry in the router. Dropping it removes the entry.
pub(crate) struct Registered {
    pub(crate) shared: Arc<Shared>,
    pub(crate) id: ConnectionId,
    /// The details of a refusal, for the log.
    cause: OnceLock<String>,
    /// The nkey whose signature has been verified.
    signed: OnceLock<Box<str>>,
    /// The decision that has admitted the client, unless the configuration lists its user.
    pub(crate) admission: OnceLock<Box<Admission>>,
}

impl Registered {
    pub(crate) fn new(shared: Arc<Shared>, id: ConnectionId) -> Arc<Self> {
        let (cause, signed, admission) = Default::default();
        Arc::new(Self { shared, id, cause, signed, admission })
    }

    pub(crate) fn note_cause(&self, cause: &str) {
        let _ = self.cause.set(format!(": {cause}"));
    }

    pub(crate) fn refuse(&self, reason: &'static str, cause: &str) {
        self.note_cause(cause);
        self.close(reason);
    }

    /// The reason why the router has closed the connection.
    pub(crate) fn reason(&self) -> &'static str {
        self.shared.with(|state| state.router.connection(self.id)?.closed()).unwrap_or_default()
    }

    /// Checks the client's credentials, and tells the router the result.
    async fn log_in(self: &Arc<Self>, login: Login, evidence: Option<&Evidence>) {
        let Login { mut connect, nonce, was_admitted } = login;
        let (gate, none) = (self.shared.gate(), Evidence::default());
        let evidence = evidence.unwrap_or(&none);
        if let Some(reason) = gate.rejects_login(evidence, &connect) {
            return self.close(reason);
        }
        if let Party::Hub(hub) = &evidence.party {
            return self.admit(|| leaf_user::of_remote(&self.shared, &hub.account, &hub.names));
        }
        let decides_alone = gate.decides_alone(evidence);
        match self.admission.get() {
            Some(_) if decides_alone => return self.close(OUTDATED),
            Some(admission) => return admission.apply(self),
            None => {}
        }
        // As in nats-server, no cookie stands in for a leaf's credentials.
        if let (Some(upgraded), Party::Client) = (&evidence.upgraded, &evidence.party) {
            upgraded.cookies.complete(&mut connect);
        }
        if self.shared.authority.is_some() && !decides_alone {
            return Box::pin(Admission::seek(self, &gate, evidence, &connect)).await;
        }
        let verifier = gate.verifier(evidence, &mut connect);
        let (proof, verified) = (evidence.proof.as_ref(), &self.shared.verified);
        let mut admitted = None;
        if verifier != Verifier::Service
            && let Some((user, claim)) = gate.of(evidence).find(&connect, &nonce, proof)
        {
            let key = claim.key();
            let holds = match claim.check_quickly(verified, self.signed.get().map(|key| &**key)) {
                Some(holds) => holds,
                // A reload may have salted all passwords anew, and their checks take turns.
                None if was_admitted => claim.check(verified).await,
                None => match timeout(MAX_CHECK, claim.check(verified)).await {
                    Ok(holds) => holds,
                    Err(_) => return self.close("Too Many Logins"),
                },
            };
            if let Some(key) = key.filter(|_| holds) {
                let _ = self.signed.set(key);
            }
            admitted = holds.then_some(user);
        }
        // A configured user that a reload has removed must connect again to become another.
        if admitted.is_none() && verifier != Verifier::Server && !was_admitted {
            return Box::pin(Admission::seek(self, &gate, evidence, &connect)).await;
        }
        if let (None, Some(proof)) = (&admitted, proof) {
            let _ = self.cause.set(proof.describe());
        }
        match admitted {
            Some(user) if decides_alone => self.admit(|| leaf_user::of_login(&self.shared, user)),
            user => self.admit(|| user),
        }
    }

    /// Gives the router the result of a check, which is computed under the router's lock.
    fn admit(&self, user: impl FnOnce() -> Option<Arc<User>>) {
        self.shared.with(|state| state.router.admit(self.shared.now(), self.id, user()));
    }

    pub(crate) fn close(&self, reason: &'static str) {
        self.shared.with(|state| state.router.close(self.id, reason));
    }

    fn write_deadline(&self) -> Duration {
        let gate = self.shared.gate();
        self.shared.route(|router| match router.connection(self.id) {
            Some(connection) if connection.route().is_some() => gate.route_write_deadline,
            Some(connection) if connection.leaf().is_some() => {
                gate.leaves.settings.write_deadline.unwrap_or(gate.write_deadline)
            }
            _ => gate.write_deadline,
        })
    }

    /// Takes output that counts as written at once.
    pub(crate) fn take_output(&self) -> Vec<u8> {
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
        let Some(client) = connection.client() else {
            let peer = connection.route();
            return if reason.starts_with("Slow Consumer") {
                tracing::warn!(target: LOG, peer, "route closed: {reason}")
            } else {
                tracing::info!(target: LOG, peer, "route closed: {reason}")
            };
        };
        let claimed = [&client.connect.user, &client.connect.nkey].into_iter().flatten().next();
        let user = client.user().map(|user| &user.name).or(claimed).map_or("", |name| name);
        let (address, cause) = (
            client.address.map(|it| it.to_string()).unwrap_or_default(),
            self.cause.get().map_or("", |it| it),
        );
        if let Some(leaf) = connection.leaf() {
            let error = leaf
                .error
                .as_ref()
                .map(|error| error.strip_prefix(reason).unwrap_or(error).trim_start_matches(": "))
                .map(|error| format!(": {}", printable(error)))
                .unwrap_or_default();
            let reason =
                if reason == "Client Closed" { "the other side has closed it" } else { reason };
            let text = format_args!(
                "leaf connection closed: {reason}{cause}{error} name={:?} cid={cid} address={address} user={user:?}",
                leaf.name
            );
            return match (leaf.has_joined(), leaf.is_dialled()) {
                (true, _) if [SHUTDOWN, REMOVED].contains(&reason) => {
                    tracing::info!(target: LOG, "{text}")
                }
                (true, _) => self.shared.disconnections.log(text),
                // The remote logs its own failures, and a probe is none.
                (false, true) => {}
                (false, false) if connection.closed() == Some("Client Closed") => {}
                (false, false) => self.shared.failed_logins.log(text),
            };
        }
        let text = format_args!(
            "client disconnected: {reason}{cause} cid={cid} address={address} user={user:?}"
        );
        match reason {
            "Client Closed" | SHUTDOWN => tracing::debug!(target: LOG, "{text}"),
            _ if client.user().is_none() || !cause.is_empty() => {
                self.shared.failed_logins.log(text)
            }
            _ => self.shared.disconnections.log(text),
        }
    }
}

/// Ends the output, and waits for the other side to close.
pub(crate) async fn shut_down(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> io::Result<()> {
    stream.shutdown().await?;
    tokio::io::copy(stream, &mut tokio::io::sink()).await.map(drop)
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
    if let Some(authority) = &shared.authority {
        authority.rounds.note_route();
    }
    Pump::new(&Registered::new(shared, id), stream).run(None).await;
}

/// The credentials of a client.
struct Login {
    connect: Connect,
    nonce: String,
    /// Whether this check follows a change of the settings, and not the client's login.
    was_admitted: bool,
}

/// The reason why a [`Pump`] stops polling.
enum Interruption {
    /// These credentials need a check.
    Login(Box<Login>),
    /// The router has closed the connection.
    Closed,
    /// The connection would be better served by another thread.
    Misplaced,
}

/// The pause after an operation of this length. Under a budget it counts each read that a large message
/// has taken, so that those are as slow as small ones.
fn slow_pause(length: usize, limits: &Limits) -> Duration {
    let reads = if limits.memory_budget.is_some() { length / READ_BYTES } else { 1 };
    SLOW_PAUSE * reads.max(1) as u32
}

/// The thread that polls a connection.
#[derive(Clone, Copy)]
enum Place {
    /// Its own, which it cannot leave.
    Fixed,
    Own,
    /// The node's, as a [guest](crate::guests).
    Node,
}

pub(crate) struct Pump<S> {
    connection: Arc<Registered>,
    stream: S,
    /// The output that is being written, and the bytes that were written before it.
    output: VecDeque<Bytes>,
    written: usize,
    needs_flush: bool,
    /// Runs while the socket takes no output.
    write_deadline: Option<Pin<Box<Sleep>>>,
    read_pause: Option<Pin<Box<Sleep>>>,
    habit: Habit,
    /// Whether there was input since a guest last checked.
    has_read: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin + OverTcp + Send + 'static> Pump<S> {
    /// Like [`run`](Self::run), but moves to the node's thread while the client waits for each response.
    pub(crate) async fn run_client(mut self, evidence: Option<&Evidence>) {
        loop {
            let mut next = poll_fn(|context| self.poll(context, Place::Own)).await;
            if let Ok(Interruption::Misplaced) = next {
                if let Some(seat) = self.connection.shared.guests.take_seat() {
                    let Some(returned) = Box::pin(self.visit(seat)).await else { return };
                    (self, next) = returned;
                }
                self.habit = Habit::default();
            }
            if !self.respond(next, evidence).await {
                return;
            }
        }
    }

    /// Runs on the node's thread until the first interruption. Returns `None` if that thread has panicked.
    async fn visit(mut self, seat: Seat) -> Option<(Self, io::Result<Interruption>)> {
        let mut closing = seat.closing.clone();
        let stay = async move {
            let next = tokio::select! {
                biased;
                next = self.stay() => next,
                _ = closing.changed() => Ok(Interruption::Misplaced),
            };
            (self, next)
        };
        let (mut this, next) = seat.node.spawn(stay).await.ok()?;
        // Without a free descriptor, the node's thread goes on watching the socket for this one.
        let _ = this.move_here();
        Some((this, next))
    }

    async fn stay(&mut self) -> io::Result<Interruption> {
        let mut stays = self.move_here().is_ok();
        while stays {
            match timeout(IDLE, poll_fn(|context| self.poll(context, Place::Node))).await {
                Ok(next) => return next,
                Err(_) => stays = std::mem::take(&mut self.has_read),
            }
        }
        Ok(Interruption::Misplaced)
    }

    /// Has the current thread watch the timers and the socket.
    fn move_here(&mut self) -> io::Result<()> {
        for timer in [&mut self.write_deadline, &mut self.read_pause].into_iter().flatten() {
            timer.set(sleep_until(timer.deadline()));
        }
        self.stream.move_here()
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Pump<S> {
    pub(crate) fn new(connection: &Arc<Registered>, stream: S) -> Self {
        Self {
            connection: Arc::clone(connection),
            stream,
            output: VecDeque::new(),
            written: 0,
            needs_flush: false,
            write_deadline: None,
            read_pause: None,
            habit: Habit::default(),
            has_read: false,
        }
    }

    /// Serves the connection on the current thread until it ends.
    pub(crate) async fn run(&mut self, evidence: Option<&Evidence>) {
        loop {
            let next = poll_fn(|context| self.poll(context, Place::Fixed)).await;
            if !self.respond(next, evidence).await {
                return;
            }
        }
    }

    /// Handles an interruption. Returns whether the connection goes on.
    async fn respond(
        &mut self,
        next: io::Result<Interruption>,
        evidence: Option<&Evidence>,
    ) -> bool {
        match next {
            Ok(Interruption::Login(login)) => {
                Box::pin(self.connection.log_in(*login, evidence)).await;
                return true;
            }
            Ok(Interruption::Misplaced) => return true,
            Ok(Interruption::Closed) => drop(Box::pin(self.finish()).await),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                self.connection.close("Slow Consumer (Write Deadline)");
            }
            Err(_) => {}
        }
        false
    }

    /// Writes the last output, and waits for the other side to close.
    async fn finish(&mut self) -> io::Result<()> {
        let Registered { shared, id, .. } = &*self.connection;
        let pending =
            shared.with(|state| state.router.connection(*id).map_or(0, |it| it.pending()));
        let is_stop = self.connection.reason() == SHUTDOWN;
        // The router no longer counts this connection's memory, so only a stop keeps a backlog.
        if !is_stop && pending.saturating_sub(self.written) > 16 * READ_BYTES {
            return Ok(());
        }
        let (stream, mut chunks) = (&mut self.stream, std::mem::take(&mut self.output));
        let write = async {
            loop {
                for chunk in &chunks {
                    stream.write_all(chunk).await?;
                }
                chunks = shared.with(|state| state.router.take_chunks(*id));
                if chunks.is_empty() {
                    return io::Result::Ok(());
                }
            }
        };
        timeout(if is_stop { MAX_DRAIN } else { LINGER }, write).await??;
        timeout(LINGER, shut_down(&mut self.stream)).await?
    }

    fn poll(&mut self, context: &mut Context<'_>, place: Place) -> Poll<io::Result<Interruption>> {
        loop {
            let Registered { shared, id, .. } = &*self.connection;
            let (interruption, wants_input) = shared.with(|state| {
                state.register(*id, context.waker());
                let router = &mut state.router;
                if self.output.is_empty() && self.written == 0 {
                    self.output = router.take_chunks(*id);
                    self.habit.note_write(self.output.iter().map(Bytes::len).sum());
                }
                let connection = router.connection(*id).filter(|it| it.closed().is_none());
                let Some(wants_input) = connection.map(|it| it.wants_input()) else {
                    return (Some(Interruption::Closed), false);
                };
                let login = router.take_login(*id).map(|client| Login {
                    connect: client.connect.clone(),
                    nonce: client.nonce.clone(),
                    was_admitted: client.user().is_some(),
                });
                (login.map(|login| Interruption::Login(Box::new(login))), wants_input)
            });
            if let Some(interruption) = interruption {
                return Poll::Ready(Ok(interruption));
            }
            let is_misplaced = match place {
                Place::Fixed => false,
                Place::Own => self.habit.is_formed(),
                Place::Node => self.habit.is_lost(),
            };
            if is_misplaced {
                return Poll::Ready(Ok(Interruption::Misplaced));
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
        let Registered { shared, id, .. } = &*self.connection;
        let has_output = !self.output.is_empty() || self.written > 0;
        while !self.output.is_empty() || self.needs_flush {
            let (stream, rest) = (Pin::new(&mut self.stream), &self.output);
            let polled = match rest.len() {
                0 => stream.poll_flush(context).map_ok(|()| 0),
                1 => stream.poll_write(context, &rest[0]),
                _ => stream.poll_write_vectored(
                    context,
                    &Vec::from_iter(rest.iter().map(|it| IoSlice::new(it))),
                ),
            };
            let Poll::Ready(length) = polled? else {
                let start = || Box::pin(sleep(self.connection.write_deadline()));
                ready!(self.write_deadline.get_or_insert_with(start).as_mut().poll(context));
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            };
            if length == 0 && !rest.is_empty() {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            (self.needs_flush, self.write_deadline) = (length > 0, None);
            self.written += length;
            let mut left = length;
            while let Some(chunk) = self.output.pop_front_if(|chunk| chunk.len() <= left) {
                left -= chunk.len();
            }
            self.output.front_mut().into_iter().for_each(|chunk| chunk.advance(left));
        }
        if has_output {
            // The buffer's memory is free only now.
            shared.with(|state| state.router.written(*id, self.written));
            (self.output, self.written) = (VecDeque::new(), 0);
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
            let Registered { shared, id, .. } = &*self.connection;
            let (pause, woke_node) = shared.with(|State { router, node, .. }| {
                let awaited = router.connection(*id).map_or(0, Connection::awaited);
                let is_too_fast = router.receive(shared.now(), *id, buffer.filled());
                let pause = is_too_fast.then(|| slow_pause(awaited, router.limits()));
                (pause, node.as_ref().is_some_and(|waiting| waiting.is_over(router)))
            });
            self.read_pause = pause.map(|it| Box::pin(sleep(it)));
            self.habit.note_read(buffer.filled().len(), woke_node);
            self.has_read = true;
            Poll::Ready(Ok(buffer.filled().len()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn under_a_budget_a_large_message_pauses_its_publisher_for_each_read() {
        let cases = [(None, 1 << 20, 10), (Some(1 << 28), 0, 10), (Some(1 << 28), 1 << 20, 160)];
        for (memory_budget, length, millis) in cases {
            let mut limits = Limits::default();
            limits.memory_budget = memory_budget;
            assert_eq!(slow_pause(length, &limits), Duration::from_millis(millis));
        }
    }
}
