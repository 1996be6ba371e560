//! The data of the status page: surveys all servers, and keeps the latest overview.
//!
//! Invariant: a survey runs only for a request, one at a time, and the node then rests for several
//! times as long, however many browsers ask.

pub(crate) mod accounts;
mod overview;
pub(crate) mod report;
mod view;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};

use self::overview::{Overview, Survey};
use self::report::{Placed, Report};
use crate::inspector::{Extent, Inspector, off_thread};
use crate::probe::{Infos, Purpose};

pub(crate) const PAGE: &str = include_str!("status/page.html");

/// The pause after a survey, as a multiple of this server's time for it, and its bounds.
const REST_FACTOR: u32 = 9;
const MIN_REST: Duration = Duration::from_millis(1500);
const MAX_REST: Duration = Duration::from_secs(30);
/// The time that another server has for its report, beyond three times this server's.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
const PEER_POLL: Duration = Duration::from_millis(10);
/// The age from which an overview is neither shown nor used for rates.
const MAX_AGE: Duration = Duration::from_secs(90);
/// The time that a request waits for a survey, with and without an earlier overview.
const SHORT_WAIT: Duration = Duration::from_millis(500);
const LONG_WAIT: Duration = Duration::from_secs(8);

/// The way to the other servers' [reports](Inspector::report).
pub trait Peers: Send + Sync {
    /// Asks every server that is connected, and returns their names.
    fn ask(&self) -> Vec<String>;
    /// Takes a server's report; `None` if the connection is lost.
    fn poll(&self, server: &str) -> Poll<Option<Vec<u8>>>;
}

#[derive(Default)]
pub(crate) struct Surveyor {
    latest: watch::Sender<Option<Arc<Overview>>>,
    /// Locked during a survey and the rest after it.
    turn: Arc<Mutex<()>>,
}

impl Surveyor {
    fn recent(&self) -> Option<Arc<Overview>> {
        self.latest.borrow().clone().filter(|it| it.at.elapsed() < MAX_AGE)
    }

    /// The part of the overview that the options select.
    pub(crate) async fn statusz(
        &self,
        inspector: &Inspector,
        options: &Value,
    ) -> Result<Value, String> {
        let (mut changes, previous) = (self.latest.subscribe(), self.recent());
        let mut wait = if previous.is_some() { Duration::ZERO } else { LONG_WAIT };
        if let Ok(turn) = Arc::clone(&self.turn).try_lock_owned() {
            let (inspector, latest) = (inspector.clone(), self.latest.clone());
            // A task of its own, because it may outlast the request.
            tokio::spawn(async move {
                let survey = survey(&inspector).await;
                let rest = (survey.took * REST_FACTOR).clamp(MIN_REST, MAX_REST);
                let overview = off_thread(move || Overview::new(survey, previous.as_deref())).await;
                latest.send_replace(overview.ok().map(Arc::new));
                sleep(rest).await;
                drop(turn);
            });
            wait = wait.max(SHORT_WAIT);
        }
        let _ = timeout(wait, changes.changed()).await;
        let overview = self.recent().ok_or("the servers have not reported yet\n")?;
        Ok(view::select(&overview, &inspector.about(), options))
    }
}

async fn survey(inspector: &Inspector) -> Survey {
    let about = inspector.about();
    let (at, peers) = (Instant::now(), about.peers.as_deref());
    let asked = peers.map(Peers::ask).unwrap_or_default();
    let own = inspector.own_report().await;
    let placed =
        if peers.is_some() && own.is_complete { inspector.placed(at).await } else { Vec::new() };
    let took = at.elapsed();
    let mut reports = BTreeMap::from([(about.name.clone(), Some(own))]);
    'servers: for name in asked {
        let poll = || peers.map_or(Poll::Ready(None), |peers| peers.poll(&name));
        let bytes = loop {
            match poll() {
                Poll::Pending if at.elapsed() < 3 * took + PEER_TIMEOUT => sleep(PEER_POLL).await,
                Poll::Pending => break None,
                Poll::Ready(None) => continue 'servers,
                Poll::Ready(bytes) => break bytes,
            }
        };
        let report = off_thread(move || serde_json::from_slice(&bytes?).ok()).await;
        reports.insert(name, report.ok().flatten());
    }
    Survey {
        at,
        took,
        reports,
        placed,
        asks_others: peers.is_some(),
        limits: about.accounts.clone(),
    }
}

impl Inspector {
    /// This server's part of another's status page.
    pub async fn report(&self) -> Vec<u8> {
        let report = self.own_report().await;
        let encoded = off_thread(move || serde_json::to_vec(&report.abridged()).ok()).await;
        encoded.ok().flatten().unwrap_or_default()
    }

    async fn own_report(&self) -> Report {
        let mut report = Report::of_process(self);
        if self.about().disabled {
            return report;
        }
        let complete = async {
            let mut report = report.clone();
            let health = self.probe(Purpose::Health).await?.health;
            report.problems.extend(health.problems.into_iter().chain(health.warnings));
            self.describe(Extent::Replicas(Infos::All), move |sample| report.with_replicas(sample))
                .await
        };
        complete.await.unwrap_or_else(|why| {
            report.problems.push(why.trim_end().into());
            report
        })
    }

    /// The meta group's assignments, without those that the reports since `start` may lack.
    async fn placed(&self, start: Instant) -> Vec<Placed> {
        let mut all = Vec::new();
        while let Ok(sample) = self.ask(Purpose::Assignments { from: all.len() }).await
            && !sample.placed.is_empty()
        {
            all.extend(sample.placed);
        }
        let least = start.elapsed() + report::STARTUP_GRACE;
        all.retain(|it| it.age >= least);
        all
    }
}
