//! A publisher of fast batches, and the rule for what their responses promise.
//!
//! A batch spans several turns of the client, so that faults fall between its messages.

use serde_json::Value;

use crate::dice::Dice;

pub(crate) const RULE: &str = "a fast batch stores what its responses say";
/// The prefix of the reply subjects.
pub(crate) const INBOX: &str = "_INBOX.app.fast.";

#[derive(Debug)]
struct Batch {
    allows_gaps: bool,
    /// The publish number of each message that was sent.
    sent: Vec<u64>,
    is_sent: bool,
    /// The highest position in a flow control response.
    acknowledged: usize,
    /// The count and the sequence of the final response.
    end: Option<(usize, u64)>,
}

/// All batches of a run. A batch's id is its index.
#[derive(Debug, Default)]
pub(crate) struct FastBatches(Vec<Batch>);

impl FastBatches {
    /// Adds a publish to the open batch or to a new one, and returns its reply subject.
    pub(crate) fn add(&mut self, number: u64, dice: &mut Dice) -> String {
        if self.0.last().is_none_or(|batch| batch.is_sent) {
            let allows_gaps = dice.chance(400_000);
            self.0.push(Batch {
                allows_gaps,
                sent: Vec::new(),
                is_sent: false,
                acknowledged: 0,
                end: None,
            });
        }
        let id = self.0.len() - 1;
        let batch = &mut self.0[id];
        batch.sent.push(number);
        batch.is_sent = dice.chance(120_000);
        let (position, mode) = (batch.sent.len(), if batch.allows_gaps { "ok" } else { "fail" });
        let operation = if batch.is_sent { 2 } else { u8::from(position > 1) };
        format!("{INBOX}{id}.2.{mode}.{position}.{operation}.$FI")
    }

    /// Notes a response, whose subject is given without [`INBOX`]. Returns the state that it shows.
    pub(crate) fn receive(&mut self, subject: &[u8], payload: &[u8]) -> Option<&'static str> {
        let id: usize = str::from_utf8(subject).ok()?.split('.').next()?.parse().ok()?;
        let (batch, response) =
            (self.0.get_mut(id)?, serde_json::from_slice::<Value>(payload).ok()?);
        let sequence = response["seq"].as_u64()?;
        if response["type"] == "ack" {
            batch.acknowledged = batch.acknowledged.max(sequence as usize);
            return (sequence > 0).then_some("fast batches acknowledged");
        }
        batch.end = Some((response["count"].as_u64()? as usize, sequence));
        batch.is_sent = true;
        Some("fast batches completed")
    }

    /// Checks the batches against the sequence and the publish number of every message ever stored.
    /// It leaves out those that began before the publish `first`.
    pub(crate) fn check(&self, stored: &[(u64, u64)], first: u64) -> Result<(), String> {
        for (id, batch) in self.0.iter().enumerate().filter(|(_, it)| it.sent[0] >= first) {
            let position = |(sequence, number): &(u64, u64)| {
                Some((batch.sent.binary_search(number).ok()? + 1, *sequence))
            };
            let (positions, sequences): (Vec<_>, Vec<_>) =
                stored.iter().filter_map(position).unzip();
            let last = sequences.last().copied().unwrap_or(0);
            // The report of a gap may be lost, and a gap may contain stored messages.
            let holds = if batch.allows_gaps {
                positions.is_sorted_by(|a, b| a < b)
                    && batch.end.is_none_or(|(_, at)| at == 0 || sequences.contains(&at))
            } else {
                positions.iter().copied().eq(1..=positions.len())
                    && positions.len() >= batch.acknowledged
                    && batch.end.is_none_or(|end| end == (positions.len(), last))
            };
            if !holds {
                return Err(format!(
                    "batch {id} has stored {positions:?} as {sequences:?}: {batch:?}"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_hole_a_repetition_a_loss_and_a_wrong_count() {
        for (allows_gaps, end, stored, holds) in [
            (false, None, &[10, 11][..], true),
            (false, None, &[10, 12], false),
            (false, None, &[10], false),
            (false, Some((2, 2)), &[10, 11], true),
            (false, Some((2, 2)), &[10, 11, 12], false),
            (true, Some((3, 2)), &[10, 12], true),
            (true, None, &[10, 12, 12], false),
        ] {
            let batch =
                Batch { allows_gaps, sent: vec![10, 11, 12], is_sent: true, acknowledged: 2, end };
            let stored: Vec<_> = (1..).zip(stored.iter().copied()).collect();
            assert_eq!(
                FastBatches(vec![batch]).check(&stored, 0).is_ok(),
                holds,
                "{stored:?} {end:?}"
            );
        }
    }
}
