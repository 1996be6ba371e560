//! Under a memory budget, the clients of an account take turns to send large messages. Otherwise all
//! of those would grow together, and then overfill the next queue together.
//!
//! A turn lasts until its message is complete and its client is not stalled. The largest messages have
//! a line of their own, because they take longest on a slow link.
//!
//! Invariant: no client can keep a turn. After [`TURN`] it goes on without one, unless it waits for
//! the local node, which pauses only for a limited time.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;
use std::time::Duration;

use jetwake::Time;
use jetwake::ledger::{Ledger, Part};
use slab::Slab;

use crate::Limits;
use crate::accounts::Space;
use crate::connection::{Connection, ConnectionId};
use crate::connections::Wait;

/// The length beyond which an operation needs a turn.
const LARGE: usize = 64 << 10;
/// The length beyond which it joins the line of the largest.
const LARGEST: usize = 256 << 10;
const TURN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LineId {
    space: Space,
    is_of_largest: bool,
}

/// A client's claim to send a large message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    line: LineId,
    /// The number of the client's earlier messages, and the length of this one.
    message: u64,
    bytes: usize,
    state: State,
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// With its key in [`Line::waiting`].
    Waiting(u64),
    /// With its end.
    Running(Time),
    Over,
}

impl Turn {
    pub(crate) const fn is_waiting(&self) -> bool {
        matches!(self.state, State::Waiting(_))
    }
}

#[derive(Debug, Default)]
struct Line {
    running_bytes: usize,
    waiting: BTreeMap<u64, ConnectionId>,
}

#[derive(Debug, Default)]
pub(crate) struct Intake {
    lines: BTreeMap<LineId, Line>,
    /// The lines in which a turn may be able to start.
    changed: Vec<LineId>,
    ends: BTreeSet<(Time, ConnectionId)>,
    last_key: u64,
}

impl Intake {
    /// Ends and requests a connection's turn after it has had input, has resumed, or was closed.
    pub(crate) fn review(
        &mut self,
        id: ConnectionId,
        connection: &mut Connection,
        limits: &Limits,
    ) {
        let (is_open, message) = (connection.closed.is_none(), connection.received.messages);
        let is_current = connection.turn.as_ref().is_some_and(|turn| turn.message == message);
        if is_open && (is_current || connection.waits_for.is_some()) {
            return;
        }
        if let Some(mut turn) = connection.turn.take() {
            self.end(id, &mut turn);
        }
        if is_open
            && connection.needs > LARGE
            && limits.memory_budget.is_some()
            && let Some(space) = connection.client().map(|client| client.space)
        {
            self.last_key += 1;
            let line = LineId { space, is_of_largest: connection.needs > LARGEST };
            self.lines.entry(line).or_default().waiting.insert(self.last_key, id);
            self.changed.push(line);
            let state = State::Waiting(self.last_key);
            connection.turn = Some(Turn { line, message, bytes: connection.needs, state });
        }
    }

    fn end(&mut self, id: ConnectionId, turn: &mut Turn) {
        let line = self.lines.entry(turn.line).or_default();
        match replace(&mut turn.state, State::Over) {
            State::Waiting(key) => _ = line.waiting.remove(&key),
            State::Running(end) => {
                line.running_bytes -= turn.bytes;
                self.ends.remove(&(end, id));
            }
            State::Over => return,
        }
        self.changed.push(turn.line);
    }

    /// Starts a turn that has room, and returns its client.
    pub(crate) fn start_next(
        &mut self,
        now: Time,
        connections: &mut Slab<Connection>,
        limits: &Limits,
        ledger: &Ledger,
    ) -> Option<ConnectionId> {
        loop {
            let line = self.lines.entry(*self.changed.last()?).or_default();
            // An account has two lines, and what they hold moves on to the requests. One turn always fits.
            let room = (ledger.first_limit(Part::Input) / 4)
                .min(limits.max_client_memory as u64 / 2) as usize;
            if let Some(first) = line.waiting.first_entry()
                && let Some(turn) = &mut connections[first.get().0].turn
                && (line.running_bytes == 0 || line.running_bytes + turn.bytes <= room)
            {
                line.running_bytes += turn.bytes;
                turn.state = State::Running(now + TURN);
                self.ends.insert((now + TURN, *first.get()));
                return Some(first.remove());
            }
            self.changed.pop();
        }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.ends.first().map(|(end, _)| *end)
    }

    pub(crate) fn expire(&mut self, now: Time, connections: &mut Slab<Connection>) {
        while let Some(&(_, id)) = self.ends.first().filter(|(end, _)| *end <= now) {
            self.ends.pop_first();
            let Connection { turn: Some(turn), waits_for, .. } = &mut connections[id.0] else {
                continue;
            };
            if let Some(Wait::Node(_)) = waits_for {
                turn.state = State::Running(now + TURN);
                self.ends.insert((now + TURN, id));
            } else {
                self.end(id, turn);
            }
        }
    }
}
