//! Imports the file store of a stopped nats-server. `docs/migration.md` is its manual.
//!
//! Each server reads its own store into an inventory. The servers of a cluster exchange theirs, and
//! all derive the same plan, which names one replica of each stream. The server with that replica
//! sends it through JetStream's restore, so a stream is complete or absent.
//!
//! Invariants: no file of nats-server is opened for writing, and a server admits clients only after
//! every server has durably recorded that it will restore nothing more.
//!
//! `jetwake convert` restores the streams of jetwake's own settings file in the same way. Programs do
//! both through `jetwake-serve`, whose results have the types of this crate.

mod client;
mod convert;
mod copy;
mod exchange;
#[doc(hidden)]
pub mod internals;
mod inventory;
mod journal;
mod members;
mod plan;
mod positions;
mod rehearsal;
mod requests;
mod run;
mod standby;
mod store;
mod verify;

use std::fmt::Display;
use std::path::Path;

pub use convert::ConvertedStream;
pub use rehearsal::{Obstacle, Rehearsal};

/// The `tracing` target of this crate.
const LOG: &str = "jetwake_driver::import";

/// The reason why an import cannot go on. It names the file, stream or server, and may have several lines.
#[derive(Clone, Debug, thiserror::Error, serde::Serialize, serde::Deserialize)]
#[error("{0}")]
pub struct ImportError(String);

type Result<T, E = ImportError> = std::result::Result<T, E>;

impl ImportError {
    fn at(path: &Path, why: impl Display) -> Self {
        Self(format!("{}: {why}", path.display()).replace(char::is_control, "\u{fffd}"))
    }
}

/// Names the file that an error concerns.
trait At<T> {
    fn at(self, path: &Path) -> Result<T>;
}

impl<T, E: Display> At<T> for Result<T, E> {
    fn at(self, path: &Path) -> Result<T> {
        self.map_err(|why| ImportError::at(path, why))
    }
}

#[expect(clippy::disallowed_methods, reason = "the import paces its log and its retries")]
fn now() -> std::time::Instant {
    std::time::Instant::now()
}

fn parse_json<T: serde::de::DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    serde_json::from_slice(json)
}

fn to_json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("every key is a string or a number")
}
