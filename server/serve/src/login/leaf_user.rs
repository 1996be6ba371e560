//! The users of the leaf connections that only the configuration admits: those that this server dials, and
//! those with a login in `leafnodes`.
//!
//! Invariant: a user that the router gets is made under the router's lock, so that no reload or push comes
//! between the two.

use std::sync::Arc;

use jetwake_auth::internals::{CalloutSettings, KeyKind, PublicKey};
use jetwake_router::User;

use super::account_of;
use crate::config::access::ClientLimits;
use crate::shared::{Shared, wall_clock};

/// The user of a connection to a hub, unless its account is not valid. `names` are those of its login.
pub(crate) fn of_remote(shared: &Shared, account: &str, names: &[String]) -> Option<Arc<User>> {
    let gate = shared.gate();
    complete(shared, gate.within_account(Arc::new(gate.user_of(account))), names)
}

/// The user of an accepted connection, unless its account is not valid.
pub(crate) fn of_login(shared: &Shared, user: Arc<User>) -> Option<Arc<User>> {
    let names = [user.name.clone()];
    complete(shared, user, &names)
}

/// Applies the account's callout, and in operator mode the validity and the limits in its JWT.
fn complete(shared: &Shared, user: Arc<User>, names: &[String]) -> Option<Arc<User>> {
    let mut user = Arc::unwrap_or_clone(user);
    let account = account_of(&user).to_owned();
    let serves =
        |callout: &CalloutSettings| names.iter().any(|name| callout.is_served_by(name, &account));
    let key = PublicKey::parse(KeyKind::Account, &account);
    if let Some((authority, key)) = shared.authority.as_ref().zip(key) {
        let registry = &authority.standing().registry;
        let claims =
            registry.account(key).filter(|claims| registry.is_valid(wall_clock(), claims))?;
        let limits = ClientLimits {
            subscriptions: claims.max_subscriptions(),
            payload: claims.max_payload(),
            ..ClientLimits::default()
        };
        limits.impose(&mut user);
        user.is_auth_user = claims.callout().is_some_and(|callout| serves(callout));
    } else {
        let gate = shared.gate();
        user.is_auth_user = gate.callout.as_ref().is_some_and(|terms| serves(&terms.settings));
    }
    Some(Arc::new(user))
}
