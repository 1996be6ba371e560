//! The `jetstream` key: this server's membership in the meta group, and its rules for placement.

use std::collections::BTreeMap;

use jetwake::config::{ConfigError, ConsumerBounds, GroupConfig, GroupKind, MetaConfig};
use jetwake::ids::GroupName;
use jetwake::options::{AccountQuota, Quotas};
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::check::check_text;
use super::error::invalid;
use super::groups::split_list;
use super::{ServerConfig, Span, units};
use crate::transport::PeerTransport;

/// The name of the meta group, as in nats-server.
const META_GROUP: &str = "_meta_";
/// Maximum tags of a server.
const MAX_TAGS: usize = 32;

/// The settings of a member of the meta group, which lets clients create streams at run time.
///
/// The limits and `unique_tag` apply while this server leads the meta group, so they should be the
/// same on all servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct JetStream {
    /// The initial members of the meta group. If empty, all servers, except this one if it `joins`.
    pub servers: Vec<String>,
    /// Whether this server waits to be added to a running meta group (`jetwake peer add --meta`).
    pub joins: bool,
    /// This server's tags, which a stream's placement can require.
    pub tags: Vec<String>,
    /// A tag prefix. The replicas of a stream go to servers that differ in the tag with this prefix.
    pub unique_tag: String,
    /// The bytes that this server offers to streams in memory. The default is 75 % of its memory.
    #[serde(deserialize_with = "size")]
    pub max_memory_store: Option<u64>,
    /// The bytes that this server offers to streams in files. The default is 75 % of the space that
    /// the data directory can use at the start.
    #[serde(deserialize_with = "size")]
    pub max_file_store: Option<u64>,
    /// Maximum replicated streams and consumers on a server; zero means unlimited.
    pub max_ha_assets: u64,
    /// Maximum consumers of a stream; zero means unlimited.
    pub max_consumers: u32,
    /// Maximum unacknowledged messages of a consumer; zero means unlimited.
    pub max_ack_pending: u32,
    /// Maximum messages of a pull request; zero means unlimited.
    pub max_request_batch: u32,
    /// Maximum consumers of a stream if no other limit applies; zero means unlimited.
    pub default_max_consumers: u32,
    /// Maximum `duplicate_window` of a stream.
    pub duplicate_window: Option<Span>,
    /// Whether all ack and flow control subjects name the domain and the account.
    pub js_ack_fc_v2: bool,
}

fn size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    let bytes = units::size(&Value::deserialize(deserializer)?).map_err(D::Error::custom)?;
    let negative = |_| D::Error::custom(format!("found {bytes}, expected 0 or more"));
    u64::try_from(bytes).map(Some).map_err(negative)
}

impl JetStream {
    /// Validates the settings, and builds the meta group's configuration. A server with routes learns the
    /// members later.
    pub(crate) fn group(&self, settings: &ServerConfig) -> Result<GroupConfig, ConfigError> {
        self.check_tags()?;
        check_transport(&settings.transport)?;
        let consumers = ConsumerBounds {
            max_ack_pending: self.max_ack_pending.into(),
            max_request_batch: self.max_request_batch.into(),
            max_consumers: self.max_consumers.into(),
        };
        let kind = GroupKind::Meta(MetaConfig {
            cluster: settings.cluster.clone(),
            unique_tag: self.unique_tag.clone(),
            max_ha_assets: self.max_ha_assets,
            consumers,
        });
        let name = GroupName::new(META_GROUP).map_err(|why| invalid("jetstream", why))?;
        let members = if settings.routing.is_some() { Vec::new() } else { self.members(settings)? };
        Ok(GroupConfig { name, members, kind })
    }

    fn members(&self, settings: &ServerConfig) -> Result<Vec<String>, ConfigError> {
        let own = &settings.name;
        let mut members: Vec<_> = self.servers.iter().flat_map(|list| split_list(list)).collect();
        if members.is_empty() {
            members.extend(settings.peers.keys().chain((!self.joins).then_some(own)).cloned());
        }
        members.sort();
        members.dedup();
        let is_unknown = |name: &&String| *name != own && !settings.peers.contains_key(*name);
        if let Some(name) = members.iter().find(is_unknown) {
            return Err(invalid("jetstream.servers", format!("{name:?} is not among the peers")));
        }
        let why = match (members.contains(own), self.joins) {
            _ if members.is_empty() => "found no peers, expected the members of the meta group",
            (true, true) => "this server is already an initial member of the meta group",
            (false, false) => "expected true, because this server is not in jetstream.servers",
            _ => return Ok(members),
        };
        Err(invalid("jetstream.joins", why))
    }

    fn check_tags(&self) -> Result<(), ConfigError> {
        if self.tags.len() > MAX_TAGS {
            let why = format!("found {} tags, expected at most {MAX_TAGS}", self.tags.len());
            return Err(invalid("jetstream.tags", why));
        }
        for tag in &self.tags {
            check_text("jetstream.tags", tag)?;
        }
        check_text("jetstream.unique_tag", &self.unique_tag)
    }
}

/// Without a prefix, the meta group would exchange messages with that of the nats-servers.
fn check_transport(transport: &PeerTransport) -> Result<(), ConfigError> {
    match transport {
        PeerTransport::Nats(access) if access.prefix.is_none() => Err(invalid(
            "nats.prefix",
            "missing: with jetstream, the NATS transport needs a prefix that separates the meta \
             group's subjects from nats-server's",
        )),
        _ => Ok(()),
    }
}

/// The limits on the streams of all accounts, with those of single `accounts`.
pub fn quotas(jetstream: &JetStream, accounts: BTreeMap<String, AccountQuota>) -> Quotas {
    let mut quotas = Quotas::default();
    quotas.duplicate_window = jetstream.duplicate_window.map(|span| span.0).unwrap_or_default();
    quotas.default_max_consumers = jetstream.default_max_consumers;
    quotas.accounts = accounts;
    quotas
}
