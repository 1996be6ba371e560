//! Lends the node's thread to a few clients that wait for each JetStream response.
//!
//! Waking one thread for a request and another for its response takes longer than the request
//! itself. A *guest's* socket is therefore polled between the node's turns. Any other traffic sends
//! the connection back to its own thread.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_rustls::server::TlsStream;

/// The most guests at a time. With more clients, one wake-up serves several of them.
const SEATS: u32 = 4;
/// A guest that is silent for one to two such intervals gives up its seat.
pub(crate) const IDLE: Duration = Duration::from_millis(100);
/// The largest read or write of a guest, in bytes.
const SMALL: usize = 16 << 10;

/// A client's stream, down to its socket.
pub(crate) trait OverTcp {
    fn socket(&mut self) -> &mut TcpStream;

    /// Has the current thread watch the socket, in place of the thread that did so far.
    fn move_here(&mut self) -> io::Result<()> {
        let socket = self.socket();
        *socket = TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())?;
        Ok(())
    }
}

impl OverTcp for TcpStream {
    fn socket(&mut self) -> &mut TcpStream {
        self
    }
}

impl OverTcp for TlsStream<TcpStream> {
    fn socket(&mut self) -> &mut TcpStream {
        self.get_mut().0
    }
}

/// Measures how much of a connection's recent traffic was requests to an idle node.
#[derive(Debug, Default)]
pub(crate) struct Habit(u8);

impl Habit {
    /// The score of a new guest. A request and its response add two.
    const FULL: u8 = 64;

    pub(crate) fn note_read(&mut self, length: usize, woke_node: bool) {
        self.0 = match woke_node {
            _ if length > SMALL => 0,
            true => (self.0 + 3).min(Self::FULL),
            false => self.0.saturating_sub(1),
        };
    }

    pub(crate) const fn note_write(&mut self, length: usize) {
        self.0 = match length {
            0 => self.0,
            1..=SMALL => self.0.saturating_sub(1),
            _ => 0,
        };
    }

    /// Whether the connection should become a guest.
    pub(crate) const fn is_formed(&self) -> bool {
        self.0 == Self::FULL
    }

    /// Whether a guest should leave.
    pub(crate) const fn is_lost(&self) -> bool {
        self.0 == 0
    }
}

/// The seats on the node's thread.
pub(crate) struct Guests {
    /// The node's thread, while it admits guests.
    node: watch::Sender<Option<Handle>>,
    seats: Arc<Semaphore>,
}

/// The right to run on the node's thread, which does not end while a seat exists.
pub(crate) struct Seat {
    pub(crate) node: Handle,
    /// Changes when the guest must leave.
    pub(crate) closing: watch::Receiver<Option<Handle>>,
    _permit: OwnedSemaphorePermit,
}

impl Guests {
    pub(crate) fn new() -> Self {
        let seats = Arc::new(Semaphore::new(SEATS as usize));
        Self { node: watch::Sender::new(None), seats }
    }

    /// Offers seats on the current thread while it runs the node, and then waits until all are free.
    pub(crate) async fn admit_during<T>(&self, node: impl Future<Output = T>) -> T {
        self.node.send_replace(Some(Handle::current()));
        let result = node.await;
        self.node.send_replace(None);
        let _all = self.seats.acquire_many(SEATS).await;
        result
    }

    pub(crate) fn take_seat(&self) -> Option<Seat> {
        // The borrow keeps the node's thread from closing until the seat is taken.
        let current = self.node.borrow();
        let node = current.clone()?;
        let permit = Arc::clone(&self.seats).try_acquire_owned().ok()?;
        Some(Seat { node, closing: self.node.subscribe(), _permit: permit })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_requests_to_an_idle_node_make_a_guest() {
        // The size of a request, whether it wakes the node, and the sizes of its responses.
        let cases: [(usize, bool, &[usize], bool); 5] = [
            (200, true, &[60], true),
            (200, false, &[60], false),
            (SMALL + 1, true, &[60], false),
            (200, true, &[SMALL + 1], false),
            (200, true, &[60; 4], false),
        ];
        for (request, wakes_node, responses, is_guest) in cases {
            for mut habit in [Habit::default(), Habit(Habit::FULL)] {
                let (mut has_formed, mut was_lost) = (false, false);
                for round in 0..200 {
                    habit.note_read(request, wakes_node);
                    has_formed |= round > 100 && habit.is_formed();
                    responses.iter().for_each(|length| habit.note_write(*length));
                    was_lost |= habit.is_lost();
                }
                assert_eq!(
                    (has_formed, was_lost),
                    (is_guest, !is_guest),
                    "{request} {responses:?}"
                );
            }
        }
    }
}
