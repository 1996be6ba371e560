//! Serves the pulls and acks of jetwake's own network clients, through a [`ConsumerHandle`].
//!
//! Both are a [`Request::Api`] to the group `STREAM.CONSUMER`:
//!
//! | subject | payload | answer |
//! |---|---|---|
//! | `$JS.API.CONSUMER.MSG.NEXT.STREAM.CONSUMER` | `{"batch":100,"expires":NANOSECONDS}` | Messages. Each subject is the ack subject, a space, and the stored subject |
//! | An ack subject | As in NATS, such as `+ACK` | `{}`, once the ack is committed |

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jetwake::command::{Answer, Message};
use jetwake::event::Request;
use jetwake::wire::ApiError;
use jetwake_net::internals::{ClientRequest, Requester};
use serde::Deserialize;
use serde_json::json;

use super::{ConsumerHandle, Delivery, HandleError, Hub};

/// Maximum time for which a pull waits. It outlives a client that disconnects.
const MAX_WAIT: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Pull {
    batch: usize,
    expires: u64,
}

impl Hub {
    /// Starts serving a request if it is a pull or an ack, and returns whether it is. The client's
    /// limit on requests in flight bounds the tasks.
    pub(crate) fn serve_remote(
        &self,
        client: &Arc<dyn Requester>,
        request: &ClientRequest,
    ) -> bool {
        let ClientRequest { id, stream, request: Request::Api { subject, payload, .. }, weight } =
            request
        else {
            return false;
        };
        let is_ack = subject.starts_with(b"$JS.ACK.");
        if !is_ack && !subject.starts_with(b"$JS.API.CONSUMER.MSG.NEXT.") {
            return false;
        }
        let consumer = ConsumerHandle(self.handle(&String::from_utf8_lossy(stream)));
        let (client, id, weight) = (Arc::clone(client), *id, *weight);
        let (subject, payload) = (subject.clone(), payload.clone());
        tokio::spawn(async move {
            let answer = match is_ack {
                true => consumer.reply(subject, payload).await.map(|()| Answer::Json("{}".into())),
                false => pull(&consumer, &payload, weight).await,
            };
            client.answer(id, weight, &answer.unwrap_or_else(refusal));
        });
        true
    }
}

async fn pull(
    consumer: &ConsumerHandle,
    body: &Bytes,
    bytes: usize,
) -> Result<Answer, HandleError> {
    let Pull { batch, expires } = serde_json::from_slice(body)
        .map_err(|error| HandleError::bad_request(format!("invalid pull request: {error}")))?;
    let wait = Duration::from_nanos(expires).min(MAX_WAIT);
    let with_ack_subject = |Delivery { message, ack_subject, .. }| Message {
        subject: [&ack_subject[..], b" ", &message.subject].concat().into(),
        ..message
    };
    let messages = consumer.fetch_within(batch, bytes.max(1), wait).await?;
    Ok(Answer::Messages {
        messages: messages.into_iter().map(with_ack_subject).collect(),
        next: None,
    })
}

fn refusal(error: HandleError) -> Answer {
    let error = match error {
        HandleError::NotLeader { .. } => ApiError::CLUSTER_NOT_LEADER,
        HandleError::Refused(error) => error,
        _ => ApiError::CLUSTER_NOT_AVAIL,
    };
    Answer::Json(json!({ "error": error }).to_string().into())
}
