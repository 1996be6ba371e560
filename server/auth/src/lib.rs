//! The signed claims of NATS, and the decision to admit a client, without I/O, a clock or randomness.
//!
//! In operator mode, a [`Registry`] holds each [`Account`] that a trusted [`Operator`] has signed. It
//! [admits](Registry::admit) an [`Applicant`] with a [`Credential`], and gives it a [`Pass`]. The driver has
//! that [reviewed](Registry::review) at once and after each change, which yields a [`Grant`] or a
//! [`Dismissal`].
//!
//! A [`Callout`] delegates logins to a service. The driver publishes the [`Request`] for an
//! [`Applicant`], and passes the first response to [`Callout::judge`], which returns a [`Grant`] or a
//! [`Refusal`]. [`CalloutSettings`] say which logins are delegated.
//!
//! Tokens are read as nats-server reads them. Upstream: `auth.go`, `auth_callout.go`, and `nats-io/jwt`.

mod account;
mod algorithm;
mod applicant;
mod callout;
mod delete_request;
mod encoding;
mod json;
mod key;
mod networks;
mod operator;
mod pass;
mod permissions;
mod refusal;
mod registry;
mod settings;
mod template;
mod times;
mod token;
mod trust;
mod user;
mod validity;
mod xkey;

pub use account::{Account, AccountHashes, JetStreamLimits};
pub use algorithm::AllowedAlgorithms;
pub use applicant::{Applicant, ConnectOptions, TlsSession};
pub use callout::{Callout, Request, ServerDescription};
pub use key::{KeyKind, PublicKey, SigningKey};
pub use operator::Operator;
pub use pass::{Credential, Dismissal, Pass};
pub use refusal::Refusal;
pub use registry::{Change, Deletion, Registry, Source};
pub use settings::{CALLOUT_INBOX, CALLOUT_SUBJECT, CalloutSettings, GLOBAL_ACCOUNT, Verifier};
pub use times::Zone;
pub use trust::Trust;
pub use user::Grant;
