//! Derives the settings of a server's node.

use std::path::Path;

use jetwake::ids::ByteCount;
use jetwake::limits::Limits;
use jetwake_disk::internals::owner;
use jetwake_tokio::internals::{check, read_keys, resolve_path, set_accounts};
use jetwake_tokio::settings::{ServerConfig, SettingsError};

use super::account::Account;
use super::{Config, MAX_ROUTED_PAYLOAD, MAX_STORED_PAYLOAD};
use crate::error::ServeError;

impl Config {
    /// The settings of the node, unless JetStream is off.
    pub(crate) fn node_config(&self) -> Result<Option<ServerConfig>, ServeError> {
        let is_clustered = self.is_clustered();
        if is_clustered && self.jetstream.is_none() {
            self.route_listen().and(self.routing())?;
        } else if is_clustered && self.store_dir.is_none() {
            return Err(ServeError::setting("cluster", "needs a store_dir for JetStream"));
        }
        if self.trace_file.is_some() && self.jetstream.is_none() {
            return Err(ServeError::setting("trace_file", "needs jetstream"));
        }
        let Some(mut jetstream) = self.jetstream.clone() else { return Ok(None) };
        if self.is_standalone() {
            jetstream.unique_tag.clear();
        }
        // The logs name their only member, so the node keeps the name with which it began.
        let owner = self.data_dir().filter(|_| self.is_standalone()).and_then(|dir| owner(&dir));
        let name = owner.unwrap_or_else(|| self.server_name.clone());
        let dir = self.data_dir().unwrap_or_else(|| "memory".into());
        let dir = resolve_path("dir", Path::new(""), &dir)?;

        // A single server closes this port before it runs.
        let mut node = ServerConfig::new(name, "127.0.0.1:0", dir);
        node.insecure_plaintext = true;
        node.cluster = self.cluster_name().into();
        node.jetstream = Some(jetstream);
        node.timers = self.timers.clone();
        node.limits = Limits { message: self.max_message(), ..self.node_limits.clone() };
        node.trace.clone_from(&self.trace_file);
        node.threads = self.threads;
        node.max_memory = self.max_memory;
        check(&node).map_err(SettingsError::from)?;
        node.encryption = match &self.encryption {
            Some(keys) => Some(read_keys(keys)?),
            None => self.encryption_of_file()?,
        };
        let accounts = self.accounts.iter().map(|(name, account)| account.options(name));
        set_accounts(&mut node, accounts.collect(), Account::quotas(&self.accounts));
        if is_clustered {
            self.add_cluster(&mut node)?;
        }
        Ok(Some(node))
    }

    /// The largest message that a stream takes. Unless it is set, it grows with `max_payload`.
    fn max_message(&self) -> ByteCount {
        let (limits, defaults) = (&self.node_limits, Limits::default());
        if self.has_message_limit || limits.message != defaults.message {
            return limits.message;
        }
        let is_raised = limits.peer_message > defaults.peer_message;
        let most = if is_raised { MAX_ROUTED_PAYLOAD } else { MAX_STORED_PAYLOAD };
        limits.message.max(ByteCount::new(self.limits.max_payload.min(most) as u64))
    }
}
