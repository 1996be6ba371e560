//! Decoders for the messages on subjects that name an account.

use jetwake::wire::{AccountUsage, TierUsage};
use serde_json::{Value, json};

use super::DecodeError;
use super::fields::{Decoded, list, number, signed, text};
use super::kinds::Message;
use super::limits::limits;

type Outcome = Result<Decoded, DecodeError>;

/// The subject holds the whole request; the payload is empty or ignored.
pub(super) fn info_request(message: &Message) -> Outcome {
    Ok(Decoded::new([("ignored", text(&message.bytes))], message.bytes.clone()))
}

pub(super) fn account_usage(message: &Message) -> Outcome {
    let usage = AccountUsage::decode(&message.bytes, &limits())?;
    let tiers = std::iter::once(&usage.first).chain(&usage.others);
    Ok(Decoded::new(
        [
            ("requests", number(usage.requests)),
            ("errors", number(usage.errors)),
            ("tiers", list(tiers.map(tier_fields))),
        ],
        usage.to_bytes(),
    ))
}

fn tier_fields(usage: &TierUsage) -> Value {
    json!({
        "tier": text(&usage.tier), "memory": signed(usage.memory), "storage": signed(usage.storage),
    })
}
