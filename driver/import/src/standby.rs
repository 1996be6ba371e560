//! The part of a server that has the name of a lost one, and so no store.

use std::path::PathBuf;

use crate::client::{Client, Dial};
use crate::exchange::Peers;
use crate::journal::Journal;
use crate::{LOG, Result};

/// A server without a store that has not yet seen its cluster complete an import.
#[derive(Debug)]
pub struct Standby {
    pub(crate) journal: Journal,
    pub(crate) data_dir: PathBuf,
}

impl Standby {
    /// Blocks until the import is complete. Unless it already is, `hold` must keep the clients out.
    ///
    /// # Errors
    /// The server stops, or cannot record the end.
    pub fn run(mut self, dial: &dyn Dial, hold: impl FnOnce()) -> Result<()> {
        let mut peers = Peers::default();
        peers.ask(&mut Client::new(dial.dial(None)))?;
        if !peers.are_done() {
            tracing::info!(target: LOG, "clients must wait until the other servers have imported their stores");
            hold();
        }
        let mut client = Client::new(dial.dial(None));
        while !peers.are_done() {
            peers.ask(&mut client)?;
        }
        self.journal.is_joint = true;
        self.journal.write(&self.data_dir)
    }
}
