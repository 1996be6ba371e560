//! Runs the import of nats-server's store between the node's start and the first client.

mod convert;
mod dial;
mod rehearsal;

use std::sync::Arc;

use jetwake::event::ClientEvent;
use jetwake::ids::ByteCount;
use jetwake::options::AccountOptions;
use jetwake_import::internals::{Board, Import, Standby, Store, Target};
use jetwake_tokio::internals::capacity;
use jetwake_tokio::settings::ServerConfig;

use self::dial::Local;
use crate::config::{ACCOUNT_NAME, Config, GLOBAL};
use crate::server::close_clients;
use crate::shared::Shared;
use crate::{LOG, ServeError, Server};

/// The capacity of a node while it imports: nats-server also keeps what exceeds a lowered `max_file_store`.
const UNLIMITED: ByteCount = ByteCount::new(1 << 60);

/// What a start does about nats-server's store.
pub(crate) struct Importer {
    board: Arc<Board>,
    import: Option<Import>,
    hold: Hold,
    /// Whether the server admits clients afterwards.
    serves: bool,
}

/// The import's view of a configuration, unless jetwake's files are in the `store_dir` itself.
fn target(config: &Config, serves: bool) -> Option<Target> {
    let dirs = config.store_dir.clone().zip(config.data_dir());
    let mut target = Target::default();
    (target.store_dir, target.data_dir) = dirs.filter(|(store, data)| store != data)?;
    target.server.clone_from(&config.server_name);
    (target.is_clustered, target.keys) = (config.is_clustered(), config.keys.of_store());
    (target.may_import, target.serves) = (config.nats_defaults || !serves, serves);
    Some(target)
}

/// Adds the accounts that only the store has. Returns the faults of those that cannot have JetStream.
fn add_accounts(config: &mut Config, names: impl Iterator<Item = String>) -> Vec<ServeError> {
    let mut faults = Vec::new();
    for name in names.filter(|name| name != GLOBAL) {
        let why = if config.accounts.contains_key(&name) {
            continue;
        } else if !AccountOptions::is_valid_name(&name) {
            ACCOUNT_NAME
        } else if config.logins.iter().any(|login| login.account == name)
            || config.callout_accounts().contains(&*name)
        {
            "expected that it has JetStream"
        } else {
            if config.has_logins() && config.operator.is_none() {
                tracing::warn!(target: LOG, "nats-server's store has streams of the account {name:?}, which the configuration lacks: no client can use them");
            }
            config.accounts.entry(name).or_default();
            continue;
        };
        let why = format!(
            "found streams of {name:?} in nats-server's store, {why}: correct that, or move \
             the account's directory away"
        );
        faults.push(ServeError::setting("accounts", why));
    }
    faults
}

impl Importer {
    /// Examines the directories, and adds the accounts that only the store has.
    pub(crate) fn prepare(config: &mut Config, serves: bool) -> Result<Self, ServeError> {
        let board = Arc::new(Board::new(&config.server_name));
        let import = match (target(config, serves), &config.store_dir) {
            _ if config.jetstream.is_none() => None,
            (Some(target), _) => Import::prepare(target, &board)?,
            (None, Some(dir)) if matches!(Store::open(dir), Ok(Some(_))) => {
                tracing::warn!(target: LOG, "{dir:?} has jetwake's data, so nats-server's store in it is not imported");
                None
            }
            _ => None,
        };
        let faults = add_accounts(config, import.iter().flat_map(Import::accounts));
        faults.into_iter().next().map_or(Ok(()), Err)?;
        config.check_clients()?;
        Ok(Self { board, import, hold: Hold(config.node_config()?.map(Arc::new)), serves })
    }

    /// Holds the clients back, and answers the other servers from now on.
    pub(crate) fn attach(&self, shared: &Arc<Shared>) {
        let (board, server, hold) =
            (Arc::clone(&self.board), Arc::downgrade(shared), self.hold.clone());
        let answer = move |request: &[u8]| {
            if let Some((standby, shared)) = board.take_standby(request).zip(server.upgrade()) {
                stand_by(standby, Arc::clone(&board), shared, hold.clone());
            }
            board.answer(request)
        };
        shared.import.send_replace(Some(Arc::new(answer)));
        shared.importing.send_replace(false);
        if self.import.as_ref().is_some_and(Import::has_store) || !self.serves {
            self.hold.begin(shared);
        }
    }

    /// Imports, and then admits the clients. Dropping the future ends the import.
    pub(crate) async fn run(self, server: &mut Server) -> Result<(), ServeError> {
        let Some(import) = self.import else { return Ok(()) };
        let holds = import.has_store() && self.serves;
        with_connections(server, move |local| import.run(local)).await??;
        if holds {
            self.hold.end(&server.shared);
        }
        Ok(())
    }
}

/// Runs blocking work that connects to the server. Dropping the future closes those connections.
async fn with_connections<T: Send + 'static>(
    server: &mut Server,
    work: impl FnOnce(&Local) -> T + Send + 'static,
) -> Result<T, ServeError> {
    let (running, (done, result)) = (Arc::new(()), tokio::sync::oneshot::channel());
    let local = Local { shared: Arc::clone(&server.shared), running: Arc::downgrade(&running) };
    let thread = std::thread::Builder::new().name("import".into());
    thread.spawn(move || done.send(work(&local))).map_err(ServeError::io("start a thread"))?;
    tokio::select! {
        failure = server.failure() => Err(failure),
        result = result => result.map_err(|_| ServeError::setting("import", "its thread ended")),
    }
}

/// Keeps the clients out during an import, and lifts the limits of the node with these settings.
#[derive(Clone)]
struct Hold(Option<Arc<ServerConfig>>);

impl Hold {
    fn begin(&self, shared: &Shared) {
        self.set(shared, true);
        close_clients(shared);
    }

    fn end(&self, shared: &Shared) {
        if *shared.importing.borrow() {
            self.set(shared, false);
        }
    }

    fn set(&self, shared: &Shared, holds: bool) {
        let capacity = self.0.as_ref().and_then(|node| capacity(node)).map(|mut capacity| {
            capacity.disk = if holds { UNLIMITED } else { capacity.disk };
            ClientEvent::Capacity(capacity.into())
        });
        shared.with(|state| {
            state.settings.extend(capacity.into_iter().chain([ClientEvent::Importing(holds)]))
        });
        shared.importing.send_replace(holds);
    }
}

/// Keeps the clients out of a server that replaces a lost one, while the others import.
fn stand_by(standby: Standby, board: Arc<Board>, shared: Arc<Shared>, hold: Hold) {
    let run = move || {
        // The connection ends with the server.
        let running = Arc::new(());
        let local = Local { shared: Arc::clone(&shared), running: Arc::downgrade(&running) };
        if let Err(why) = standby.run(&board, &local, || hold.begin(&shared)) {
            tracing::warn!(target: LOG, "no longer waiting for the import: {why}");
        }
        hold.end(&shared);
    };
    if let Err(why) = std::thread::Builder::new().name("import".into()).spawn(run) {
        tracing::warn!(target: LOG, "cannot wait for the import: {why}");
    }
}

impl Server {
    /// Imports the store of a single, stopped nats-server in `store_dir`, and serves no client.
    /// Returns whether there was anything to do.
    ///
    /// # Errors
    /// [`ServeError`] names the file, stream or setting that prevents the import.
    pub(crate) async fn import(config: &Config) -> Result<bool, ServeError> {
        let mut quiet = without_listeners(config);
        let importer = Importer::prepare(&mut quiet, false)?;
        if importer.import.is_none() {
            return Ok(false);
        }
        Self::start_with(quiet, importer).await?.stop().await.map(|()| true)
    }
}

/// A single server with the directory, the keys and the limits of a configuration.
fn without_listeners(config: &Config) -> Config {
    let Config {
        server_name,
        store_dir,
        encryption,
        keys,
        accounts,
        limits,
        timers,
        node_limits,
        has_message_limit,
        max_memory,
        ..
    } = config.clone();
    let mut quiet = Config {
        server_name,
        store_dir,
        encryption,
        keys,
        accounts,
        limits,
        timers,
        node_limits,
        has_message_limit,
        max_memory,
        ..Config::in_memory()
    };
    quiet.cluster.name.clone_from(&config.cluster.name);
    quiet
}
