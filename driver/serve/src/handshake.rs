//! Takes a client's socket through TLS and the WebSocket upgrade, up to its first operation.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use crate::login::{Evidence, WebSocketGate};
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
        Some(tls) => Box::pin(serve_tls(&connection, stream, &tls)).await,
    }
}

/// The next byte of a socket, which stays unread. `None` if the socket ends or is silent.
async fn peek(stream: &TcpStream, deadline: Instant) -> Option<u8> {
    let mut byte = [0];
    matches!(timeout_at(deadline, stream.peek(&mut byte)).await, Ok(Ok(1))).then_some(byte[0])
}

/// Upstream: `createClientEx` in `server.go`.
async fn serve_tls(connection: &Arc<Registered>, mut stream: TcpStream, tls: &Arc<Tls>) {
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
                .run_client(Some(&Evidence { proof: Some(proof), cookies: None }))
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
            Err(why) => client.register().refuse(TLS_FAILURE, &why),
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
    fn register(self) -> Arc<Registered> {
        let Self { shared, listener, address, .. } = self;
        let nonce = listener.gate.nonce();
        let id =
            shared.with(|state| state.router.accept_websocket(shared.now(), Some(address), nonce));
        Registered::new(shared, id)
    }

    async fn serve(self, mut stream: impl AsyncRead + AsyncWrite + Unpin, proof: Option<Proof>) {
        let upgraded = timeout_at(self.deadline, self.listener.upgrade.accept(&mut stream)).await;
        let connection = self.register();
        let cookies = match upgraded.unwrap_or_else(|_| Err("handshake_timeout has passed".into()))
        {
            Ok(cookies) => Some(cookies),
            Err(why) => {
                connection.refuse("WebSocket Handshake Failure", &why);
                return drop(timeout(LINGER, shut_down(&mut stream)).await);
            }
        };
        let evidence = Evidence { proof, cookies };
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
