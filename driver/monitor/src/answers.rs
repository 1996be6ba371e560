//! Counts the memory of the monitor's answers for the node's [ledger](jetwake::ledger).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{Mutex, OwnedMutexGuard, mpsc, oneshot, watch};

use crate::probe::{Probe, Purpose};

/// The bytes from which an answer's beginning and end are worth a probe of their own.
const LARGE: u64 = 256 << 10;

/// The answers that are being built or sent.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    bytes: AtomicU64,
    /// Held while an answer that describes every replica is built, so that their peaks do not add up.
    building: Arc<Mutex<()>>,
}

/// The memory of one answer.
#[derive(Debug)]
pub(crate) struct Reservation {
    answers: Arc<Answers>,
    bytes: u64,
    probes: watch::Sender<mpsc::Sender<Probe>>,
}

impl Answers {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) async fn take_turn(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.building).lock_owned().await
    }

    pub(crate) fn reserve(
        self: &Arc<Self>,
        bytes: usize,
        probes: &watch::Sender<mpsc::Sender<Probe>>,
    ) -> Reservation {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        let reservation =
            Reservation { answers: Arc::clone(self), bytes: bytes as u64, probes: probes.clone() };
        reservation.announce();
        reservation
    }
}

impl Reservation {
    /// The event loop reads the count at every probe, so a full queue of them does as well.
    fn announce(&self) {
        if self.bytes >= LARGE {
            let _ = self.probes.borrow().try_send((Purpose::Readiness, oneshot::channel().0));
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.answers.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.announce();
    }
}
