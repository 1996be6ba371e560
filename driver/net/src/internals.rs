//! What jetwake's other crates and its tests need of this one. It promises nothing.

pub use crate::transport::connection::ConnectionError;
pub use crate::transport::connections::{
    Bounds, Inbound, MAX_HANDSHAKES, Transport, TransportSettings,
};
pub use crate::transport::counters::{Count, Counters, Drops};
pub use crate::transport::interest::Interest;
pub use crate::transport::outbox::SendError;
pub use crate::transport::redact::redact_urls;
pub use crate::transport::reload::Reloader;
pub use crate::transport::requester::{ClientRequest, Requester};
pub use crate::transport::rights::Rights;
pub use crate::transport::security::{Connection, Security, Tls, can_be_certified};
pub use crate::transport::serving::LocalClients;
pub use crate::transport::thread::is_wanted as has_network_threads;

/// A future whose code is compiled once, in the crate that creates it and with that crate's optimizations.
/// The body of an `async fn`, and every task that it spawns, is compiled in each crate that awaits it.
pub type Compiled<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The checks of a certificate chain.
pub mod authorities {
    pub use crate::transport::authorities::*;
}

/// The values in frames.
pub mod body {
    pub use crate::transport::body::*;
}

/// A cluster's own certificate authority.
pub mod certificates {
    pub use crate::transport::certificates::*;
}

/// The native client.
pub mod client {
    pub use crate::client::*;
}

/// The cryptography under TLS.
pub mod crypto {
    pub use crate::crypto::*;
}

/// The search for peers along routes.
pub mod discovery {
    pub use crate::transport::discovery::*;
}

/// The frames of a TCP connection.
pub mod frame {
    pub use crate::transport::frame::*;
}

/// The access to a NATS server.
pub mod nats {
    pub use crate::transport::nats::access::{Endpoints, hint};
    pub use crate::transport::nats::login::{Login, Proof};
    pub use crate::transport::nats::peers::fit_limits;
}

/// The reading of PEM files.
pub mod pem {
    pub use crate::transport::pem::*;
}

/// System randomness.
pub mod randomness {
    pub use crate::randomness::*;
}

/// The connections of NATS routers.
pub mod routes {
    pub use crate::transport::routes::*;
}

/// Files that people save, and strings from the network.
pub mod text {
    pub use crate::text::*;
}

/// The certificate verifier, and its policies.
pub mod verifier {
    pub use crate::transport::verifier::*;
}
