//! The part of a server that has the name of a lost one, and so no store.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;

use crate::client::{Client, Dial};
use crate::exchange::{Board, Peers};
use crate::journal::Journal;
use crate::{LOG, Result, now, parse_json};

/// The time without an importing server after which the wait ends.
const SILENCE: Duration = Duration::from_secs(10);

/// A server without a store that has not yet seen its cluster complete an import.
#[derive(Debug)]
pub struct Standby {
    pub(crate) journal: Journal,
    pub(crate) data_dir: PathBuf,
}

impl Standby {
    /// Blocks while other servers import. If clients must stay out meanwhile, it first calls `hold`.
    ///
    /// # Errors
    /// The server stops, or cannot record the end.
    pub fn run(mut self, board: &Board, dial: &dyn Dial, hold: impl FnOnce()) -> Result<()> {
        let (mut peers, mut client) = (Peers::default(), Client::new(dial.dial(None)));
        // A server that starts with an old volume must not close a cluster that is in use.
        if has_streams(&mut client, &self.journal.server)? {
            return Ok(());
        }
        peers.ask(&mut client)?;
        if !peers.are_done() {
            tracing::info!(target: LOG, "clients must wait until the other servers have imported their stores");
            hold();
            client = Client::new(dial.dial(None));
        }
        let mut heard = now();
        while !peers.are_done() {
            peers.all.clear();
            peers.ask(&mut client)?;
            if peers.all.values().any(|peer| peer.status.stage.is_some()) {
                heard = now();
            } else if heard.elapsed() >= SILENCE {
                board.post_standby(self);
                return Ok(());
            }
        }
        self.journal.is_joint = true;
        self.journal.write(&self.data_dir)
    }
}

/// Whether a server reports a stream. It waits for this one, which is slow if it has many.
fn has_streams(client: &mut Client, server: &str) -> Result<bool> {
    client.send("$SYS.REQ.SERVER.PING.JSZ", b"");
    let mut wait = SILENCE;
    while let Some(response) = client.response(wait)? {
        let response: Value = parse_json(&response).unwrap_or_default();
        if response["data"]["streams"].as_u64() > Some(0) {
            return Ok(true);
        } else if response["server"]["name"] == server {
            wait = Duration::from_millis(50);
        }
    }
    Ok(false)
}
