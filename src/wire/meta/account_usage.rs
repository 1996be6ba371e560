//! An account's JetStream usage on one server, which that server reports to the others
//! periodically.
//!
//! Upstream: `sendClusterUsageUpdate` and `remoteUpdateUsage` in `server/jetstream.go`.
//! Little-endian: the first tier's memory and storage, requests, errors, the number of additional
//! tiers, and the first tier's length-prefixed name; then each additional tier's memory, storage
//! and length-prefixed name.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::limits::Limits;
use crate::wire::codec::buffer::{Buffer, encoded};
use crate::wire::codec::reader::Reader;
use crate::wire::error::{Fault, WireError};

const FORMAT: &str = "account_usage";

/// Bytes of an additional tier, excluding its name.
const TIER: usize = 8 + 8 + 8;

/// An account's usage of one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountUsage {
    /// The number of JetStream API requests since the server started.
    pub requests: u64,
    /// The number of those requests that failed.
    pub errors: u64,
    /// The usage in the first tier.
    pub first: TierUsage,
    /// The usage in the other tiers, in no particular order.
    pub others: Vec<TierUsage>,
}

/// An account's usage of one server in one tier.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TierUsage {
    /// The tier's name, such as `R3` for assets with three replicas; empty if the account has no
    /// tiers. Shares the input's memory.
    pub tier: Bytes,
    /// Bytes in memory.
    pub memory: i64,
    /// Bytes on disk.
    pub storage: i64,
}

impl AccountUsage {
    /// Decodes a usage report. Allocates only the list of tiers. There are at most
    /// `limits.members + 1`, since nats-server has one tier per replica count.
    ///
    /// # Errors
    /// [`WireError`] if the input is truncated (as from servers before 2.9), has trailing bytes or
    /// has too many tiers. nats-server instead uses as much as it can read.
    pub fn decode(bytes: &Bytes, limits: &Limits) -> Result<Self, WireError> {
        let mut reader = Reader::new(FORMAT, bytes);
        let (memory, storage) = used(&mut reader)?;
        let (requests, errors) = (reader.u64("requests")?, reader.u64("errors")?);
        let count = u64::from(reader.u32("count")?);
        let limit = limits.members as u64;
        if count > limit {
            return Err(reader.error("count", Fault::TooLarge { limit, found: count }));
        }
        let first = TierUsage { memory, storage, tier: name(&mut reader)? };
        let expected = count * TIER as u64;
        if expected > reader.left() as u64 {
            return Err(reader.error("tiers", Fault::Short { expected, found: reader.left() }));
        }
        let mut others = Vec::with_capacity(count as usize);
        for _ in 0..count {
            let (memory, storage) = used(&mut reader)?;
            others.push(TierUsage { memory, storage, tier: name(&mut reader)? });
        }
        reader.end()?;
        Ok(Self { requests, errors, first, others })
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    pub fn encoded_len(&self) -> usize {
        let others = self.others.iter().map(|other| TIER + other.tier.len());
        8 + 8 + 4 + TIER + self.first.tier.len() + others.sum::<usize>()
    }

    /// Appends the report. Allocates only to grow `buffer`, at most once.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        buffer.reserve(self.encoded_len());
        buffer.put_i64_le(self.first.memory);
        buffer.put_i64_le(self.first.storage);
        buffer.put_u64_le(self.requests);
        buffer.put_u64_le(self.errors);
        // No machine can hold 2^32 tiers, so the cast fits.
        buffer.put_u32_le(self.others.len() as u32);
        put_name(&self.first, buffer);
        for other in &self.others {
            buffer.put_i64_le(other.memory);
            buffer.put_i64_le(other.storage);
            put_name(other, buffer);
        }
    }

    /// Encodes the report into a new buffer.
    pub fn to_bytes(&self) -> Bytes {
        encoded(self.encoded_len(), |buffer| self.encode(buffer))
    }
}

/// Reads the bytes used in memory and on disk.
fn used(reader: &mut Reader<'_>) -> Result<(i64, i64), WireError> {
    Ok((reader.u64("memory")? as i64, reader.u64("storage")? as i64))
}

/// Reads a tier's length-prefixed name.
fn name(reader: &mut Reader<'_>) -> Result<Bytes, WireError> {
    let length = reader.u64("tier length")?;
    reader.slice("tier", length)
}

fn put_name(usage: &TierUsage, buffer: &mut impl Buffer) {
    buffer.put_u64_le(usage.tier.len() as u64);
    buffer.put_slice(&usage.tier);
}
