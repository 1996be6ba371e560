//! Delegates logins to a callout service. `jetwake-auth` makes the requests and judges the responses.

pub(crate) mod admission;
pub(crate) mod link;
pub(crate) mod terms;

use std::path::Path;
use std::sync::Arc;

use jetwake_auth::{Applicant, Callout, Grant, Zone};
use ring::rand::{SecureRandom, SystemRandom};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout_at};

use self::link::{Question, Response};
use self::terms::Terms;
use crate::aside;
use crate::config::Config;
use crate::error::ServeError;
use crate::shared::wall_clock;

/// Maximum requests that wait for the link. Further logins wait for room, until their time-out.
const MAX_QUEUED: usize = 256;

/// The reason why a login has no grant.
pub(crate) enum Failure {
    /// The client is refused, for this cause.
    Refused(String),
    /// This server can ask nobody, for example because it stops. The client should try again.
    Unavailable,
}

/// The callout service, as logins see it. It stays the same while the server runs.
pub(crate) struct Service {
    callout: Arc<Callout>,
    questions: mpsc::Sender<Question>,
}

impl Service {
    /// Creates the server's keys, if it has a callout. The receiver is for [`link::run`].
    pub(crate) fn new(
        config: &Config,
    ) -> Result<Option<(Self, mpsc::Receiver<Question>)>, ServeError> {
        let Some(settings) = config.callout_settings() else { return Ok(None) };
        let (Some(signing_seed), Some(curve_seed)) = (random_bytes(), random_bytes()) else {
            return Err(ServeError::setting("auth_callout", "the system has no randomness"));
        };
        let callout = Callout::new(settings.clone(), [signing_seed, curve_seed], local_zone());
        let (questions, receiver) = mpsc::channel(MAX_QUEUED);
        Ok(Some((Self { callout: Arc::new(callout), questions }, receiver)))
    }

    pub(crate) fn server_id(&self) -> String {
        self.callout.server_id().to_string()
    }

    /// Asks about a client. All cryptography runs [aside].
    pub(crate) async fn ask(
        &self,
        terms: &Arc<Terms>,
        applicant: Applicant,
    ) -> Result<Grant, Failure> {
        let random = random_bytes().zip(random_bytes()).ok_or(Failure::Unavailable)?;
        let (callout, own_terms) = (Arc::clone(&self.callout), Arc::clone(terms));
        let (request, applicant) = aside::compute(move || {
            let Terms { timeout, server, .. } = &*own_terms;
            (callout.request(wall_clock(), *timeout, server, &applicant, random), applicant)
        })
        .await
        .map_err(|_| Failure::Unavailable)?;
        let (user_key, (respond, response)) = (request.user_key, oneshot::channel());
        let deadline = Instant::now() + terms.timeout;
        let exchange = async {
            self.questions.send(Question { request, respond }).await.ok()?;
            response.await.ok()
        };
        let response = match timeout_at(deadline, exchange).await {
            Ok(Some(Response::Payload(payload))) => payload,
            Ok(Some(Response::NoResponders)) => {
                // Libraries give up after repeated refusals, so the service gets time to reconnect.
                sleep_until(deadline).await;
                let account = &self.callout.settings().account;
                return Err(Failure::Refused(format!("no service listens in account {account:?}")));
            }
            Ok(None) => return Err(Failure::Unavailable),
            Err(_) => return Err(Failure::Refused(format!("no response in {:?}", terms.timeout))),
        };
        let callout = Arc::clone(&self.callout);
        let judge = move || callout.judge(wall_clock(), &applicant, user_key, &response);
        let verdict = aside::compute(judge).await.map_err(|_| Failure::Unavailable)?;
        verdict.map_err(|refusal| Failure::Refused(refusal.to_string()))
    }
}

fn random_bytes<const N: usize>() -> Option<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).ok().map(|()| bytes)
}

/// The zone of this process, as Go finds it.
fn local_zone() -> Zone {
    let variable = std::env::var("TZ").unwrap_or_else(|_| "/etc/localtime".into());
    let name = variable.strip_prefix(':').unwrap_or(&variable);
    let zone = match Path::new(name).is_absolute() {
        true => std::fs::read(name).ok().and_then(|file| Zone::from_tzif(&file)),
        false => Zone::named(name),
    };
    zone.unwrap_or(Zone::UTC)
}
