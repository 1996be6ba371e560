//! A call: a short connection on which two servers exchange their cards.
//!
//! The caller gives a client's hello with a reserved name, and the response has the role of a client too.
//! A server that takes no calls responds as a peer.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use jetwake::internals::formation::{CONNECT_TIMEOUT, Card, FOUND_NATS_SERVER};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::transport::Shared;
use crate::transport::body::{Hello, Role, decode_one};
use crate::transport::connection::{ConnectionError, FrameReader, write_frame};
use crate::transport::frame::Kind;
use crate::transport::peer_link::{Dialed, exchange_hellos};
use crate::transport::security::Proof;

/// The name in a caller's hello.
pub(in crate::transport) const CALLER: &str = "$JW.CALL";
const TAKES_NO_CALLS: &str = "this is not a `jetwake serve` of 0.4.0 or later: upgrade it";
/// Maximum addresses of one host name that are called.
const MAX_ADDRESSES: usize = 64;
/// Maximum bytes that are read of a nats-server's first line.
const MAX_INFO: u64 = 16 << 10;

/// Calls every server at an address. It fails unless all of one address family respond, because a
/// new cluster must not be founded without one of them.
pub(super) async fn call(
    shared: &Arc<Shared>,
    address: &str,
) -> Result<Vec<Result<Card, String>>, String> {
    let limit = shared.bounds.handshake;
    let found = timeout(limit, tokio::net::lookup_host(address)).await;
    let found = found.map_err(|_| "the name lookup timed out")?.map_err(|why| why.to_string())?;
    let mut calls = JoinSet::new();
    for socket in found.collect::<BTreeSet<_>>().into_iter().take(MAX_ADDRESSES) {
        let (shared, address) = (Arc::clone(shared), address.to_owned());
        calls.spawn(async move {
            let result = timeout(limit, call_one(&shared, &address, socket)).await;
            match result.unwrap_or(Err(ConnectionError::Timeout(limit))) {
                Err(why) if is_misunderstanding(&why) && is_nats_server(socket).await => {
                    (socket, Err(ConnectionError::Identity(FOUND_NATS_SERVER.into())))
                }
                result => (socket, result),
            }
        });
    }
    let (mut families, mut error) =
        ([Vec::new(), Vec::new()], "the name has no address".to_owned());
    for (socket, result) in calls.join_all().await {
        families[usize::from(socket.is_ipv6())].push(result.map_err(|why| why.to_string()));
    }
    for family in families.into_iter().filter(|family| !family.is_empty()) {
        match family.into_iter().collect() {
            Ok(responses) => return Ok(responses),
            Err(why) => error = why,
        }
    }
    Err(error)
}

/// Whether the other side may speak another protocol.
fn is_misunderstanding(error: &ConnectionError) -> bool {
    use std::io::ErrorKind::{ConnectionReset, InvalidData};
    match error {
        ConnectionError::Io(error) => matches!(error.kind(), ConnectionReset | InvalidData),
        error => matches!(error, ConnectionError::Frame(_)),
    }
}

/// Whether an address is a nats-server's port for routes. Unlike jetwake's, that speaks first.
async fn is_nats_server(socket: SocketAddr) -> bool {
    let read = async {
        let (stream, mut line) = (TcpStream::connect(socket).await.ok()?, String::new());
        BufReader::new(stream.take(MAX_INFO)).read_line(&mut line).await.ok().map(|_| line)
    };
    let line = timeout(CONNECT_TIMEOUT, read).await.ok().flatten();
    line.is_some_and(|line| line.starts_with("INFO {") && !line.contains("\"client_id\""))
}

/// Returns a server's card, or its refusal of this one's. Unlike that, an error ends no open connection.
async fn call_one(
    shared: &Shared,
    address: &str,
    socket: SocketAddr,
) -> Result<Result<Card, String>, ConnectionError> {
    let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(socket)).await;
    let stream = stream.map_err(|_| ConnectionError::Timeout(CONNECT_TIMEOUT))??;
    stream.set_nodelay(true)?;
    let secured = shared.secure(stream, None, address).await?;
    let own = Hello { name: CALLER.into(), role: Role::Client, largest: 0, ..shared.greeting() };
    let (dialed, proof) = exchange_hellos(secured, &own, shared.routing().login).await?;
    let Dialed { mut frames, mut writer, hello: Hello { name, role, .. } } = dialed;
    shared.check_server(proof.as_ref(), &name).map_err(ConnectionError::Identity)?;
    if role == Role::Peer {
        return Err(ConnectionError::Identity(TAKES_NO_CALLS.into()));
    }
    write_card(&mut writer, &own_card(shared)).await?;
    match read_card(&mut frames).await {
        Err(ConnectionError::Refused(why)) => Ok(Err(why)),
        card => Ok(Ok(Card { name, ..card? })),
    }
}

/// Responds to a call whose hello was admitted. `ends` are this side's address and the caller's.
pub(in crate::transport) async fn respond(
    shared: &Shared,
    frames: &mut FrameReader<impl AsyncRead + Unpin>,
    writer: &mut (impl AsyncWrite + Unpin),
    proof: Option<&Proof>,
    ends: [IpAddr; 2],
) -> Result<(), ConnectionError> {
    write_frame(writer, Kind::Hello, &[Hello { role: Role::Client, ..shared.greeting() }]).await?;
    frames.set_max_item(0);
    let card = located(read_card(frames).await?, ends[1]);
    let checked = shared.check_server(proof, &card.name);
    match checked.and_then(|()| shared.form(|it, now| it.greet(now, card)).unwrap_or(Ok(()))) {
        Ok(()) => write_card(writer, &located(own_card(shared), ends[0])).await,
        Err(why) => write_frame(writer, Kind::Refusal, &[why]).await,
    }
}

fn own_card(shared: &Shared) -> Card {
    let Some(discovery) = &shared.discovery else { return Card::default() };
    let address = match shared.routing().advertise {
        Some(address) if crate::client::has_port(&address) => address,
        Some(host) => format!("{host}:{}", discovery.listens.port()),
        None => discovery.listens.to_string(),
    };
    Card { address, ..discovery.lock().card().clone() }
}

/// Gives a server that listens on all its addresses that of its end of the connection.
fn located(mut card: Card, ip: IpAddr) -> Card {
    if let Some(any) = card.address.parse::<SocketAddr>().ok().filter(|it| it.ip().is_unspecified())
    {
        card.address = SocketAddr::new(ip.to_canonical(), any.port()).to_string();
    }
    card
}

async fn write_card(
    writer: &mut (impl AsyncWrite + Unpin),
    card: &Card,
) -> Result<(), ConnectionError> {
    write_frame(writer, Kind::Hello, &[serde_json::to_string(card).unwrap_or_default()]).await
}

async fn read_card(
    frames: &mut FrameReader<impl AsyncRead + Unpin>,
) -> Result<Card, ConnectionError> {
    serde_json::from_str(decode_one(&frames.hello_frame().await?)?)
        .map_err(|why| ConnectionError::Identity(format!("found an invalid card: {why}")))
}
