//! Runs the import of nats-server's store between the node's start and the first client.

use std::sync::{Arc, Weak};
use std::task::{Wake, Waker};
use std::time::Duration;

use jetwake::event::ClientEvent;
use jetwake::options::AccountOptions;
use jetwake_import::{Board, Dial, Import, Pipe, Standby, Store, Target};
use jetwake_router::{ConnectionId, Role, User};

use crate::config::{ACCOUNT_NAME, Config, GLOBAL};
use crate::server::close_clients;
use crate::shared::Shared;
use crate::{LOG, ServeError, Server};

/// What a start does about nats-server's store.
pub(crate) struct Importer {
    board: Arc<Board>,
    import: Option<Import>,
    /// Whether the server admits clients afterwards.
    serves: bool,
}

impl Importer {
    /// Examines the directories, and adds the accounts that only the store has.
    pub(crate) fn prepare(config: &mut Config, serves: bool) -> Result<Self, ServeError> {
        let board = Arc::new(Board::new(&config.server_name));
        let dirs = config.store_dir.clone().zip(config.data_dir());
        let import = match dirs.filter(|_| config.jetstream.is_some()) {
            Some((store_dir, data_dir)) if store_dir != data_dir => {
                let mut target = Target::default();
                (target.store_dir, target.data_dir) = (store_dir, data_dir);
                target.server.clone_from(&config.server_name);
                target.is_clustered = config.is_clustered();
                (target.may_import, target.serves) = (config.nats_defaults || !serves, serves);
                Import::prepare(target, &board)?
            }
            Some((dir, _)) if matches!(Store::open(&dir), Ok(Some(_))) => {
                tracing::warn!(target: LOG, "{dir:?} has jetwake's data, so nats-server's store in it is not imported");
                None
            }
            _ => None,
        };
        for name in import.iter().flat_map(Import::accounts) {
            if name == GLOBAL || config.accounts.contains_key(&name) {
                continue;
            }
            let why = if !AccountOptions::is_valid_name(&name) {
                ACCOUNT_NAME
            } else if config.logins.iter().any(|login| login.account == name) {
                "expected that it has JetStream"
            } else {
                config.accounts.entry(name).or_default();
                continue;
            };
            let why = format!(
                "found streams of {name:?} in nats-server's store, {why}: correct that, or move \
                 the account's directory away"
            );
            return Err(ServeError::setting("accounts", why));
        }
        Ok(Self { board, import, serves })
    }

    /// Holds the clients back, and answers the other servers from now on.
    pub(crate) fn attach(&self, shared: &Arc<Shared>) {
        let (board, server) = (Arc::clone(&self.board), Arc::downgrade(shared));
        let answer = move |request: &[u8]| {
            if let Some((standby, shared)) = board.take_standby(request).zip(server.upgrade()) {
                stand_by(standby, Arc::clone(&board), shared);
            }
            board.answer(request)
        };
        shared.import.send_replace(Some(Arc::new(answer)));
        hold_clients(shared, self.import.is_some() || !self.serves);
        if self.import.is_some() {
            close_clients(shared);
        }
    }

    /// Imports, and then admits the clients. Dropping the future ends the import.
    pub(crate) async fn run(self, server: &mut Server) -> Result<(), ServeError> {
        let Some(import) = self.import else { return Ok(()) };
        let (running, (done, result)) = (Arc::new(()), tokio::sync::oneshot::channel());
        let local = Local { shared: Arc::clone(&server.shared), running: Arc::downgrade(&running) };
        let thread = std::thread::Builder::new().name("import".into());
        thread
            .spawn(move || done.send(import.run(&local)))
            .map_err(ServeError::io("start a thread"))?;
        tokio::select! {
            failure = server.failure() => return Err(failure),
            result = result => {
                result.map_err(|_| ServeError::setting("import", "its thread ended"))??;
            }
        }
        hold_clients(&server.shared, !self.serves);
        Ok(())
    }
}

fn hold_clients(shared: &Shared, holds: bool) {
    if *shared.importing.borrow() != holds {
        shared.with(|state| state.settings.push(ClientEvent::Importing(holds)));
        shared.importing.send_replace(holds);
    }
}

/// Keeps the clients out of a server that replaces a lost one, while the others import.
fn stand_by(standby: Standby, board: Arc<Board>, shared: Arc<Shared>) {
    let run = move || {
        // The connection ends with the server.
        let running = Arc::new(());
        let local = Local { shared: Arc::clone(&shared), running: Arc::downgrade(&running) };
        let hold = || {
            hold_clients(&shared, true);
            close_clients(&shared);
        };
        if let Err(why) = standby.run(&board, &local, hold) {
            tracing::warn!(target: LOG, "no longer waiting for the import: {why}");
        }
        hold_clients(&shared, false);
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
    pub async fn import(config: &Config) -> Result<bool, ServeError> {
        let mut quiet = Config::in_memory();
        let Config { server_name, store_dir, encryption, accounts, limits, node, .. } =
            config.clone();
        quiet = Config { server_name, store_dir, encryption, accounts, limits, node, ..quiet };
        quiet.cluster.name.clone_from(&config.cluster.name);
        let importer = Importer::prepare(&mut quiet, false)?;
        if importer.import.is_none() {
            return Ok(false);
        }
        Self::start_with(quiet, importer).await?.stop().await.map(|()| true)
    }
}

/// Connects the import's threads to the router.
#[derive(Clone)]
struct Local {
    shared: Arc<Shared>,
    /// Ends when nobody waits for the import any more.
    running: Weak<()>,
}

impl Dial for Local {
    fn dial(&self, account: Option<&str>) -> Box<dyn Pipe> {
        let mut user = User::default();
        user.role = if account.is_some() { Role::Application } else { Role::System };
        user.account = account.filter(|name| *name != GLOBAL).unwrap_or_default().into();
        let id = self.shared.with(|state| {
            let id = state.router.accept_as(self.shared.now(), user.into());
            state.register(id, &Waker::from(Arc::new(Unpark(std::thread::current()))));
            id
        });
        Box::new(LocalPipe { local: self.clone(), id })
    }

    fn max_payload(&self) -> usize {
        self.shared.with(|state| state.router.limits().max_payload)
    }
}

struct Unpark(std::thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

struct LocalPipe {
    local: Local,
    id: ConnectionId,
}

impl Pipe for LocalPipe {
    fn token(&self) -> String {
        format!("{:016x}", jetwake_net::randomness::draw())
    }

    fn send(&mut self, bytes: &[u8]) {
        let shared = &self.local.shared;
        shared.with(|state| state.router.receive(shared.now(), self.id, bytes));
    }

    fn receive(&mut self, wait: Duration) -> std::io::Result<Vec<u8>> {
        let (output, closed) = self.local.shared.with(|state| {
            let output = state.router.take_output(self.id);
            state.router.written(self.id, output.len());
            (output, state.router.connection(self.id).and_then(|it| it.closed()))
        });
        let stopped = (self.local.running.strong_count() == 0).then_some("the server stops");
        if let Some(reason) = closed.or(stopped) {
            return Err(std::io::Error::other(reason));
        } else if output.is_empty() {
            std::thread::park_timeout(wait);
        }
        Ok(output)
    }
}

impl Drop for LocalPipe {
    fn drop(&mut self) {
        self.local.shared.with(|state| state.remove(self.id));
    }
}
