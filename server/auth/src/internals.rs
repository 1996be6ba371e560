//! What jetwake's other crates and its tests need of this one. It promises nothing.
//!
//! In operator mode, a [`Registry`] holds each [`Account`] that a trusted [`Operator`] has signed. It
//! [admits](Registry::admit) an [`Applicant`] with a [`Credential`], and gives it a [`Pass`]. The driver has
//! that [reviewed](Registry::review) at once and after each change, which yields a [`Grant`] or a
//! [`Dismissal`].
//!
//! A [`Callout`] delegates logins to a service. The driver publishes the [`Request`] for an
//! [`Applicant`], and passes the first response to [`Callout::judge`], which returns a [`Grant`] or a
//! [`Refusal`]. [`CalloutSettings`] say which logins are delegated.

pub use crate::account::{Account, AccountHashes, JetStreamLimits};
pub use crate::algorithm::AllowedAlgorithms;
pub use crate::applicant::{Applicant, ConnectOptions, TlsSession};
pub use crate::callout::{Callout, Request, ServerDescription};
pub use crate::key::{KeyKind, PublicKey, SigningKey};
pub use crate::operator::Operator;
pub use crate::pass::{Credential, Dismissal, Pass};
pub use crate::refusal::Refusal;
pub use crate::registry::{Change, Deletion, Registry, Source};
pub use crate::settings::{
    CALLOUT_INBOX, CALLOUT_SUBJECT, CalloutSettings, GLOBAL_ACCOUNT, Verifier,
};
pub use crate::times::Zone;
pub use crate::trust::Trust;
pub use crate::user::Grant;
