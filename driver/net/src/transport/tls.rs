//! The files for mutual TLS between the servers of a cluster, and their errors.

use std::fmt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio_rustls::rustls;

/// The paths of the PEM files that TLS needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsFiles {
    /// The CA that signs every certificate of the cluster, and its revocation list if any.
    pub ca: PathBuf,
    /// The certificate of this node or client.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
}

/// TLS files that cannot be used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file is unreadable, or has the wrong contents.
    #[error("{}: expected {expected}: {why}", .path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The expected contents.
        expected: &'static str,
        /// The cause.
        why: String,
    },
    /// The certificate and the key do not match.
    #[error("{} and {}: {why}", .certificate.display(), .key.display())]
    Pair {
        /// The certificate's file.
        certificate: PathBuf,
        /// The key's file.
        key: PathBuf,
        /// The cause.
        why: rustls::Error,
    },
}

impl TlsError {
    pub(super) fn file(path: &Path, expected: &'static str, why: impl fmt::Display) -> Self {
        Self::File { path: path.to_owned(), expected, why: why.to_string() }
    }
}
