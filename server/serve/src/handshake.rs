//! Takes the socket of a client or a leaf node through TLS and the WebSocket upgrade, up to its first operation.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use crate::login::{Evidence, Party, WebSocketGate, nonce};
use crate::shared::Shared;
use crate::socket::{LINGER, Pump, Registered, shut_down};
use crate::tls::{Proof, Tls};
use crate::websocket::Framed;

/// The first byte of a TLS handshake.
const TLS_RECORD: u8 = 0x16;
const TLS_FAILURE: &str = "TLS Handshake Failure";

/// Serves a client of the standard listener until its connection ends.
pub(crate) async fn serve_client(shared: Arc<Shared>, stream: TcpStream, address: SocketAddr) {
    // Under the router's lock, so that a reload cannot come between the two.
    let (id, tls) = shared.with(|state| {
        let gate = shared.gate();
        (state.router.accept(shared.now(), Some(address), gate.nonce()), gate.tls.clone())
    });
    let connection = Registered::new(shared, id);
    match tls {
        None => Pump::new(&connection, stream).run_client(None).await,
        // Boxed, so that a plain connection's task has no room for it.
        Some(tls) => Box::pin(serve_tls(&connection, stream, &tls, Party::Client)).await,
    }
}

/// Serves a connection of the listener for leaf nodes until it ends.
pub(crate) async fn serve_leaf(shared: Arc<Shared>, stream: TcpStream, address: SocketAddr) {
    let (id, tls) = shared.with(|state| {
        let tls = shared.gate().leaves.standard.as_ref().and_then(|gate| gate.tls.clone());
        (state.router.accept_leaf(shared.now(), Some(address), nonce(), false), tls)
    });
    let (connection, evidence) =
        (Registered::new(shared, id), Evidence { party: Party::Leaf, ..Evidence::default() });
    match tls {
        None => Pump::new(&connection, stream).run_client(Some(&evidence)).await,
        Some(tls) => Box::pin(serve_tls(&connection, stream, &tls, Party::Leaf)).await,
    }
}

/// The next byte of a socket, which stays unread. `None` if the socket ends or is silent.
async fn peek(stream: &TcpStream, deadline: Instant) -> Option<u8> {
    let mut byte = [0];
    matches!(timeout_at(deadline, stream.peek(&mut byte)).await, Ok(Ok(1))).then_some(byte[0])
}

/// Upstream: `createClientEx` in `server.go`.
async fn serve_tls(
    connection: &Arc<Registered>,
    mut stream: TcpStream,
    tls: &Arc<Tls>,
    party: Party,
) {
    let is_first = tls.settings.handshake_first
        && match tls.settings.handshake_fallback {
            Some(delay) => peek(&stream, Instant::now() + delay).await == Some(TLS_RECORD),
            None => true,
        };
    let deadline = Instant::now() + tls.settings.timeout;
    if !is_first {
        let Ok(Ok(())) = timeout_at(deadline, stream.write_all(&connection.take_output())).await
        else {
            return;
        };
        if tls.is_optional && peek(&stream, deadline).await != Some(TLS_RECORD) {
            return Pump::new(connection, stream).run_client(None).await;
        }
    }
    match tls.accept(stream, deadline).await {
        Ok((stream, proof)) => {
            Pump::new(connection, stream)
                .run_client(Some(&Evidence { party, proof: Some(proof), upgraded: None }))
                .await;
        }
        Err(why) => connection.refuse(TLS_FAILURE, &why),
    }
}

/// Serves a client of the WebSocket listener until its connection ends.
pub(crate) async fn serve_websocket(shared: Arc<Shared>, stream: TcpStream, address: SocketAddr) {
    let Some(listener) = shared.gate().websocket.clone() else { return };
    let deadline = Instant::now() + listener.upgrade.settings.handshake_timeout;
    // The probe of a load balancer sends nothing, and is not worth a line in the log.
    if peek(&stream, deadline).await.is_none() {
        return;
    }
    let tls = listener.gate.tls.clone();
    let client = Upgrading { shared, listener, address, deadline };
    let Some(tls) = tls else { return client.serve(stream, None).await };
    let secure = async {
        match tls.accept(stream, deadline.min(Instant::now() + tls.settings.timeout)).await {
            Ok((stream, proof)) => client.serve(stream, Some(proof)).await,
            Err(why) => client.register(false).refuse(TLS_FAILURE, &why),
        }
    };
    Box::pin(secure).await;
}

/// A WebSocket client that the router does not know yet.
struct Upgrading {
    shared: Arc<Shared>,
    listener: Arc<WebSocketGate>,
    address: SocketAddr,
    deadline: Instant,
}

impl Upgrading {
    fn register(self, is_leaf: bool) -> Arc<Registered> {
        let Self { shared, listener, address, .. } = self;
        let (address, nonce) =
            (Some(address), if is_leaf { nonce() } else { listener.gate.nonce() });
        let id = shared.route(|router| match is_leaf {
            true => router.accept_leaf(shared.now(), address, nonce, true),
            false => router.accept_websocket(shared.now(), address, nonce),
        });
        Registered::new(shared, id)
    }

    async fn serve(self, mut stream: impl AsyncRead + AsyncWrite + Unpin, proof: Option<Proof>) {
        let leaf_refusal = self.shared.gate().leaves.websocket_refusal().map(String::from);
        let upgrade = self.listener.upgrade.accept(&mut stream, leaf_refusal.as_deref());
        let upgraded = timeout_at(self.deadline, upgrade).await;
        let upgraded = upgraded.unwrap_or_else(|_| Err("handshake_timeout has passed".into()));
        let connection = self.register(upgraded.as_ref().is_ok_and(|upgraded| upgraded.is_leaf));
        let upgraded = match upgraded {
            Ok(upgraded) => upgraded,
            Err(why) => {
                connection.refuse("WebSocket Handshake Failure", &why);
                return drop(timeout(LINGER, shut_down(&mut stream)).await);
            }
        };
        let party = if upgraded.is_leaf { Party::Leaf } else { Party::Client };
        let evidence = Evidence { party, proof, upgraded: Some(upgraded) };
        // A reload during the handshakes has not seen this client.
        if let Some(reason) = connection.shared.gate().rejects(&evidence) {
            connection.close(reason);
        }
        let mut framed = Framed::new(stream, || connection.reason());
        Pump::new(&connection, &mut framed).run(Some(&evidence)).await;
        match &framed.decoder.end {
            Some(Ok(())) => connection.close("Client Closed"),
            Some(Err(why)) => connection.refuse("Protocol Violation", why),
            None => return,
        }
        let _ = timeout(LINGER, shut_down(&mut framed)).await;
    }
}
