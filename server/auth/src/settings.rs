//! Decides which logins go to the callout service, and who may use its subjects. Upstream:
//! `processClientOrLeafAuthentication` in `auth.go`.

use jetwake_router::Permissions;

use crate::key::PublicKey;

/// The subject on which the service gets its requests.
pub const CALLOUT_SUBJECT: &str = "$SYS.REQ.USER.AUTH";
/// The first tokens of the subjects on which it responds.
pub const CALLOUT_INBOX: &str = "$SYS._INBOX";
/// The name of the global account.
pub const GLOBAL_ACCOUNT: &str = "$G";
/// The entry of `allowed_accounts` in an account's JWT that stands for all.
pub(crate) const ANY_ACCOUNT: &str = "*";

/// The block `auth_callout` of a configuration, or `authorization` in an account's JWT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CalloutSettings {
    /// The account key that signs the service's tokens.
    pub issuer: PublicKey,
    /// The account in which the service listens.
    pub account: String,
    /// The names or nkeys of the configured users with which the service logs in.
    pub auth_users: Vec<String>,
    /// The service's curve key, if requests are encrypted.
    pub xkey: Option<PublicKey>,
    /// The accounts whose configured users are delegated too; empty means all. In an account's JWT, the
    /// other accounts in which the service may place users.
    pub allowed_accounts: Vec<String>,
}

/// The party that decides about a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verifier {
    /// The server checks the configured credentials.
    Server,
    /// The server admits a client with the configured credentials, and delegates any other.
    ServerThenService,
    /// The service decides, even if the credentials are the configured ones.
    Service,
}

impl CalloutSettings {
    /// The verifier for a client that names this configured user. The service gets all other clients.
    pub fn verifier(&self, user: &str, account: &str) -> Verifier {
        let is_delegated = account == GLOBAL_ACCOUNT
            || self.allowed_accounts.is_empty()
            || self.allowed_accounts.iter().any(|allowed| allowed == account);
        match (self.is_auth_user(user), is_delegated) {
            (true, _) => Verifier::Server,
            (false, false) => Verifier::ServerThenService,
            (false, true) => Verifier::Service,
        }
    }

    fn is_auth_user(&self, user: &str) -> bool {
        !user.is_empty() && self.auth_users.iter().any(|name| name == user)
    }

    /// Whether a user of an account may get the requests. The server itself must have checked its credentials.
    pub fn is_served_by(&self, user: &str, account: &str) -> bool {
        account == self.account && self.is_auth_user(user)
    }

    /// Denies the users of the service's account the subject of the requests, as nats-server does. A leaf then
    /// learns that it must not send any. The router itself protects the requests and their responses.
    pub fn deny_requests(&self, account: &str, permissions: &mut Permissions) {
        if account == self.account {
            permissions.publish.deny.push(CALLOUT_SUBJECT.into());
        }
    }
}
