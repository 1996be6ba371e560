//! The results of a run, as one JSON object or as a few lines of text.

use indicatif::{HumanBytes, HumanCount};
use serde::Serialize;

use super::consuming::ConsumerFigures;
use super::nodes::SERVERS;

/// The results of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Summary {
    /// Whether all checks passed: no message was lost, duplicated or changed.
    pub verified: bool,
    /// Messages published.
    pub published: u64,
    /// Messages acknowledged.
    pub acked: u64,
    /// Acknowledged messages that were not removed, but are missing from at least one replica.
    pub lost: u64,
    /// Messages stored twice, or at a sequence other than the acknowledged one.
    pub duplicates: u64,
    /// Whether all replicas store the same messages and report the same state.
    pub replicas_identical: bool,
    /// Throughput and latency before the first fault, over the first 40% of the messages.
    pub publish: Publish,
    /// The stream catchup of the restarted follower.
    pub catchup: CatchupFigures,
    /// The leader failover.
    pub failover: Failover,
    /// The nodes' memory use.
    pub memory: Memory,
    /// The second stream, which has limits and receives atomic batches.
    pub bounded: BoundedFigures,
    /// The durable consumer of the third stream.
    pub consumer: ConsumerFigures,
}

/// Throughput and latency before the first fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Publish {
    /// Messages acknowledged per second, each after an fsync on a quorum.
    pub messages_per_second: f64,
    /// Median latency, from passing a message to the client until its acknowledgement.
    pub p50_milliseconds: f64,
    /// 99th percentile of that latency.
    pub p99_milliseconds: f64,
}

/// The stream catchup of the restarted follower, from its request to its completion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct CatchupFigures {
    /// Messages and deleted sequences received.
    pub messages: u64,
    /// Bytes received.
    pub bytes: u64,
    /// Duration of the catchup.
    pub seconds: f64,
}

/// The leader failover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Failover {
    /// Time from the SIGKILL of the leader to the new leader's first acknowledgement.
    pub milliseconds: f64,
}

/// The expected results for the second stream, which has limits and receives atomic batches. All
/// replicas must match them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct BoundedFigures {
    /// Batches that were acknowledged and stored completely.
    pub batches_committed: u64,
    /// Batches that were never committed, or were lost in a leader change. None of their messages
    /// is stored.
    pub batches_abandoned: u64,
    /// Batches that were refused because of a missing message. None of their messages is stored.
    pub batches_refused: u64,
    /// Messages evicted by the stream's limits.
    pub evicted: u64,
    /// Messages that were purged.
    pub purged: u64,
    /// Messages that remain at the end.
    pub messages: u64,
}

/// The nodes' memory use.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Memory {
    /// Peak resident memory of each node across its restarts, or `None` if the system does not
    /// report it.
    pub peak_bytes_per_node: Vec<Option<u64>>,
}

impl Summary {
    /// Returns the summary as one line of JSON.
    pub fn to_json(&self) -> String {
        // Serialization fails only for maps with non-string keys, and there are none.
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Returns the summary as lines of text.
    pub fn to_lines(&self) -> Vec<String> {
        let Publish { messages_per_second, p50_milliseconds, p99_milliseconds } = self.publish;
        let CatchupFigures { messages, bytes, seconds } = self.catchup;
        let rate = if seconds > 0.0 { bytes as f64 / seconds } else { 0.0 };
        let memory = SERVERS.iter().zip(&self.memory.peak_bytes_per_node);
        let memory = memory.map(|(server, peak)| match peak {
            Some(bytes) => format!("{server} {}", HumanBytes(*bytes)),
            None => format!("{server} unknown"),
        });
        let outcome = if self.verified { "verified" } else { "NOT VERIFIED" };
        let replicas =
            if self.replicas_identical { "3 replicas identical" } else { "replicas DIFFER" };
        let bounded = &self.bounded;
        vec![
            format!(
                "{outcome}: {} published, {} acknowledged, {} lost, {} duplicated; {replicas}",
                HumanCount(self.published),
                HumanCount(self.acked),
                HumanCount(self.lost),
                HumanCount(self.duplicates),
            ),
            format!(
                "publish:  {} messages/s, p50/p99 latency {p50_milliseconds}/{p99_milliseconds} ms \
                 (3 replicas with fsync, before the first fault)",
                HumanCount(messages_per_second as u64),
            ),
            format!(
                "catchup:  {} messages and deletes ({}) in {seconds} s, {}/s",
                HumanCount(messages),
                HumanBytes(bytes),
                HumanBytes(rate as u64),
            ),
            format!(
                "failover: {} ms from killing the leader to the new leader's first acknowledgement",
                self.failover.milliseconds
            ),
            format!(
                "batches:  {} committed, {} abandoned, {} refused; {} messages evicted by limits, \
                 {} purged, {} remaining",
                HumanCount(bounded.batches_committed),
                HumanCount(bounded.batches_abandoned),
                HumanCount(bounded.batches_refused),
                HumanCount(bounded.evicted),
                HumanCount(bounded.purged),
                HumanCount(bounded.messages),
            ),
            format!("memory:   peak RSS {}", memory.collect::<Vec<_>>().join(", ")),
            self.consumer.to_line(),
        ]
    }
}

/// Rounds to three decimal places.
pub(super) fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_object_has_its_fields_in_their_order() {
        let peak_bytes_per_node = vec![Some(5), None, Some(7)];
        let summary = Summary { memory: Memory { peak_bytes_per_node }, ..Summary::default() };
        assert_eq!(
            summary.to_json(),
            r#"{"verified":false,"published":0,"acked":0,"lost":0,"duplicates":0,"replicas_identical":false,"publish":{"messages_per_second":0.0,"p50_milliseconds":0.0,"p99_milliseconds":0.0},"catchup":{"messages":0,"bytes":0,"seconds":0.0},"failover":{"milliseconds":0.0},"memory":{"peak_bytes_per_node":[5,null,7]},"bounded":{"batches_committed":0,"batches_abandoned":0,"batches_refused":0,"evicted":0,"purged":0,"messages":0},"consumer":{"messages":0,"confirmed":0,"redelivered":0,"after_confirmed_ack":0,"changed":0}}"#
        );
    }
}
