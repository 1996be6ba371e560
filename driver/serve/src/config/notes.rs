//! What the log says about a configuration that the server accepts.

use super::Config;
use crate::LOG;

/// The end of a refusal that nats-server's defaults lift.
pub(crate) const OR_NATS_DEFAULTS: &str =
    "or select nats-server's defaults with JETWAKE_NATS_DEFAULTS=true";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Note {
    Info(String),
    Warning(String),
}

impl Config {
    /// Records a flag that only tunes nats-server, for [`log_notes`](Self::log_notes).
    #[doc(hidden)]
    pub fn ignore_flag(&mut self, flag: &str) {
        self.notes.push(Note::Info(format!("--{flag}: has no effect in jetwake")));
    }

    /// Records a warning for [`log_notes`](Self::log_notes).
    #[doc(hidden)]
    pub fn warn(&mut self, text: impl Into<String>) {
        self.notes.push(Note::Warning(text.into()));
    }

    /// Logs the settings that have no effect, and warns of each way in without credentials.
    pub fn log_notes(&self) {
        for note in
            self.notes.iter().cloned().chain(self.open_doors().into_iter().map(Note::Warning))
        {
            match note {
                Note::Info(text) => tracing::info!(target: LOG, "{text}"),
                Note::Warning(text) => tracing::warn!(target: LOG, "{text}"),
            }
        }
    }

    fn open_doors(&self) -> Vec<String> {
        let mut doors = Vec::new();
        if self.is_exposed() {
            doors.push(format!("clients need no credentials on {}: whoever reaches the port can read and delete all data; configure users", self.host));
        }
        doors.extend(self.websocket_warnings());
        doors
    }
}
