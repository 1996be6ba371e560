//! What an account uses of a server's JetStream, told to the others now and then.
//!
//! Upstream: `sendClusterUsageUpdate` and `remoteUpdateUsage` in `server/jetstream.go`; little-endian:
//! the first tier's memory and storage, requests and errors, how many tiers follow, the length of the
//! first one's name and that name; then each further tier's memory, storage, length of its name and name.

use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};

use crate::limits::Limits;
use crate::wire::codec::buffer::Buffer;
use crate::wire::codec::reader::Reader;
use crate::wire::error::{Fault, WireError};

const FORMAT: &str = "account_usage";

/// Bytes of a further tier without its name.
const TIER: usize = 8 + 8 + 8;

/// What an account uses of one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountUsage {
    /// Requests to JetStream's API, since the server was started.
    pub requests: u64,
    /// Those of them that were refused.
    pub errors: u64,
    /// What it uses in the first of its tiers.
    pub first: TierUsage,
    /// What it uses in the others, in no order that means anything.
    pub others: Vec<TierUsage>,
}

/// What an account uses of one server in one tier.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TierUsage {
    /// The tier, such as `R3` for what has three replicas; empty where there are none. Shares the
    /// memory of the message.
    pub tier: Bytes,
    /// Bytes in memory.
    pub memory: i64,
    /// Bytes on disk.
    pub storage: i64,
}

impl AccountUsage {
    /// Reads what is used. Takes the memory of a list of the tiers: at most `limits.members` and one, as
    /// upstream has a tier for each number of replicas.
    ///
    /// # Errors
    /// [`WireError`] if the bytes end early, as those of servers before 2.9 do, or are left, or there are
    /// more tiers than allowed. Upstream takes what it can read of them.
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

    /// How many bytes [`encode`](Self::encode) appends.
    pub fn encoded_len(&self) -> usize {
        let others = self.others.iter().map(|other| TIER + other.tier.len());
        8 + 8 + 4 + TIER + self.first.tier.len() + others.sum::<usize>()
    }

    /// Appends what is used. One growth at most, and nothing besides.
    pub fn encode(&self, buffer: &mut impl Buffer) {
        buffer.reserve(self.encoded_len());
        buffer.put_i64_le(self.first.memory);
        buffer.put_i64_le(self.first.storage);
        buffer.put_u64_le(self.requests);
        buffer.put_u64_le(self.errors);
        // No machine holds as many tiers.
        buffer.put_u32_le(self.others.len() as u32);
        put_name(&self.first, buffer);
        for other in &self.others {
            buffer.put_i64_le(other.memory);
            buffer.put_i64_le(other.storage);
            put_name(other, buffer);
        }
    }

    /// What is used, in a buffer of its own.
    pub fn to_bytes(&self) -> Bytes {
        let mut buffer = BytesMut::with_capacity(self.encoded_len());
        self.encode(&mut buffer);
        buffer.freeze()
    }
}

/// Bytes in memory and on disk.
fn used(reader: &mut Reader<'_>) -> Result<(i64, i64), WireError> {
    Ok((reader.u64("memory")? as i64, reader.u64("storage")? as i64))
}

/// The name of a tier, behind its length.
fn name(reader: &mut Reader<'_>) -> Result<Bytes, WireError> {
    let length = reader.u64("tier length")?;
    reader.slice("tier", length)
}

fn put_name(usage: &TierUsage, buffer: &mut impl Buffer) {
    buffer.put_u64_le(usage.tier.len() as u64);
    buffer.put_slice(&usage.tier);
}
