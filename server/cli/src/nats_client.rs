//! The tools' connection to a NATS server.

use std::future::ready;
use std::time::Duration;

use async_nats::{Auth, AuthError, Client, ConnectOptions, Event, HeaderMap};
use bytes::Bytes;
use jetwake_net::internals::Bounds;
use jetwake_net::internals::nats::{Endpoints, Proof, hint};

use crate::transport::nats::{NatsAccess, NatsError};

/// Interval between pings to the server.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum messages queued in one subscription. Further messages are dropped.
const SUBSCRIPTION_CAPACITY: usize = 8 * 1024;

/// Connects to the server. Until it is dropped, the client reconnects and restores its
/// subscriptions after a lost connection. It does not receive its own messages. `name` appears
/// in the server's monitoring, and `on_event` is called for each connection event.
///
/// # Errors
/// [`NatsError`] if the server is unreachable now, or rejects the connection.
pub async fn connect(
    access: &NatsAccess,
    name: &str,
    on_event: impl Fn(&Event) + Send + Sync + 'static,
) -> Result<Client, NatsError> {
    let Endpoints { urls, login, tls } = Endpoints::new(access)?;
    let Bounds { reconnect_min, reconnect_max, .. } = Bounds::default();
    let prove = move |nonce: Vec<u8>| ready(login.prove(&nonce).map(auth).map_err(AuthError::new));
    let mut options = ConnectOptions::with_auth_callback(prove)
        .require_tls(access.ca.is_some())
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
    if let Some(config) = tls {
        options = options.tls_client_config(config);
    }
    let servers = urls.join(", ");
    let connected = options.connect(urls).await;
    connected.map_err(|why| NatsError::Ended { servers, why: format!("{why}{}", hint(&why)) })
}

fn auth(Proof { jwt, nkey, signature, auth_token, user, pass }: Proof) -> Auth {
    let mut auth = Auth::new();
    (auth.jwt, auth.nkey, auth.signature) = (jwt, nkey, signature);
    (auth.token, auth.username, auth.password) = (auth_token, user, pass);
    auth
}

/// Encodes headers as a NATS header block. async-nats does not keep their order, so they are sorted
/// by name to make the encoding deterministic.
pub(crate) fn header_block(fields: &HeaderMap) -> Bytes {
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
