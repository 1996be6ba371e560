//! Keeps a leaf connection to each hub of the configuration. Upstream: `connectToRemoteLeafNode`.

mod dial;
mod login;
pub(crate) mod tls;
pub(crate) mod url;

use std::sync::Arc;
use std::time::Duration;

use jetwake_net::internals::randomness;
use jetwake_net::internals::text::printable;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use self::dial::Outcome;
pub(crate) use self::dial::check;
pub(crate) use self::login::login_names;
use self::url::HubUrl;
use crate::LOG;
use crate::config::leaves::RemoteSettings;
use crate::shared::Shared;

/// The time after which the log repeats a failure that lasts.
const REPEAT: Duration = Duration::from_mins(1);
/// The reason for which a reload closes a connection.
pub(crate) const REMOVED: &str = "Remote Removed";

/// A remote in `/varz`, without its credentials.
pub(crate) fn describe(remote: &RemoteSettings) -> Value {
    let urls: Vec<_> = remote.urls.iter().map(HubUrl::to_string).collect();
    let mut entry = json!({ "local_account": remote.account, "urls": urls });
    for (key, list) in [("exports", &remote.deny_exports), ("imports", &remote.deny_imports)] {
        if !list.is_empty() {
            entry["deny"][key] = json!(list);
        }
    }
    entry
}

/// Follows the remotes of each reload. Once the server no longer `accepts`, no connection is made again.
pub(crate) async fn supervise(shared: Arc<Shared>, accepts: watch::Receiver<bool>) {
    // A hub's requests must not meet a store that is incomplete.
    let _ = shared.importing.subscribe().wait_for(|importing| !importing).await;
    let mut gates = shared.gate.subscribe();
    // Dropping a sender ends its remote.
    let mut running: Vec<(RemoteSettings, watch::Sender<()>)> = Vec::new();
    loop {
        let gate = Arc::clone(&gates.borrow_and_update());
        running.retain(|(settings, _)| gate.leaves.settings.remotes.contains(settings));
        for settings in &gate.leaves.settings.remotes {
            if running.iter().all(|(known, _)| known != settings) {
                let (sender, removed) = watch::channel(());
                tokio::spawn(Remote::new(&shared, settings).run(removed, accepts.clone()));
                running.push((settings.clone(), sender));
            }
        }
        drop(gate);
        if gates.changed().await.is_err() {
            return;
        }
    }
}

/// One remote, between its connections.
struct Remote {
    shared: Arc<Shared>,
    settings: RemoteSettings,
    /// The addresses in the order of the next attempts.
    turns: Vec<HubUrl>,
    /// Whether a server of the hub has required TLS. The credentials then go to none without it.
    has_required_tls: bool,
    /// The last failure that the log has had for each of them, and its time.
    logged: Vec<(HubUrl, String, Instant)>,
}

impl Remote {
    fn new(shared: &Arc<Shared>, settings: &RemoteSettings) -> Self {
        let mut turns = settings.urls.clone();
        if !settings.keeps_order {
            turns.sort_by_cached_key(|_| randomness::draw());
        }
        Self {
            shared: Arc::clone(shared),
            settings: settings.clone(),
            turns,
            has_required_tls: false,
            logged: Vec::new(),
        }
    }

    async fn run(mut self, mut removed: watch::Receiver<()>, accepts: watch::Receiver<bool>) {
        while accepts.has_changed().is_ok() && *accepts.borrow() {
            let url = self.turns[0].clone();
            self.turns.rotate_left(1);
            let Self { shared, settings, has_required_tls, .. } = &mut self;
            let outcome =
                Box::pin(dial::attempt(shared, settings, &url, has_required_tls, &mut removed))
                    .await;
            let pause = self.follow(&url, outcome);
            tokio::select! {
                biased;
                _ = removed.changed() => return,
                () = sleep(pause) => {}
            }
        }
    }

    /// Learns from an attempt, and returns the pause before the next.
    fn follow(
        &mut self,
        url: &HubUrl,
        Outcome { failure, discovered, retry_delay }: Outcome,
    ) -> Duration {
        if !discovered.is_empty() && !self.settings.ignores_discovered {
            let discovered: Vec<_> =
                discovered.iter().filter_map(|address| url.with_address(address)).collect();
            let is_known =
                |known: &HubUrl| discovered.iter().any(|found| found.has_address_of(known));
            self.turns.retain(|known| self.settings.urls.contains(known) || is_known(known));
            for found in discovered {
                if !self.turns.iter().any(|known| known.has_address_of(&found)) {
                    self.turns.insert(0, found);
                }
            }
        }
        match failure {
            Some(why) => self.log(url, why),
            None => self.logged.clear(),
        }
        // The leaves of a hub that restarts must not all return at once.
        let reconnect = self.shared.gate().leaves.settings.reconnect;
        retry_delay.max(reconnect + reconnect.mul_f64(f64::from(randomness::draw() as u8) / 512.0))
    }

    fn log(&mut self, url: &HubUrl, why: String) {
        self.logged.retain(|(_, _, time)| time.elapsed() < REPEAT);
        if !self.logged.iter().any(|(known, text, _)| (known, text) == (url, &why)) {
            let account = &self.settings.account;
            tracing::warn!(target: LOG, "cannot connect to the hub {url} for account {account}: {}", printable(&why));
            self.logged.push((url.clone(), why, Instant::now()));
        }
    }
}
