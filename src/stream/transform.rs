//! The subject transform, which determines the subject under which a message is stored.
//!
//! Upstream: `itr` of `stream` in `server/stream.go`, which `processJetStreamMsg` applies on every
//! replica. The leader uses the transformed subject for every lookup before a proposal, as a
//! standalone nats-server does. A clustered one uses the original subject, which has no messages.

use alloc::vec::Vec;

use crate::ids::Sequence;
use crate::subject_transform::{TooLong, Transform};
use crate::wire::StreamConfig;

/// A stream's subject transform.
#[derive(Clone, Debug)]
pub(super) struct SubjectTransform(Transform);

impl SubjectTransform {
    /// The configured transform, or `None` if subjects are stored unchanged.
    pub(super) fn of(config: &StreamConfig) -> Option<Self> {
        let transform = config.subject_transform.as_ref()?;
        // A configuration with an invalid transform was rejected earlier.
        Transform::new(&transform.src, &transform.dest).ok().flatten().map(Self)
    }

    /// The stored subject of a message that was proposed with this sequence.
    pub(super) fn stored(&self, subject: &[u8], proposed: Sequence) -> Result<Vec<u8>, TooLong> {
        let stored = self.0.apply(subject, proposed.get())?;
        Ok(stored.unwrap_or_else(|| subject.to_vec()))
    }
}
