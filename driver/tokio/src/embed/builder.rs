//! Assembles a server with an application's state machines.

use std::marker::PhantomData;
use std::path::PathBuf;
use std::sync::Arc;

use jetwake::config::{ConfigError, GroupConfig, GroupKind};
use jetwake::event::{Address, Event};
use jetwake::ids::GroupName;
use jetwake::machine::{Directory, DurableMachine, MachineError, check_name, kind_tag};
use tokio::sync::mpsc;

use super::cluster::DIRECTORY_GROUP;
use super::host::Opener;
use super::network::OwnNetwork;
use super::{ClusterHandle, Groups, Hub, MachineHandle, Network, NetworkInput, Replica};
use crate::client::META_GROUP;
use crate::runtime::Storage;
use crate::server::extension::Extension;
use crate::server::{Server, StartError, StorageServer};
use crate::settings::ServerConfig;
use crate::settings::check::check;
use crate::transport::PeerTransport;

/// Assembles a [`Server`] that replicates state machines beside the streams of its settings.
///
/// A state machine runs on the node's event loop, where it must not block, unless the method that adds
/// it names a thread. A slow one on a thread delays only its own replica.
pub struct Builder {
    config: ServerConfig,
    hub: Hub,
    /// The result of [`initial_members`](Self::initial_members).
    members: Option<Vec<String>>,
}

impl Builder {
    /// Starts from a server's settings, which it validates at the start.
    pub fn new(config: ServerConfig) -> Self {
        Self { config: config.without_own_address(), hub: Hub::default(), members: None }
    }

    /// Names the initial members of the meta group, and of the groups that are added after this call.
    /// The default is `jetstream.servers` if that is set, and otherwise this server and its peers. A
    /// server that is not among them waits for [`ClusterHandle::add_server`].
    ///
    /// # Errors
    /// [`ConfigError`] if there are none, or one is neither this server nor a peer.
    pub fn initial_members(
        &mut self,
        members: impl IntoIterator<Item: Into<String>>,
    ) -> Result<&mut Self, ConfigError> {
        let members = members.into_iter().map(Into::into).collect::<Vec<_>>();
        self.check_members(&members).map_err(|why| ConfigError { field: "members".into(), why })?;
        self.members = Some(members);
        Ok(self)
    }

    /// Adds a group on the [initial members](Self::initial_members). A
    /// [`StateMachine`](jetwake::machine::StateMachine) must be empty: the node restores its state from
    /// the disk.
    ///
    /// # Errors
    /// [`ConfigError`] if `name` is invalid or taken.
    pub fn machine<M>(&mut self, name: &str, machine: M) -> Result<MachineHandle<M>, ConfigError>
    where
        M: DurableMachine<Output: Send> + Send + 'static,
    {
        self.add(name, self.default_members(), Opener::new(false, |_| Ok(machine)))
    }

    /// Like [`machine`](Self::machine), with the names of this group's initial members. A server that
    /// is not among them waits for [`add_member`](super::GroupHandle::add_member). Once a group
    /// exists, its log decides who its members are.
    ///
    /// # Errors
    /// [`ConfigError`] if `name` is invalid or taken, there are no members, or one is neither this
    /// server nor a peer.
    pub fn machine_with_members<M>(
        &mut self,
        name: &str,
        members: impl IntoIterator<Item: Into<String>>,
        machine: M,
    ) -> Result<MachineHandle<M>, ConfigError>
    where
        M: DurableMachine<Output: Send> + Send + 'static,
    {
        let members = members.into_iter().map(Into::into).collect();
        self.add(name, members, Opener::new(false, |_| Ok(machine)))
    }

    /// Like [`machine`](Self::machine), on a thread of its own, where `open` creates the state machine.
    /// An error of `open` halts the replica.
    ///
    /// # Errors
    /// [`ConfigError`] if `name` is invalid or taken.
    pub fn machine_on_thread<M>(
        &mut self,
        name: &str,
        open: impl FnOnce(&Replica) -> Result<M, MachineError> + Send + 'static,
    ) -> Result<MachineHandle<M>, ConfigError>
    where
        M: DurableMachine<Output: Send> + Send + 'static,
    {
        self.add(name, self.default_members(), Opener::new(true, open))
    }

    /// Registers a kind of state machine, whose groups are created at run time, and enables the meta
    /// group. `open` creates the state machine of each replica that is placed on this server, also
    /// after a restart. An error of `open` halts that replica.
    ///
    /// # Errors
    /// [`ConfigError`] if `kind` is [invalid](check_name) or taken.
    pub fn kind<M>(
        &mut self,
        kind: &str,
        open: impl Fn(&Replica) -> Result<M, MachineError> + Send + Sync + 'static,
    ) -> Result<Groups<M>, ConfigError>
    where
        M: DurableMachine<Output: Send> + Send + 'static,
    {
        self.add_kind(kind, false, open)
    }

    /// Like [`kind`](Self::kind), with a thread for each replica.
    ///
    /// # Errors
    /// [`ConfigError`] if `kind` is [invalid](check_name) or taken.
    pub fn kind_on_threads<M>(
        &mut self,
        kind: &str,
        open: impl Fn(&Replica) -> Result<M, MachineError> + Send + Sync + 'static,
    ) -> Result<Groups<M>, ConfigError>
    where
        M: DurableMachine<Output: Send> + Send + 'static,
    {
        self.add_kind(kind, true, open)
    }

    /// Replicates the servers' addresses in a group named `_servers_`, and returns the handle that adds
    /// and removes servers. Call it on every server.
    ///
    /// # Errors
    /// [`ConfigError`] if it was called before.
    pub fn cluster(&mut self) -> Result<ClusterHandle, ConfigError> {
        let directory = self.machine(DIRECTORY_GROUP, Directory::default())?;
        Ok(ClusterHandle { directory, meta: self.hub.handle(META_GROUP) })
    }

    /// Reaches the peers through the application's own transport. The server then listens on no
    /// address, and uses only the names of the peers in its settings.
    pub fn network(&mut self, network: impl Network) -> NetworkInput {
        let (network, input) = OwnNetwork::new(network);
        self.config.transport = PeerTransport::External;
        self.hub.network = Some(network);
        input
    }

    /// Records the run in a trace file.
    pub fn trace(&mut self, path: impl Into<PathBuf>) -> &mut Self {
        self.config.trace = Some(path.into());
        self
    }

    /// Starts the server, like [`Server::start_with`]. The handles work once it runs.
    ///
    /// # Errors
    /// [`StartError`] names the field, file or address that prevents the start.
    pub async fn start(self) -> Result<Server, StartError> {
        let Self { config, hub, .. } = self.finish()?;
        Server::compiled(config, hub, Extension::default()).await
    }

    /// Like [`start`](Self::start), with the application's storage in place of the data directory.
    /// `events` carries the storage's results. It gets an [`OpenGroup`](jetwake::Command::OpenGroup) for
    /// every group, also for the configured ones.
    ///
    /// # Errors
    /// [`StartError`] names the field, file or address that prevents the start. NATS clients are not
    /// available.
    pub async fn start_with_storage<S: Storage>(
        self,
        storage: S,
        events: mpsc::UnboundedReceiver<Event>,
    ) -> Result<StorageServer<S>, StartError> {
        let Self { config, hub, .. } = self.finish()?;
        if config.nats_clients.is_some() {
            let why = "not available with the application's own storage".into();
            return Err(ConfigError { field: "nats_clients".into(), why }.into());
        }
        StorageServer::assemble(&config, hub, Extension::default(), Some((storage, events))).await
    }

    fn finish(mut self) -> Result<Self, ConfigError> {
        check(&self.config)?;
        if let Some((jetstream, members)) = self.config.jetstream.as_mut().zip(self.members.take())
        {
            jetstream.joins = !members.contains(&self.config.name);
            jetstream.servers = members;
        }
        self.hub.machines.directory = Some(self.config.dir.join("machines"));
        Ok(self)
    }

    fn default_members(&self) -> Vec<String> {
        let settings = &self.config;
        let meta = self.config.jetstream.as_ref().filter(|it| it.joins || !it.servers.is_empty());
        let of_meta = || Some(meta?.group(settings).ok()?.members);
        self.members.clone().or_else(of_meta).unwrap_or_else(|| {
            let mut all: Vec<_> = settings.peers.keys().chain([&settings.name]).cloned().collect();
            all.sort();
            all
        })
    }

    fn check_members(&self, members: &[String]) -> Result<(), String> {
        let settings = &self.config;
        match members.iter().find(|it| **it != settings.name && !settings.peers.contains_key(*it)) {
            Some(unknown) => Err(format!("{unknown:?} is not among the peers")),
            None if members.is_empty() => Err("found no members, expected at least one".into()),
            None => Ok(()),
        }
    }

    fn add<M>(
        &mut self,
        name: &str,
        members: Vec<String>,
        opener: Opener,
    ) -> Result<MachineHandle<M>, ConfigError> {
        let invalid = |why: String| ConfigError { field: format!("machine {name:?}"), why };
        let group = GroupName::new(name).map_err(|error| invalid(error.to_string()))?;
        self.check_members(&members).map_err(invalid)?;
        let settings = &mut self.config;
        let is_stream = |kind: &_| matches!(kind, GroupKind::Stream(stream) if stream.name == name);
        if settings.groups.iter().any(|other| other.name == group || is_stream(&other.kind)) {
            return Err(invalid("this server already has a group of that name".into()));
        }
        let id =
            u32::try_from(settings.groups.len()).map_err(|_| invalid("too many groups".into()))?;
        settings.groups.push(GroupConfig { name: group, members, kind: GroupKind::Plain });
        self.hub.machines.configured.push((jetwake::GroupId(id), opener));
        Ok(MachineHandle::beside(
            &self.hub.handle(META_GROUP),
            Address::Configured(jetwake::GroupId(id)),
        ))
    }

    fn add_kind<M: DurableMachine<Output: Send> + Send + 'static>(
        &mut self,
        kind: &str,
        own_thread: bool,
        open: impl Fn(&Replica) -> Result<M, MachineError> + Send + Sync + 'static,
    ) -> Result<Groups<M>, ConfigError> {
        let invalid = |why: String| ConfigError { field: "kind".into(), why };
        check_name(kind).map_err(invalid)?;
        // Placement compares tags without regard to case.
        if self.hub.machines.kinds.keys().any(|other| other.eq_ignore_ascii_case(kind)) {
            return Err(invalid(format!("this server already has the kind {kind:?}")));
        }
        let open = Arc::new(open);
        let opener = move || {
            let open = Arc::clone(&open);
            Opener::new(own_thread, move |replica| open(replica))
        };
        self.hub.machines.kinds.insert(kind.into(), Box::new(opener));
        self.config.jetstream.get_or_insert_default().tags.push(kind_tag(kind));
        Ok(Groups { meta: self.hub.handle(META_GROUP), kind: kind.into(), machine: PhantomData })
    }
}
