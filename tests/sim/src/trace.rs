//! A digest of all events and commands of the nodes.

use core::hash::Hasher;

use jetwake::time::Time;
use serde::Serialize;
use siphasher::sip::SipHasher13;
use twox_hash::XxHash3_64;

use crate::network::Machine;

/// The digest of a run: equal for two runs that agree in every event, command and time.
#[derive(Debug, Default)]
pub(crate) struct TraceDigest {
    hasher: SipHasher13,
    buffer: Vec<u8>,
}

impl TraceDigest {
    /// Adds an event or a command.
    pub(crate) fn add(&mut self, at: Time, machine: Machine, what: &impl Serialize) {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.clear();
        buffer.extend(at.as_nanos().to_le_bytes());
        buffer.extend((machine.0 as u32).to_le_bytes());
        let buffer =
            postcard::serialize_with_flavor(what, buffer).expect("plain data has a postcard form");
        self.hasher.write(&buffer);
        self.buffer = buffer;
    }

    pub(crate) fn value(&self) -> u64 {
        self.hasher.finish()
    }
}

/// A digest of bytes, for checkers that compare records.
pub(crate) fn digest(parts: &[&[u8]]) -> u64 {
    parts.iter().fold(0, |before, part| XxHash3_64::oneshot_with_seed(before, part))
}
