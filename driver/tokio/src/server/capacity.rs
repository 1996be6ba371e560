//! Raises the default `max_file_store` of a running server when its disk gains space.
//!
//! The default depends on the free space, so a start on a full disk finds almost none. It is never
//! lowered here: the disk itself refuses publishes when other programs fill it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jetwake::event::{ClientEvent, Event};
use jetwake::ids::ByteCount;
use jetwake::options::ServerOptions;
use tokio::sync::mpsc::WeakUnboundedSender;

use super::LOG;
use crate::settings::ServerConfig;
use crate::settings::capacity::capacity;

/// The interval at which the free space is checked.
const INTERVAL: Duration = Duration::from_secs(1);
/// Gains below this fraction of the capacity are ignored.
const MIN_GAIN: u64 = 8;

/// The settings that the watching thread follows.
#[derive(Clone)]
pub(super) struct CapacityWatch(Arc<Mutex<Arc<ServerConfig>>>);

impl CapacityWatch {
    /// Starts a thread, which ends after the node.
    pub(super) fn start(
        config: &ServerConfig,
        offered: &ServerOptions,
        events: WeakUnboundedSender<Event>,
    ) -> Self {
        let config = Arc::new(config.clone());
        let this = Self(Arc::new(Mutex::new(config.clone())));
        let mut watcher = Watcher {
            latest: this.clone(),
            config,
            events,
            offered: offered.disk.get(),
            least_free: 0,
        };
        let watch = move || {
            while watcher.events.strong_count() > 0 {
                watcher.check();
                std::thread::sleep(INTERVAL);
            }
        };
        if let Err(error) = std::thread::Builder::new().name("disk-capacity".into()).spawn(watch) {
            tracing::warn!(target: LOG, "the default max_file_store will not follow the disk: cannot start a thread: {error}");
        }
        this
    }

    /// Call it before the node gets the capacity of these settings.
    pub(super) fn reload(&self, config: &ServerConfig) {
        let mut latest = self.lock();
        let mut config = config.clone();
        // Only a restart changes the directory and the budget.
        config.max_memory = latest.max_memory;
        config.dir.clone_from(&latest.dir);
        *latest = Arc::new(config);
    }

    fn lock(&self) -> MutexGuard<'_, Arc<ServerConfig>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Watcher {
    latest: CapacityWatch,
    config: Arc<ServerConfig>,
    events: WeakUnboundedSender<Event>,
    /// The bytes that the node offers at least.
    offered: u64,
    /// The least free space since the directory was measured, which takes a call for each file.
    least_free: u64,
}

impl Watcher {
    fn check(&mut self) {
        let config = self.latest.lock().clone();
        if config.jetstream.as_ref().is_none_or(|it| it.max_file_store.is_some()) {
            return;
        }
        let Ok(space) = rustix::fs::statvfs(&config.dir) else { return };
        let free = space.f_bavail.saturating_mul(space.f_frsize);
        // A reload may have measured the disk again, at a moment when it was full.
        let is_reloaded = !Arc::ptr_eq(&config, &self.config);
        self.least_free = self.least_free.min(free);
        if !is_reloaded && free - self.least_free <= self.offered / MIN_GAIN {
            return;
        }
        self.least_free = free;
        let Some(mut server) = capacity(&config) else { return };
        let was_default =
            self.config.jetstream.as_ref().is_some_and(|it| it.max_file_store.is_none());
        let has_gained = server.disk.get().saturating_sub(self.offered) > self.offered / MIN_GAIN;
        if has_gained || !was_default {
            self.offered = server.disk.get();
            tracing::info!(target: LOG, "the default max_file_store is now {} bytes", self.offered);
        } else if !is_reloaded {
            return;
        }
        server.disk = ByteCount::new(self.offered);
        // The lock keeps these settings from overtaking those of a reload.
        let latest = self.latest.lock();
        if let Some(events) = self.events.upgrade().filter(|_| Arc::ptr_eq(&latest, &config)) {
            // Sending fails only after the loop has ended.
            let _ = events.send(Event::Client(ClientEvent::Capacity(server.into())));
        }
        self.config = config;
    }
}
