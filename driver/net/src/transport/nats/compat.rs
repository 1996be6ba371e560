//! Released functions that are built on async-nats. They are frozen: a running node does not use
//! them, and they get no new features.

mod forwarding;

use std::future::ready;
use std::time::Duration;

use async_nats::{
    Auth, AuthError, Client, ConnectError, ConnectErrorKind, ConnectOptions, Event, HeaderMap,
};
use bytes::Bytes;

pub(in crate::transport) use self::forwarding::ForwardingLink;
use super::dial::Failure;
use super::login::{Login, Proof};
use super::urls::Urls;
use super::{NatsAccess, NatsError, Service};
use crate::transport::{Bounds, Transport, TransportError};

/// Interval between pings to the server.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum messages queued in one subscription. Further messages are dropped.
const SUBSCRIPTION_CAPACITY: usize = 8 * 1024;

impl NatsAccess {
    /// Connects to the server. Until it is dropped, the client reconnects and restores its
    /// subscriptions after a lost connection. It does not receive its own messages. `name` appears
    /// in the server's monitoring, and `on_event` is called for each connection event.
    ///
    /// # Errors
    /// [`NatsError`] if the server is unreachable now, or rejects the connection.
    pub async fn connect(
        &self,
        name: &str,
        on_event: impl Fn(&Event) + Send + Sync + 'static,
    ) -> Result<Client, NatsError> {
        let Urls { servers, user_info } = Urls::parse(&self.servers)?;
        self.check_prefix()?;
        let login = Login::new(self, user_info);
        login.prove(b"")?;
        let Bounds { reconnect_min, reconnect_max, .. } = Bounds::default();
        let prove =
            move |nonce: Vec<u8>| ready(login.prove(&nonce).map(auth).map_err(AuthError::new));
        let mut options = ConnectOptions::with_auth_callback(prove)
            .require_tls(self.ca.is_some())
            .name(name)
            .no_echo()
            .ping_interval(PING_INTERVAL)
            .subscription_capacity(SUBSCRIPTION_CAPACITY)
            .reconnect_delay_callback(move |attempts| {
                let doublings = u32::try_from(attempts).unwrap_or(u32::MAX).min(16);
                reconnect_min.saturating_mul(1 << doublings).min(reconnect_max)
            })
            // The core's subjects are valid, and the server validates a client's reply subject.
            .skip_subject_validation(true)
            .event_callback(move |event| {
                on_event(&event);
                ready(())
            });
        if let Some(config) = self.custom_tls()? {
            options = options.tls_client_config(config);
        }
        // The URLs have no credentials, which async-nats would log.
        let servers: Vec<_> = servers.iter().map(ToString::to_string).collect();
        let connected = options.connect(servers).await;
        connected.map_err(|why| NatsError::Connect { servers: self.shown_servers(), why })
    }
}

fn auth(Proof { jwt, nkey, signature, auth_token, user, pass }: Proof) -> Auth {
    let mut auth = Auth::new();
    (auth.jwt, auth.nkey, auth.signature) = (jwt, nkey, signature);
    (auth.token, auth.username, auth.password) = (auth_token, user, pass);
    auth
}

/// The failures that [`NatsError::Connect`] reports, as errors of async-nats.
pub(super) fn connect_error(failure: &Failure) -> Option<ConnectError> {
    match failure {
        Failure::Rejected(why) if why == "authorization violation" => {
            Some(ConnectErrorKind::AuthorizationViolation.into())
        }
        Failure::Unavailable(why) if why == "timed out" => Some(ConnectErrorKind::TimedOut.into()),
        Failure::Unavailable(why) => Some(std::io::Error::other(why.clone()).into()),
        _ => None,
    }
}

impl Transport {
    /// Serves the clients of a NATS server without the core's help: their requests arrive as
    /// [`Inbound::Requests`](crate::transport::Inbound), and the event loop calls
    /// [`note_role`](Self::note_role).
    ///
    /// Prefer [`connect_nats_clients`](Self::connect_nats_clients). This method supports less of
    /// the API, normalizes headers, and drops messages in a burst.
    ///
    /// # Errors
    /// [`TransportError::Nats`] if the connection fails, or if the server's own JetStream would
    /// answer the same requests.
    pub async fn serve_nats_clients(&mut self, service: Service) -> Result<(), TransportError> {
        let link = ForwardingLink::start(service, &self.shared, &mut self.tasks).await?;
        self.forwarding = Some(link);
        Ok(())
    }
}

/// Encodes headers as a NATS header block. async-nats does not keep their order, so they are sorted
/// by name to make the encoding deterministic.
pub fn header_block(fields: &HeaderMap) -> Bytes {
    let mut sorted: Vec<(&str, _)> =
        fields.iter().map(|(name, values)| (name.as_ref(), values)).collect();
    sorted.sort_by_key(|(name, _)| *name);
    let mut block = b"NATS/1.0\r\n".to_vec();
    for (name, values) in sorted {
        for value in values {
            for part in [name, ": ", value.as_str(), "\r\n"] {
                block.extend_from_slice(part.as_bytes());
            }
        }
    }
    block.extend_from_slice(b"\r\n");
    block.into()
}
