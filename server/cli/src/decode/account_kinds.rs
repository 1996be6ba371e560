//! Decoders for the messages on subjects that name an account.

use jetwake::wire::{AccountUsage, TierUsage};
use serde_json::{Value, json};

use super::fields::{Decoded, list, number, signed, text};
use super::kinds::{Message, Outcome};
use super::limits::limits;

/// The subject holds the whole request; the payload is empty or ignored.
pub(super) fn info_request(message: &Message) -> Outcome {
    Ok(Decoded::new(message.bytes.clone()).with("ignored", text(&message.bytes)))
}

pub(super) fn account_usage(message: &Message) -> Outcome {
    let usage = AccountUsage::decode(&message.bytes, &limits())?;
    let tiers = std::iter::once(&usage.first).chain(&usage.others);
    Ok(Decoded::new(usage.to_bytes())
        .with("requests", number(usage.requests))
        .with("errors", number(usage.errors))
        .with("tiers", list(tiers.map(tier_fields))))
}

fn tier_fields(usage: &TierUsage) -> Value {
    json!({
        "tier": text(&usage.tier), "memory": signed(usage.memory), "storage": signed(usage.storage),
    })
}
