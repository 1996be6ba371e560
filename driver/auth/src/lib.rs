//! The signed claims of NATS, and the decision to admit a client, without I/O, a clock or randomness.
//!
//! A [`Callout`] delegates logins to a service. The driver publishes the [`Request`] for an
//! [`Applicant`], and passes the first response to [`Callout::judge`], which returns a [`Grant`] or a
//! [`Refusal`]. [`CalloutSettings`] say which logins are delegated.
//!
//! Tokens are read as nats-server reads them. Upstream: `auth_callout.go`, and `nats-io/jwt`.

mod applicant;
mod callout;
mod json;
mod key;
mod networks;
mod permissions;
mod refusal;
mod settings;
mod times;
mod token;
mod user;
mod xkey;

pub use applicant::{Applicant, ConnectOptions, TlsSession};
pub use callout::{Callout, Request, ServerDescription};
pub use key::{KeyKind, PublicKey, SigningKey};
pub use refusal::Refusal;
pub use settings::{CALLOUT_INBOX, CALLOUT_SUBJECT, CalloutSettings, GLOBAL_ACCOUNT, Verifier};
pub use times::Zone;
pub use user::Grant;
