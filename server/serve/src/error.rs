//! The errors of a server and of its configuration.

use std::path::PathBuf;

use jetwake_net::internals::text::printable;
use jetwake_tokio::runtime::RuntimeError;
use jetwake_tokio::server::StartError;
use jetwake_tokio::settings::SettingsError;
use thiserror::Error;

/// The reason why a server cannot start, reload or go on.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ServeError {
    /// A flag or setting is invalid.
    #[error("{name}: {why}")]
    Setting {
        /// The flag, or the setting's key.
        name: String,
        /// The cause, with a remedy if there is one.
        why: String,
    },
    /// A configuration file is invalid.
    #[error("{}:{line}: {}", .path.display(), printable(.why))]
    File {
        /// The file.
        path: PathBuf,
        /// The line, counted from 1.
        line: usize,
        /// The cause.
        why: String,
    },
    /// A configuration has several faults, which are shown one to a line.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Several(Vec<Self>),
    /// An operation of the system failed.
    #[error("cannot {operation}: {why}")]
    Io {
        /// The operation, with its file or address.
        operation: String,
        /// The system's error.
        why: std::io::Error,
    },
    /// The node's settings are invalid.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The node cannot start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The node has failed.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// The store of a nats-server cannot be imported.
    #[error(transparent)]
    Import(#[from] jetwake_import::ImportError),
}

impl ServeError {
    pub(crate) fn setting(name: &str, why: impl ToString) -> Self {
        Self::Setting { name: name.into(), why: why.to_string() }
    }

    pub(crate) fn io(operation: impl ToString) -> impl FnOnce(std::io::Error) -> Self {
        move |why| Self::Io { operation: operation.to_string(), why }
    }
}
