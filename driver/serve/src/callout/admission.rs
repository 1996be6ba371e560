//! A client that the callout service decides about: its login, its limits, its expiry, and reloads.

use std::sync::Arc;
use std::time::Duration;

use jetwake_auth::{Applicant, ConnectOptions, Grant};
use jetwake_router::callout::{Allowance, expel};
use jetwake_router::{Connect, User};
use tokio::task::AbortHandle;

use super::Failure;
use super::terms::{Premises, Terms};
use crate::aside;
use crate::login::{Evidence, Gate};
use crate::socket::Registered;

/// The errors of nats-server, which libraries compare.
const REFUSED: &str = "Authorization Violation";
const EXPIRED: &str = "User Authentication Expired";
const NO_SUBSCRIPTIONS: &str = "maximum subscriptions exceeded";
/// The reasons for closing a connection without an error, so that the client logs in again.
const UNAVAILABLE: &str = "Auth Callout Unavailable";
const OUTDATED: &str = "Login Settings Changed";

/// The service's decision for one connection.
pub(crate) struct Admission {
    user: Arc<User>,
    account: String,
    pub(crate) allowance: Allowance,
    premises: Premises,
    expiry: Option<AbortHandle>,
}

impl Admission {
    /// Asks the service about a client, and tells the router the result.
    pub(crate) async fn seek(
        connection: &Arc<Registered>,
        gate: &Gate,
        evidence: &Evidence,
        connect: &Connect,
    ) {
        let (Some(service), Some(terms), Some(applicant)) = (
            &connection.shared.callout,
            &gate.callout,
            applicant(connection, gate.of(evidence), evidence, connect).await,
        ) else {
            return connection.close(UNAVAILABLE);
        };
        let claimed_name = applicant.claimed_name().to_owned();
        match service.ask(terms, applicant).await {
            Ok(grant) => Self::begin(connection, terms, grant, claimed_name),
            Err(Failure::Refused(cause)) => refuse(connection, REFUSED, &cause),
            Err(Failure::Unavailable) => connection.close(UNAVAILABLE),
        }
    }

    fn begin(connection: &Arc<Registered>, terms: &Terms, grant: Grant, claimed_name: String) {
        let Grant { name, account, permissions, max_payload, max_subscriptions, lifetime, .. } =
            grant;
        let Some(mut user) = terms.user_of(&account) else {
            let cause = format!("the user JWT: aud: there is no account {:?}", shorten(&account));
            return refuse(connection, REFUSED, &cause);
        };
        // nats-server admits these two, and disconnects them at once.
        if lifetime == Some(Duration::ZERO) {
            return refuse(connection, EXPIRED, "the user JWT: it expires now");
        } else if max_subscriptions == 0 {
            return refuse(
                connection,
                NO_SUBSCRIPTIONS,
                "the user JWT: subs: expected -1 or above 0",
            );
        }
        user.name = if name.is_empty() { claimed_name } else { name };
        user.permissions = permissions;
        let admission = Self {
            user: Arc::new(user),
            account,
            allowance: Allowance { max_payload, max_subscriptions },
            premises: terms.premises.clone(),
            expiry: lifetime.map(|lifetime| expire_after(connection, lifetime)),
        };
        connection.admission.get_or_init(|| Box::new(admission)).apply(connection);
    }

    /// Admits the client, at its login and after each reload, unless the decision is out of date.
    pub(crate) fn apply(&self, connection: &Registered) {
        let Registered { shared, id, .. } = connection;
        // Under the router's lock, so that a reload cannot come between the check and its result.
        shared.route(|router| {
            let still_holds = shared.gate().callout.as_ref().is_some_and(|terms| {
                terms.premises == self.premises && terms.user_of(&self.account).is_some()
            });
            if still_holds {
                let user = Some(Arc::clone(&self.user));
                self.allowance.apply(router, *id, |router| router.admit(shared.now(), *id, user));
            } else {
                router.close(*id, OUTDATED);
            }
        });
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        if let Some(timer) = &self.expiry {
            timer.abort();
        }
    }
}

fn shorten(text: &str) -> String {
    text.chars().take(100).collect()
}

fn refuse(connection: &Registered, error: &'static str, cause: &str) {
    connection.note_cause(&format!("auth callout: {cause}"));
    connection.shared.route(|router| expel(router, connection.id, error));
}

fn expire_after(connection: &Arc<Registered>, lifetime: Duration) -> AbortHandle {
    let connection = Arc::downgrade(connection);
    let expire = async move {
        tokio::time::sleep(lifetime).await;
        if let Some(connection) = connection.upgrade() {
            connection.shared.route(|router| expel(router, connection.id, EXPIRED));
        }
    };
    tokio::spawn(expire).abort_handle()
}

/// Describes a client of the listener with this gate.
async fn applicant(
    connection: &Registered,
    gate: &Gate,
    evidence: &Evidence,
    connect: &Connect,
) -> Option<Applicant> {
    let text = |field: &Option<String>| field.clone().unwrap_or_default();
    let mut options = ConnectOptions {
        user: text(&connect.user),
        pass: text(&connect.pass),
        auth_token: text(&connect.auth_token),
        nkey: text(&connect.nkey),
        sig: text(&connect.sig),
        name: text(&connect.name),
        lang: text(&connect.lang),
        version: text(&connect.version),
        protocol: connect.protocol(),
    };
    gate.add_implied_user(connect, evidence.proof.as_ref(), &mut options);
    let tls = match evidence.proof.clone().zip(gate.tls.clone()) {
        Some((proof, tls)) => Some(aside::compute(move || tls.session(&proof)).await.ok()?),
        None => None,
    };
    connection.shared.route(|router| {
        let own = router.connection(connection.id)?;
        let client = own.client()?;
        Some(Applicant {
            id: own.number,
            host: client.address.map(|address| address.ip()),
            is_websocket: client.is_websocket,
            nonce: client.nonce.clone(),
            connect: options,
            tls,
        })
    })
}
