//! The limits that an operator sets for an account. Upstream: `OperatorLimits`.

use jetwake::options::Tier;

use crate::json::Fields;
use crate::refusal::{Refusal, require};
use crate::user::limit;

/// The limits of an account's JetStream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JetStreamLimits {
    /// For all its streams. The tier's number means nothing, and its totals count every replica.
    Flat(Tier),
    /// For its streams by their number of replicas. There is at least one.
    Tiered(Vec<Tier>),
}

#[derive(Debug)]
pub(crate) struct Limits {
    pub(crate) connections: usize,
    pub(crate) leaves: usize,
    /// These two apply to each connection.
    pub(crate) subscriptions: usize,
    pub(crate) payload: usize,
    pub(crate) disallows_bearer: bool,
    pub(super) jetstream: Option<Box<JetStreamLimits>>,
}

impl Limits {
    pub(super) const NONE: Self = Self {
        connections: usize::MAX,
        leaves: usize::MAX,
        subscriptions: usize::MAX,
        payload: usize::MAX,
        disallows_bearer: false,
        jetstream: None,
    };

    /// `added` is the same object, unless the claims are of version 1.
    pub(super) fn read(fields: Fields<'_>, added: Fields<'_>) -> Result<Self, Refusal> {
        // It has no effect, but nats-server refuses a wrong type.
        fields.integer("data")?;
        Ok(Self {
            leaves: limit(fields.integer("leaf")?),
            connections: limit(fields.integer("conn")?),
            subscriptions: limit(fields.integer("subs")?),
            payload: limit(fields.integer("payload")?),
            disallows_bearer: fields.boolean("disallow_bearer")?,
            jetstream: JetStreamLimits::read(added)?.map(Box::new),
        })
    }
}

impl JetStreamLimits {
    /// Returns `None` if they allow no storage at all. Tiers override the other limits.
    fn read(fields: Fields<'_>) -> Result<Option<Self>, Refusal> {
        let flat = read_tier(1, fields)?;
        let named = fields.map("tiered_limits", "objects", Fields::as_object)?;
        if named.is_empty() {
            return Ok(has_storage(&flat).then_some(Self::Flat(flat)));
        }
        let (mut tiers, mut is_enabled) = (Vec::new(), false);
        for (name, fields) in named {
            require(!name.is_empty(), "tiered_limits: a tier has no name")?;
            let replicas = (1..=5).find(|replicas| name == format!("R{replicas}"));
            let tier = read_tier(replicas.unwrap_or(1), fields)?;
            is_enabled |= has_storage(&tier);
            tiers.extend(replicas.map(|_| tier));
        }
        let limits = match tiers.is_empty() {
            true => Self::Flat(read_tier(1, Fields::NONE)?),
            false => Self::Tiered(tiers),
        };
        Ok(is_enabled.then_some(limits))
    }
}

fn has_storage(tier: &Tier) -> bool {
    tier.quota.memory.total != Some(0) || tier.quota.files.total != Some(0)
}

fn read_tier(replicas: u8, fields: Fields<'_>) -> Result<Tier, Refusal> {
    let total = |key| Ok(u64::try_from(fields.integer(key)?).ok());
    let most = |key| Ok(fields.integer(key)?.max(0).unsigned_abs());
    let mut tier = Tier::new(replicas);
    tier.max_streams = most("streams")?;
    tier.max_consumers = most("consumer")?;
    tier.quota.memory.total = total("mem_storage")?;
    tier.quota.files.total = total("disk_storage")?;
    tier.quota.memory.stream = most("mem_max_stream_bytes")?;
    tier.quota.files.stream = most("disk_max_stream_bytes")?;
    tier.quota.max_ack_pending = most("max_ack_pending")?.try_into().unwrap_or(u32::MAX);
    tier.quota.max_bytes_required = fields.boolean("max_bytes_required")?;
    Ok(tier)
}
