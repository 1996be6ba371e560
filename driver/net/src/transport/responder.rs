//! Answers requests on a NATS connection of their own, outside the event loop.

use bytes::Bytes;
use jetwake::command::ClientCommand;
use jetwake::event::{ClientEvent, ClientMessage};

use super::{Transport, TransportError, nats};

impl Transport {
    /// Connects to a NATS server as a client, and answers the requests on these subjects one at a
    /// time. If no server is up, the transport waits for one in the background.
    ///
    /// # Errors
    /// [`TransportError::Nats`] if the settings are invalid, or the server rejects the connection.
    pub async fn answer_nats_requests<F: Future<Output = Option<String>> + Send>(
        &mut self,
        access: nats::NatsAccess,
        subjects: Vec<String>,
        answer: impl Fn(ClientMessage) -> F + Send + 'static,
    ) -> Result<(), TransportError> {
        let service = nats::Service { access, streams: Vec::new(), api: false };
        let mut link = nats::ClientsLink::start(service, &self.shared, &mut self.tasks).await?;
        self.tasks.spawn(async move {
            loop {
                link.ready(0).await;
                for event in link.take(0).into_iter().flatten() {
                    match event {
                        ClientEvent::Connected { .. } => {
                            for subject in subjects.iter().cloned().map(Bytes::from) {
                                link.perform(ClientCommand::Subscribe {
                                    subject,
                                    queue: Bytes::new(),
                                });
                            }
                        }
                        ClientEvent::Message(request) if !request.reply.is_empty() => {
                            let subject = request.reply.clone();
                            let response = answer(request);
                            if let Some(payload) = response.await.map(Bytes::from) {
                                link.perform(ClientCommand::Publish(ClientMessage {
                                    subject,
                                    payload,
                                    ..ClientMessage::default()
                                }));
                                link.flush();
                            }
                        }
                        _ => {}
                    }
                }
                link.flush();
            }
        });
        Ok(())
    }
}
