//! Users and their permissions.

use std::time::Duration;

use jetwake::Time;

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
    /// Maximum bytes of a message's header and payload, if that is below the server's limit.
    pub max_payload: Option<usize>,
    /// Maximum subscriptions of a connection, if that is below the server's limit. Zero admits no client.
    pub max_subscriptions: Option<usize>,
    /// The time at which the router ends the user's connections.
    pub expires: Option<Time>,
    /// What the user's JWT adds to its description, if it has one.
    pub labels: Option<Box<Labels>>,
    /// Whether it is the server itself. Its clients count for no limit, cause no event, and appear on no
    /// page. Their publishes keep their subjects despite the account's mappings.
    pub is_internal: bool,
    /// Whether it is among the `auth_users` of its account's [callout](crate::AccountSubjects::has_callout).
    pub is_auth_user: bool,
}

/// The texts by which monitoring describes a user that has a JWT.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Labels {
    /// The user's name in its JWT.
    pub name: String,
    /// The account's name in its JWT.
    pub account_name: String,
    /// The public key of the account that has issued the user.
    pub issuer_key: String,
    /// The user's tags.
    pub tags: Vec<String>,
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
