//! Delegates logins to a callout service. `jetwake-auth` makes the requests and judges the responses.

mod link;
pub(crate) mod terms;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use jetwake_auth::internals::{
    Applicant, Callout, CalloutSettings, KeyKind, PublicKey, SigningKey, Zone,
};
use ring::rand::{SecureRandom, SystemRandom};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout_at};

use self::link::Question;
use crate::admission::Failure;
use crate::aside;
use crate::config::Config;
use crate::error::ServeError;
use crate::shared::{Shared, wall_clock};

/// Maximum requests that wait for a link. Further logins wait for room, until their time-out.
const MAX_QUEUED: usize = 256;

/// The callout services, as logins see them: the configuration's, or one for each account that has one.
pub(crate) struct Services {
    /// The seeds of the server's signing key and curve key.
    seeds: [[u8; 32]; 2],
    /// The zone for the `times` of users that name none.
    pub(crate) zone: Zone,
    /// By account. A line begins with the first login that needs it.
    lines: Mutex<BTreeMap<String, Line>>,
}

/// The way to one service.
#[derive(Clone)]
struct Line {
    callout: Arc<Callout>,
    questions: mpsc::Sender<Question>,
}

/// A service's first response, which is yet to be judged.
pub(crate) struct Answer {
    pub(crate) callout: Arc<Callout>,
    pub(crate) applicant: Applicant,
    pub(crate) user_key: PublicKey,
    pub(crate) payload: Vec<u8>,
}

impl Services {
    /// Creates the server's keys, if it may have a callout.
    pub(crate) fn new(config: &Config) -> Result<Option<Self>, ServeError> {
        if !config.has_unlisted_users() {
            return Ok(None);
        }
        let (Some(signing_seed), Some(curve_seed)) = (random_bytes(), random_bytes()) else {
            return Err(ServeError::setting("auth_callout", "the system has no randomness"));
        };
        Ok(Some(Self {
            seeds: [signing_seed, curve_seed],
            zone: local_zone(),
            lines: Mutex::default(),
        }))
    }

    pub(crate) fn server_id(&self) -> String {
        SigningKey::new(KeyKind::Server, &self.seeds[0]).public().to_string()
    }

    fn lines(&self) -> MutexGuard<'_, BTreeMap<String, Line>> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn line(
        &self,
        shared: &Arc<Shared>,
        settings: &CalloutSettings,
    ) -> Result<Line, Failure> {
        let open = |lines: &BTreeMap<String, Line>| {
            lines.get(&settings.account).filter(|line| !line.questions.is_closed()).cloned()
        };
        let known = open(&self.lines());
        if let Some(line) = known.filter(|line| line.callout.settings() == settings) {
            return Ok(line);
        }
        let (own, seeds, zone) = (settings.clone(), self.seeds, self.zone.clone());
        let callout = aside::compute(move || Arc::new(Callout::new(own, seeds, zone))).await?;
        let user = shared.gate().user_of(&settings.account);
        let mut lines = self.lines();
        let questions = open(&lines).map(|line| line.questions).unwrap_or_else(|| {
            let (questions, receiver) = mpsc::channel(MAX_QUEUED);
            tokio::spawn(link::run(Arc::clone(shared), user, receiver));
            questions
        });
        let line = Line { callout, questions };
        lines.insert(settings.account.clone(), line.clone());
        Ok(line)
    }

    /// Asks a service about a client. All cryptography runs [aside].
    pub(crate) async fn ask(
        &self,
        shared: &Arc<Shared>,
        settings: &CalloutSettings,
        applicant: Applicant,
    ) -> Result<Answer, Failure> {
        let Line { callout, questions } = self.line(shared, settings).await?;
        let random = random_bytes().zip(random_bytes()).ok_or(Failure::Unavailable)?;
        let (own, gate) = (Arc::clone(&callout), shared.gate());
        let timeout = gate.asker.timeout;
        let (request, applicant) = aside::compute(move || {
            (own.request(wall_clock(), timeout, &gate.asker.server, &applicant, random), applicant)
        })
        .await?;
        let (user_key, (respond, response)) = (request.user_key, oneshot::channel());
        let deadline = Instant::now() + timeout;
        let exchange = async {
            questions.send(Question { request, respond }).await.ok()?;
            response.await.ok()
        };
        let refuse = |cause: &dyn std::fmt::Display| {
            Failure::Refused(cause.to_string()).of_callout(&settings.account)
        };
        let payload = match timeout_at(deadline, exchange).await {
            Ok(Some(response)) if response.is_no_responders() => {
                // Libraries give up after repeated refusals, so the service gets time to reconnect.
                sleep_until(deadline).await;
                return Err(refuse(&format_args!(
                    "no service listens in account {:?}",
                    settings.account
                )));
            }
            Ok(Some(response)) => response.payload,
            Ok(None) => return Err(Failure::Unavailable),
            Err(_) => return Err(refuse(&format_args!("no response in {timeout:?}"))),
        };
        Ok(Answer { callout, applicant, user_key, payload })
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
