//! A server's settings, from a TOML file or from code.
//!
//! [`ServerConfig::read`] reads and validates a file, whose keys `docs/configuration.md` lists. To
//! configure a server in code, call [`ServerConfig::new`] and set further fields.
//!
//! An error names the file, the field, the value found and the value expected.

pub(crate) mod capacity;
pub(crate) mod changes;
pub(crate) mod check;
mod document;
mod error;
pub(crate) mod file;
mod groups;
pub(crate) mod jetstream;
pub(crate) mod limits;
#[cfg(feature = "nats")]
mod nats_clients;
pub(crate) mod node;
pub(crate) mod paths;
mod raw;
pub(crate) mod server_config;
mod stream;
mod units;

pub use error::SettingsError;
use error::invalid_field;
pub use jetstream::JetStream;
pub use raw::RawSettings;
pub use server_config::ServerConfig;
pub use units::Span;
