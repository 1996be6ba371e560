//! A durable consumer that reads and acknowledges a third stream while its leader is killed.
//!
//! The client keeps its own record, which must show every message at least once, and none after the
//! confirmation of its ack.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use indicatif::HumanCount;
use jetwake::command::{Answer, Message};
use jetwake::event::Request;
use jetwake::wire::ApiError;
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::DemoError;
use super::nodes::{Nodes, SERVERS};
use super::reporter::{Reporter, format_duration};
use super::requests::{
    RETRY_DELAY, STEP_TIMEOUT, api, client_error, create, create_stream, hung, is_transient, leader,
};
use crate::client::publisher::{Publisher, PublisherSettings, message_id_header};
use crate::client::{Client, ClientError, refusal};

const STREAM: &str = "JOBS";
const SUBJECT: &str = "jobs";
/// The name that addresses the consumer's group.
const CONSUMER: &str = "JOBS.worker";
const MESSAGES: u64 = 5000;
const BATCH: usize = 100;
const ACK_WAIT: Duration = Duration::from_secs(1);
const PULL_EXPIRY: Duration = Duration::from_millis(250);

/// The results of the consumer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ConsumerFigures {
    /// Messages in its stream.
    messages: u64,
    /// Messages that arrived intact, and whose ack was confirmed.
    confirmed: u64,
    /// Deliveries of a message that had arrived before.
    redelivered: u64,
    /// Deliveries of a message whose ack had been confirmed.
    after_confirmed_ack: u64,
    /// Deliveries whose contents were not those that were published.
    changed: u64,
}

impl ConsumerFigures {
    pub(super) const fn is_verified(&self) -> bool {
        self.confirmed == self.messages && self.after_confirmed_ack == 0 && self.changed == 0
    }

    /// The consumer's line in the summary.
    pub(super) fn to_line(self) -> String {
        format!(
            "consumer: {} of {} messages received and acknowledged through the death of its \
             leader; {} redelivered, {} after a confirmed ack, {} changed",
            HumanCount(self.confirmed),
            HumanCount(self.messages),
            HumanCount(self.redelivered),
            HumanCount(self.after_confirmed_ack),
            HumanCount(self.changed),
        )
    }
}

/// The client's record, by stream sequence.
#[derive(Debug, Default)]
struct Record {
    /// The payloads.
    published: BTreeMap<u64, String>,
    received: BTreeSet<u64>,
    /// The subjects of the acks that the client sends until they are confirmed.
    unconfirmed: BTreeMap<u64, Bytes>,
    confirmed: BTreeSet<u64>,
    figures: ConsumerFigures,
}

impl Record {
    /// Records a delivery, whose subject is the ack subject, a space, and the stored subject.
    fn receive(&mut self, message: &Message) {
        let sequence = message.sequence.get();
        let ack = message.subject.strip_suffix(format!(" {SUBJECT}").as_bytes());
        let intact = self.published.get(&sequence).is_some_and(|text| *text == message.payload);
        let Some(ack) = ack.filter(|_| intact) else {
            self.figures.changed += 1;
            return;
        };
        self.figures.redelivered += u64::from(!self.received.insert(sequence));
        self.figures.after_confirmed_ack += u64::from(self.confirmed.contains(&sequence));
        self.unconfirmed.insert(sequence, Bytes::copy_from_slice(ack));
    }

    fn confirm(&mut self, sequence: u64) {
        if self.unconfirmed.remove(&sequence).is_some() {
            self.confirmed.insert(sequence);
        }
    }

    fn figures(&self) -> ConsumerFigures {
        let (messages, confirmed) = (self.published.len() as u64, self.confirmed.len() as u64);
        ConsumerFigures { messages, confirmed, ..self.figures }
    }

    fn send_acks(&self, client: &mut Client) -> Result<(), ClientError> {
        self.unconfirmed.iter().try_for_each(|(sequence, subject)| {
            client.submit(*sequence, CONSUMER, &api(subject.clone(), "+ACK".into()))
        })
    }

    /// Sends all unconfirmed acks, and waits for their answers.
    async fn acknowledge(&mut self, client: &mut Client) -> Result<(), ClientError> {
        self.send_acks(client)?;
        let mut answers = Vec::new();
        while answers.len() < self.unconfirmed.len() {
            client.answers(&mut answers).await?;
        }
        let mut result = Ok(());
        for answered in answers {
            match error_in(&answered.answer) {
                Some(error) => result = Err(ClientError::Refused(error)),
                None => self.confirm(answered.id),
            }
        }
        result
    }

    /// Acknowledges what has arrived, and pulls the next batch. Returns whether the consumer is
    /// done: it has nothing left to deliver, and waits for no ack.
    async fn advance(&mut self, client: &mut Client) -> Result<bool, ClientError> {
        self.acknowledge(client).await?;
        let body = json!({ "batch": BATCH, "expires": PULL_EXPIRY.as_nanos() as u64 });
        let pull = api(format!("$JS.API.CONSUMER.MSG.NEXT.{CONSUMER}"), body.to_string());
        match client.request(CONSUMER, &pull).await? {
            Answer::Messages { messages, .. } if messages.is_empty() => {
                let info = client.info(CONSUMER).await?;
                Ok(info["num_pending"] == 0 && info["num_ack_pending"] == 0)
            }
            Answer::Messages { messages, .. } => {
                messages.iter().for_each(|message| self.receive(message));
                Ok(self.figures.changed + self.figures.after_confirmed_ack > 0)
            }
            other => error_in(&other).map_or(Ok(false), |error| Err(ClientError::Refused(error))),
        }
    }
}

/// Runs the consumer to the end of its stream. The node that it kills stays down.
pub(super) async fn run(nodes: &Nodes, reporter: &Reporter) -> Result<ConsumerFigures, DemoError> {
    const STEP: &str = "consuming";
    create_stream(nodes, STREAM, json!({ "subjects": [SUBJECT] })).await?;
    let mut record = Record { published: publish(nodes).await?, ..Record::default() };
    let (name, ack_wait) = (&CONSUMER[STREAM.len() + 1..], ACK_WAIT.as_nanos() as u64);
    let config = json!({ "durable_name": name, "ack_policy": "explicit", "ack_wait": ack_wait });
    let request = json!({ "stream_name": STREAM, "config": config });
    create(nodes, &format!("CONSUMER.CREATE.{CONSUMER}"), &request).await?;
    let mut client = leader(nodes, CONSUMER, STEP).await?;
    reporter.line(&format!(
        "created stream {STREAM} with {} messages, and a durable consumer that {} leads",
        HumanCount(MESSAGES),
        client.server()
    ));
    let (mut has_killed, mut killed_at, mut progressed) = (false, None, Instant::now());
    loop {
        let before = record.confirmed.len();
        match timeout(STEP_TIMEOUT, record.advance(&mut client)).await {
            Ok(Ok(true)) => return Ok(record.figures()),
            Ok(Ok(false)) => {}
            Ok(Err(ClientError::Refused(why))) if !is_transient(&why) => {
                return Err(DemoError::Refused { what: STEP.into(), why });
            }
            Ok(Err(_)) | Err(_) => {
                sleep(RETRY_DELAY).await;
                client = leader(nodes, CONSUMER, STEP).await?;
            }
        }
        let confirmed = HumanCount(record.confirmed.len() as u64);
        if record.confirmed.len() > before {
            progressed = Instant::now();
            if let Some(took) = killed_at.take().map(|at: Instant| format_duration(at.elapsed())) {
                let server = client.server();
                reporter.line(&format!(
                    "{server} leads the consumer, and confirms acks {took} after the kill"
                ));
            }
        } else if progressed.elapsed() > STEP_TIMEOUT {
            return Err(hung(STEP, format!("{confirmed} acks were confirmed")));
        }
        if !has_killed && confirmed.0 >= MESSAGES / 2 && !record.unconfirmed.is_empty() {
            // Half of the batch must be redelivered. The other half's acks race with the kill.
            let batch = record.unconfirmed.len();
            record.unconfirmed = record.unconfirmed.into_iter().skip(batch.div_ceil(2)).collect();
            let _ = record.send_acks(&mut client);
            tokio::task::yield_now().await;
            let server = client.server();
            if let Some(node) = SERVERS.iter().position(|name| *name == server) {
                nodes.kill(node);
                nodes.wait_for_exit(node).await?;
            }
            reporter.line(&format!(
                "killed consumer leader {server} with SIGKILL after {confirmed} confirmed acks, \
                 with {batch} more messages in progress"
            ));
            (has_killed, killed_at) = (true, Some(Instant::now()));
            client = leader(nodes, CONSUMER, STEP).await?;
        }
    }
}

/// Fills the stream, and returns the payload of each sequence.
async fn publish(nodes: &Nodes) -> Result<BTreeMap<u64, String>, DemoError> {
    let step = format!("publishing to {STREAM}");
    let settings = PublisherSettings { window: MESSAGES as usize, ..PublisherSettings::default() };
    let mut publisher = Publisher::new(nodes.addresses(), nodes.access().clone(), STREAM, settings);
    let text = |number| format!("job {number}");
    for text in (0..MESSAGES).map(text) {
        let header = message_id_header(&text);
        let request = Request::Publish { subject: SUBJECT.into(), header, payload: text.into() };
        publisher.offer(request).map_err(|_| hung(&step, "the window is full".into()))?;
    }
    let mut outcomes = Vec::new();
    while !publisher.is_done() {
        publisher.outcomes(&mut outcomes).await.map_err(|why| client_error(&step, why))?;
    }
    let stored = outcomes.into_iter().map(|published| match published.outcome {
        Ok(stored) => Ok((stored.sequence, text(published.number))),
        Err(why) => Err(DemoError::Refused { what: step.clone(), why }),
    });
    stored.collect()
}

fn error_in(answer: &Answer) -> Option<ApiError> {
    let Answer::Json(json) = answer else { return None };
    refusal(json)
}

#[cfg(test)]
mod tests {
    use jetwake::ids::Sequence;
    use jetwake::time::Time;

    use super::*;

    #[test]
    fn the_record_finds_a_message_that_is_missing_changed_or_repeated() {
        // A digit delivers that message, `x` a changed one, and `c` confirms all acks.
        for (script, verified) in
            [("12c", true), ("112c", true), ("1c", false), ("1c21c", false), ("12xc", false)]
        {
            let published = [(1, "1".into()), (2, "2".into())].into();
            let mut record = Record { published, ..Record::default() };
            for step in script.chars() {
                match step {
                    'c' => (1..=2).for_each(|sequence| record.confirm(sequence)),
                    _ => record.receive(&Message {
                        sequence: Sequence::new(step.to_digit(10).unwrap_or(1).into()),
                        time: Time::ZERO,
                        subject: "$JS.ACK.x jobs".into(),
                        header: Bytes::new(),
                        payload: step.to_string().into(),
                    }),
                }
            }
            assert_eq!(record.figures().is_verified(), verified, "{script}");
        }
    }
}
