//! Users and their permissions.

use std::time::Duration;

/// The identity and rights of a client that has logged in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct User {
    /// The user's name or public nkey; empty for a token or without authentication.
    pub name: String,
    /// The user's account, or empty for the global one. [`Role::System`] overrides it.
    pub account: String,
    /// The user's privileges.
    pub role: Role,
    /// The subjects that the user may use.
    pub permissions: Permissions,
    /// Whether its publishes keep their subjects despite the account's mappings, as the server's own must.
    pub ignores_mappings: bool,
}

/// Whether a user may operate the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// A user of an application's account.
    #[default]
    Application,
    /// A user of the system account, whose subjects are separate. It may monitor servers, remove
    /// them, and make the meta leader step down.
    System,
    /// A user of an application's account with the privileges of the system account. Every client
    /// has this role if the server requires no login, unless it
    /// [reserves operations](crate::Identity::reserves_operations).
    Unrestricted,
}

/// The subjects that a user may publish and subscribe to. The default allows all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Permissions {
    /// The rules for publishing.
    pub publish: Rules,
    /// The rules for subscribing.
    pub subscribe: Rules,
    /// The number of responses that the user may publish to the reply subject of a message that it
    /// has received, and the time within which it may.
    pub responses: Option<(u64, Duration)>,
}

/// Lists of subject filters. For subscribing, a space and a queue group may follow a filter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rules {
    /// The allowed subjects, or `None` for all.
    pub allow: Option<Vec<String>>,
    /// The denied subjects.
    pub deny: Vec<String>,
}
