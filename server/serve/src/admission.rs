//! The login of a client whose user no configuration lists: a callout service or a JWT has made it.

use std::sync::Arc;

use jetwake_auth::internals::{Applicant, ConnectOptions, Grant, Pass, Refusal};
use jetwake_router::{Connect, User};
use tokio::task::JoinError;

use crate::callout::Answer;
use crate::callout::terms::Premises;
use crate::login::{Evidence, Gate};
use crate::shared::{Shared, wall_clock};
use crate::socket::Registered;
use crate::{aside, operator};

/// nats-server's error, which libraries compare.
const REFUSED: &str = "Authorization Violation";
/// The reasons for closing a connection without an error, so that the client logs in again.
const UNAVAILABLE: &str = "Auth Callout Unavailable";
pub(crate) const OUTDATED: &str = "Login Settings Changed";

/// The reason why a login has no admission.
pub(crate) enum Failure {
    /// The client is refused, for this cause.
    Refused(String),
    /// The callout of this account has refused it, or has not admitted it in time.
    RefusedByCallout { account: String, cause: String },
    /// This server cannot decide, for example because it stops. The client should try again.
    Unavailable,
}

impl Failure {
    /// Attributes a refusal to the callout of an account.
    pub(crate) fn of_callout(self, account: &str) -> Self {
        match self {
            Self::Refused(cause) => Self::RefusedByCallout { account: account.into(), cause },
            other => other,
        }
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal.to_string())
    }
}

impl From<JoinError> for Failure {
    fn from(_: JoinError) -> Self {
        Self::Unavailable
    }
}

/// The decision for one connection.
pub(crate) enum Admission {
    /// That of the configuration's callout. It holds while its account and its premises stay.
    Callout { user: Arc<User>, account: String, premises: Premises },
    /// That of an account in operator mode, whose present claims decide about the rights.
    Operator(Pass),
}

impl Admission {
    /// Decides about a client, and tells the router the result.
    pub(crate) async fn seek(
        connection: &Registered,
        gate: &Gate,
        evidence: &Evidence,
        connect: &Connect,
    ) {
        let shared = &connection.shared;
        let decision = match (
            applicant(connection, gate.of(evidence), evidence, connect).await,
            &shared.authority,
        ) {
            (Some(applicant), Some(authority)) => {
                operator::log_in(shared, authority, applicant).await.map(Self::Operator)
            }
            (Some(applicant), None) => Self::of_callout(shared, gate, applicant).await,
            (None, _) => Err(Failure::Unavailable),
        };
        match decision {
            Ok(admission) => {
                connection.admission.get_or_init(|| Box::new(admission)).apply(connection)
            }
            Err(Failure::Refused(cause)) => {
                connection.note_cause(&cause);
                shared.route(|router| router.expel(connection.id, REFUSED));
            }
            Err(Failure::RefusedByCallout { account, cause }) => {
                connection.note_cause(&format!("auth callout: {cause}"));
                shared.route(|router| {
                    router.report_refusal(connection.id, &account, &cause);
                    router.expel(connection.id, REFUSED);
                });
            }
            Err(Failure::Unavailable) => connection.close(UNAVAILABLE),
        }
    }

    async fn of_callout(
        shared: &Arc<Shared>,
        gate: &Gate,
        applicant: Applicant,
    ) -> Result<Self, Failure> {
        let (services, terms) =
            shared.callouts.as_ref().zip(gate.callout.as_ref()).ok_or(Failure::Unavailable)?;
        let claimed_name = applicant.claimed_name().to_owned();
        let Answer { callout, applicant, user_key, payload } =
            services.ask(shared, &terms.settings, applicant).await?;
        let algorithms = terms.algorithms;
        let verdict = aside::compute(move || {
            callout.judge(wall_clock(), algorithms, &applicant, user_key, &payload)
        })
        .await?;
        let mut grant = verdict
            .map_err(|refusal| Failure::from(refusal).of_callout(&terms.settings.account))?;
        let account = grant.account.clone();
        if !terms.accounts.contains(&account) {
            let start: String = account.chars().take(100).collect();
            let cause = format!("the user JWT: aud: there is no account {start:?}");
            return Err(Failure::Refused(cause).of_callout(&terms.settings.account));
        }
        if grant.name.is_empty() {
            grant.name = claimed_name;
        }
        Ok(Self::Callout {
            user: user_of(shared, grant),
            account,
            premises: terms.premises.clone(),
        })
    }

    /// Admits the client, at its login and after each change, unless the decision is out of date.
    pub(crate) fn apply(&self, connection: &Registered) {
        let Registered { shared, id, .. } = connection;
        // Under the router's lock, so that no change can come between the check and its result.
        shared.route(|router| match self.user(connection) {
            Ok(user) => router.admit(shared.now(), *id, Some(user)),
            Err(Some(error)) => router.expel(*id, error),
            Err(None) => router.close(*id, OUTDATED),
        });
    }

    /// The client's user now, or else the error that it gets, if any.
    fn user(&self, connection: &Registered) -> Result<Arc<User>, Option<&'static str>> {
        let shared = &connection.shared;
        match self {
            Self::Callout { user, account, premises } => {
                let holds = shared.gate().callout.as_ref().is_some_and(|terms| {
                    terms.premises == *premises && terms.accounts.contains(account)
                });
                holds.then(|| shared.gate().within_account(user.clone())).ok_or(None)
            }
            Self::Operator(pass) => {
                let standing = shared.authority.as_ref().ok_or(None)?.standing();
                let grant = standing.registry.review(wall_clock(), pass).map_err(|dismissal| {
                    connection.note_cause(&dismissal.cause.to_string());
                    dismissal.error
                });
                Ok(user_of(shared, grant?))
            }
        }
    }
}

fn user_of(shared: &Shared, grant: Grant) -> Arc<User> {
    let limit = |most: usize| Some(most).filter(|most| *most < usize::MAX);
    let mut user = shared.gate().user_of(&grant.account);
    user.name = grant.name;
    user.permissions = grant.permissions;
    user.max_payload = limit(grant.max_payload);
    user.max_subscriptions = limit(grant.max_subscriptions);
    user.expires = grant.lifetime.map(|lifetime| shared.now() + lifetime);
    user.labels = grant.labels;
    user.is_auth_user = grant.is_auth_user;
    Arc::new(user)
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
        jwt: text(&connect.jwt),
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
            is_leaf: own.leaf().is_some(),
            nonce: client.nonce.clone(),
            connect: options,
            tls,
            sentinel: None,
        })
    })
}
