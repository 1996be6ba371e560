//! Publishes the requests of a callout in its account, and passes each first response to its login.

use std::collections::BTreeMap;
use std::sync::Arc;

use jetwake_auth::internals::{CALLOUT_INBOX, CALLOUT_SUBJECT, Request};
use jetwake_net::internals::randomness;
use jetwake_router::User;
use tokio::sync::{mpsc, oneshot};

use crate::internal_client::{Incoming, InternalClient};
use crate::shared::Shared;

pub(super) struct Question {
    pub(super) request: Request,
    pub(super) respond: oneshot::Sender<Incoming>,
}

/// Passes questions to the service as this user, until the router closes the client or no more can come.
pub(super) async fn run(shared: Arc<Shared>, user: User, mut questions: mpsc::Receiver<Question>) {
    let inbox = format!("{CALLOUT_INBOX}.{:016x}", randomness::draw());
    let client = InternalClient::connect(&shared, user, &[&format!("{inbox}.*")]);
    let mut logins = Logins::default();
    loop {
        let next_question = async {
            client.ready().await;
            questions.recv().await
        };
        tokio::select! {
            responses = client.receive() => {
                let Some(responses) = responses else { return };
                responses.into_iter().for_each(|response| logins.respond(response));
            }
            question = next_question => {
                let Some(Question { request, respond }) = question else { return };
                if !respond.is_closed() {
                    let reply = format!("{inbox}.{:016x}", randomness::draw());
                    client.publish(CALLOUT_SUBJECT, &reply, &request.header, &request.payload);
                    logins.add(reply, respond);
                }
            }
        }
    }
}

/// The logins that wait for a response.
#[derive(Default)]
struct Logins {
    /// By their reply subjects. The first response removes its entry.
    waiting: BTreeMap<String, oneshot::Sender<Incoming>>,
    /// The length at which those that have timed out are removed.
    prune_at: usize,
}

impl Logins {
    fn add(&mut self, reply: String, login: oneshot::Sender<Incoming>) {
        if self.waiting.len() >= self.prune_at {
            self.waiting.retain(|_, login| !login.is_closed());
            self.prune_at = 2 * self.waiting.len() + 64;
        }
        self.waiting.insert(reply, login);
    }

    fn respond(&mut self, response: Incoming) {
        if let Some(login) = self.waiting.remove(&response.subject) {
            // The login may have timed out.
            let _ = login.send(response);
        }
    }
}
