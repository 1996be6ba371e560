//! The transport on real loopback sockets: admission, what closes a connection, and reconnects.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use jetwake::command::{Answer, Destination};
use jetwake::event::Request;
use jetwake::ids::{PeerId, Sequence};
use jetwake::subject::Subject;
use jetwake_net::internals::Security;
use jetwake_net::internals::body::{Hello, Role, decode_one};
use jetwake_net::internals::certificates::{Authority, CertificateError};
use jetwake_net::internals::client::{Access, Client, NodeAddress};
use jetwake_net::internals::frame;
use jetwake_net::internals::frame::Kind;
use jetwake_net::internals::{Bounds, Inbound, Rights, Transport, TransportSettings};
use jetwake_tokio::internals::Clock;
use jetwake_tokio::transport::TransportError;
use jetwake_tokio::transport::tls::TlsFiles;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::Receiver;
use tokio::time::timeout;

use crate::support::{
    Ports, assert_contains, ensure, tempdir, test_access, transport_settings, within,
};

/// More than anything here takes; a test that waits so long has failed.
const PATIENCE: Duration = Duration::from_secs(20);

fn settings(name: &str, peers: &[(&str, &str)]) -> TransportSettings {
    let bounds = Bounds { reconnect_max: Duration::from_millis(100), ..Bounds::default() };
    TransportSettings { bounds, ..transport_settings(name, peers) }
}

fn address_of(transport: &Transport) -> NodeAddress {
    transport.address().to_string().parse().expect("an address")
}

async fn next(inbound: &mut Receiver<Inbound>) -> Inbound {
    timeout(PATIENCE, inbound.recv()).await.expect("something in time").expect("a live transport")
}

/// The next batch of messages from a peer.
async fn next_messages(inbound: &mut Receiver<Inbound>) -> Vec<Bytes> {
    loop {
        if let Inbound::Messages { messages, .. } = next(inbound).await {
            return messages.into_iter().map(|message| message.payload).collect();
        }
    }
}

/// Waits until a count has reached a value.
async fn reaches(what: &str, expected: u64, count: impl Fn() -> u64) {
    within(PATIENCE, async || ensure(count() >= expected, count())).await.expect(what);
}

/// The settings of two transports that know each other, and their ports.
fn two() -> (TransportSettings, TransportSettings, Ports) {
    let ports = Ports::claim();
    let (first, second) = (ports.address(0), ports.address(1));
    let mut n1 = settings("n1", &[("n2", &second)]);
    let mut n2 = settings("n2", &[("n1", &first)]);
    (n1.listen, n2.listen) = (first, second);
    (n1, n2, ports)
}

async fn start(settings: &TransportSettings) -> (Transport, Receiver<Inbound>) {
    Transport::start(settings.clone()).await.expect("the address is free")
}

fn hello(role: Role, name: &str) -> BytesMut {
    let mut buffer = BytesMut::new();
    let hello = Hello { name: name.into(), cluster: "test".into(), role, largest: 1 << 20 };
    frame::encode(&mut buffer, Kind::Hello, &[hello]).expect("a hello serializes");
    buffer
}

/// Everything that comes until the other side closes.
async fn until_closed(stream: &mut TcpStream) -> BytesMut {
    let mut received = BytesMut::new();
    let reading = async {
        // Bytes that the other side has not read may cause a reset.
        while stream.read_buf(&mut received).await.is_ok_and(|length| length > 0) {}
    };
    timeout(PATIENCE, reading).await.expect("the connection was not closed");
    received
}

#[tokio::test]
async fn a_bad_frame_closes_its_connection_and_no_other() {
    let (transport, mut inbound) = start(&settings("n1", &[("n2", "127.0.0.1:1")])).await;
    let mut witness =
        Client::connect(&address_of(&transport), &test_access()).await.expect("a sound client");

    let mut sound = BytesMut::new();
    frame::encode::<u8>(&mut sound, Kind::Ping, &[]).expect("a ping serializes");
    let changed = |place: usize, value: u8| {
        let mut frame = sound.clone();
        frame[place] = value;
        frame
    };
    let of_kind = |kind| {
        let mut frame = BytesMut::new();
        frame::encode(&mut frame, kind, &[0xff_u8; 3]).expect("bytes serialize");
        frame
    };
    let bad: Vec<(&str, BytesMut)> = vec![
        ("another protocol", BytesMut::from("GET / HTTP/1.1\r\n\r\n")),
        ("another version", changed(4, 2)),
        ("an unknown kind", changed(5, 200)),
        ("a length beyond the bound", changed(9, 0x7f)),
        ("a wrong checksum", changed(13, sound[13] ^ 1)),
        ("a body that does not decode", of_kind(Kind::Requests)),
        ("a frame out of place", of_kind(Kind::Answers)),
    ];
    for (role, name) in [(None, ""), (Some(Role::Client), "c"), (Some(Role::Peer), "n2")] {
        for (what, frame) in &bad {
            let refused = transport.counters().frames_refused.get();
            let mut stream = TcpStream::connect(transport.address()).await.expect("it listens");
            if let Some(role) = role {
                stream.write_all(&hello(role, name)).await.expect("a hello leaves");
            }
            stream.write_all(frame).await.expect("a frame leaves");
            until_closed(&mut stream).await;
            reaches(what, refused + 1, || transport.counters().frames_refused.get()).await;
        }
    }

    witness.submit(5, "S", &Request::Info).expect("the witness is still connected");
    let Inbound::Requests { client, requests } = next(&mut inbound).await else {
        panic!("expected the witness's request");
    };
    assert_eq!((requests[0].id, &requests[0].request), (5, &Request::Info));
    client.answer(5, 0, &Answer::Json(Bytes::from_static(b"{}")));
    let mut answers = Vec::new();
    witness.answers(&mut answers).await.expect("the node lives on");
    assert_eq!(answers.len(), 1);
}

/// On a slow link, a ping waits behind the data for longer than its sender waits for the pong.
#[tokio::test]
async fn a_peer_whose_data_arrives_gets_pongs_without_pings() {
    let mut settings = settings("n1", &[("n2", "127.0.0.1:1")]);
    settings.bounds.ping = Duration::from_secs(1);
    let (transport, _inbound) = start(&settings).await;
    let (mut data, mut pong) = (BytesMut::new(), BytesMut::new());
    frame::encode(&mut data, Kind::Messages, &[0_u8; 100]).unwrap();
    frame::encode::<u8>(&mut pong, Kind::Pong, &[]).unwrap();
    let mut stream = TcpStream::connect(transport.address()).await.unwrap();
    stream.write_all(&hello(Role::Peer, "n2")).await.unwrap();
    for byte in &data[..40] {
        stream.write_all(&[*byte]).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    stream.shutdown().await.unwrap();
    assert!(until_closed(&mut stream).await.ends_with(&pong));
}

#[tokio::test]
async fn strangers_learn_why_they_are_refused() {
    let (transport, _inbound) = start(&settings("n1", &[("n2", "127.0.0.1:1")])).await;
    let mut other_cluster = test_access();
    other_cluster.cluster = "elsewhere".into();
    let error = Client::connect(&address_of(&transport), &other_cluster).await;
    assert_contains(error.expect_err("another cluster"), "\"elsewhere\", expected \"test\"");

    let mut stream = TcpStream::connect(transport.address()).await.expect("it listens");
    stream.write_all(&hello(Role::Peer, "n9")).await.expect("a hello leaves");
    let mut received = until_closed(&mut stream).await;
    let frame = frame::decode(&mut received, 1 << 16).expect("a frame").expect("a whole one");
    let why: &str = decode_one(&frame).expect("a text");
    assert_eq!(why, "server \"n9\" is not among the peers of this node");

    let named = NodeAddress { name: Some("n3".into()), ..address_of(&transport) };
    let error =
        Client::connect(&named, &test_access()).await.expect_err("another server").to_string();
    assert!(error.contains("found server \"n1\", expected \"n3\""), "{error}");
}

#[tokio::test]
async fn messages_of_one_turn_share_a_frame_and_keep_their_order() {
    let (n1, n2, _ports) = two();
    let (first, mut from_first) = start(&n1).await;
    let (_second, mut inbound) = start(&n2).await;
    let n2 = PeerId::from_name("n2");
    assert!(matches!(next(&mut from_first).await, Inbound::Connected(id) if id == n2));

    let to = Destination::Peers(Arc::new([n2]));
    for group in 0..5000_u32 {
        let subject = Subject::from(format!("$NRG.AE.g{group}"));
        first.send(&to, &subject, Some(&subject), &Bytes::copy_from_slice(&group.to_le_bytes()));
    }
    let (mut got, mut batches) = (0_u32, 0);
    while got < 5000 {
        let Inbound::Messages { from, messages } = next(&mut inbound).await else { continue };
        assert_eq!(from, Some(PeerId::from_name("n1")));
        for message in messages {
            assert_eq!(message.payload, &got.to_le_bytes()[..]);
            assert_eq!(message.subject, Subject::from(format!("$NRG.AE.g{got}")));
            assert_eq!(message.reply, Some(message.subject));
            got += 1;
        }
        batches += 1;
    }
    assert_eq!(batches, 1, "5000 small messages fit one frame");
}

#[tokio::test]
async fn a_peer_that_comes_back_is_connected_again() {
    let (n1, n2, _ports) = two();
    let (first, mut inbound) = start(&n1).await;
    let to = Destination::Peers(Arc::new([PeerId::from_name("n2")]));
    let subject = Subject::from_static("$NRG.V.g");
    for life in 0..3_u8 {
        let (second, mut received) = start(&n2).await;
        assert!(matches!(next(&mut inbound).await, Inbound::Connected(_)), "life {life}");
        first.send(&to, &subject, None, &Bytes::copy_from_slice(&[life]));
        assert_eq!(next_messages(&mut received).await[0], &[life][..]);
        drop(second);
        assert!(matches!(next(&mut inbound).await, Inbound::Disconnected(_)), "life {life}");
        // A message for an absent peer is dropped and counted.
        first.send(&to, &subject, None, &Bytes::from_static(b"lost"));
        assert_eq!(first.counters().messages_unconnected.get(), u64::from(life) + 1);
    }
}

#[tokio::test]
async fn a_start_waits_briefly_for_an_address_that_is_being_released() {
    let (n1, _, _ports) = two();
    let previous = TcpListener::bind(&n1.listen).await.expect("a free port");
    let refused = Transport::start(n1.clone()).await;
    assert!(matches!(refused, Err(TransportError::Listen { .. })));
    let release = async {
        tokio::task::yield_now().await;
        drop(previous);
    };
    let ((transport, _inbound), ()) = tokio::join!(start(&n1), release);
    assert_eq!(transport.address().to_string(), n1.listen);
}

#[tokio::test]
async fn a_peer_that_does_not_read_costs_no_more_than_its_bound() {
    let deaf = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = deaf.local_addr().expect("an address").to_string();
    let mut settings = settings("n1", &[("n2", &address)]);
    settings.bounds.peer_queue = 1 << 20;
    let (transport, mut inbound) = start(&settings).await;
    let (mut stream, _) = deaf.accept().await.expect("it dials");
    stream.write_all(&hello(Role::Peer, "n2")).await.expect("a hello leaves");
    assert!(matches!(next(&mut inbound).await, Inbound::Connected(_)));

    let to = Destination::Subscribers;
    let (subject, payload) = (Subject::from_static("s"), Bytes::from(vec![0; 100_000]));
    for _ in 0..1000 {
        transport.send(&to, &subject, None, &payload);
        tokio::task::yield_now().await;
    }
    let counters = transport.counters();
    let (sent, dropped) = (counters.messages_sent.get(), counters.messages_over_bound.get());
    assert_eq!(sent + dropped, 1000);
    // What the system buffers of a socket comes on top.
    assert!(dropped > 800, "only {dropped} of 100 MB were dropped at a bound of 1 MiB");
}

#[tokio::test]
async fn a_client_is_read_no_further_than_its_requests_are_answered() {
    let mut settings = settings("n1", &[]);
    settings.bounds.client_requests = 100;
    a_hundred_are_read_until_some_are_answered(&settings, &Request::Campaign).await;
}

#[tokio::test]
async fn a_client_is_read_no_further_than_its_answers_would_have_room() {
    let mut settings = settings("n1", &[]);
    settings.bounds.client_bytes = 100 * settings.bounds.read;
    a_hundred_are_read_until_some_are_answered(&settings, &Request::Info).await;
}

/// A client asks this a thousand times, of a node whose bounds have room for a hundred.
async fn a_hundred_are_read_until_some_are_answered(settings: &TransportSettings, asked: &Request) {
    let (transport, mut inbound) = start(settings).await;
    let mut client =
        Client::connect(&address_of(&transport), &test_access()).await.expect("it listens");
    let mut taken = Vec::new();
    for id in 0..1000 {
        client.submit(id, "S", asked).expect("the queue has room");
        // Small frames, so that the bound lies between two of them.
        tokio::task::yield_now().await;
        while let Ok(Inbound::Requests { client, requests }) = inbound.try_recv() {
            taken.extend(requests.into_iter().map(|request| (client.clone(), request)));
        }
    }
    while taken.len() < 100 {
        let Inbound::Requests { client, requests } = next(&mut inbound).await else { continue };
        taken.extend(requests.into_iter().map(|request| (client.clone(), request)));
    }
    let more = timeout(Duration::from_millis(50), inbound.recv()).await;
    assert!(more.is_err(), "{} requests were read, and then more", taken.len());
    assert!(taken.len() < 200, "{} requests were read at a bound of 100", taken.len());

    let (mut answered, mut answers) = (0, Vec::new());
    while answers.len() < 1000 {
        for (client, request) in taken.drain(..) {
            assert_eq!(request.id, answered);
            client.answer(request.id, request.weight, &Answer::Json(Bytes::new()));
            answered += 1;
        }
        if answered < 1000 {
            let Inbound::Requests { client, requests } = next(&mut inbound).await else { continue };
            taken.extend(requests.into_iter().map(|request| (client.clone(), request)));
        } else {
            let read = timeout(PATIENCE, client.answers(&mut answers)).await;
            read.expect("answers in time").expect("a live connection");
        }
    }
    assert!(answers.iter().map(|answered| answered.id).eq(0..1000));
}

#[tokio::test]
async fn connections_without_a_hello_lock_no_client_out() {
    let mut settings = settings("n1", &[]);
    settings.bounds.handshake = PATIENCE * 2;
    let (transport, _inbound) = start(&settings).await;
    let mut silent = Vec::new();
    for _ in 0..200 {
        let mut stream = TcpStream::connect(transport.address()).await.expect("it listens");
        stream.write_all(&frame::MAGIC[..1]).await.expect("a byte leaves");
        silent.push(stream);
    }
    let (address, access) = (address_of(&transport), test_access());
    within(PATIENCE, async || Client::connect(&address, &access).await)
        .await
        .expect("a connection");
    until_closed(&mut silent[0]).await;
}

#[tokio::test]
async fn a_port_in_use_is_named() {
    let (first, _inbound) = start(&settings("n1", &[])).await;
    let mut second = settings("n2", &[]);
    second.listen = first.address().to_string();
    let error = Transport::start(second.clone()).await.expect_err("the port is taken");
    let TransportError::Listen { address, .. } = &error else { panic!("{error}") };
    assert_eq!(*address, second.listen);
    assert!(error.to_string().starts_with(&format!("cannot listen on {address}: ")), "{error}");
}

/// An authority in a dir of its own, and a certificate for each name.
fn certificates<'a>(
    names: impl IntoIterator<Item = &'a str>,
) -> (tempfile::TempDir, Vec<TlsFiles>) {
    let dir = tempdir();
    let authority = Authority::open(dir.path(), Clock::start().now(), 1).expect("an authority");
    let certify = |name| authority.certify_server(name, &["127.0.0.1".into()]).expect(name);
    let files = names.into_iter().map(certify).collect();
    (dir, files)
}

fn security(files: &TlsFiles) -> Security {
    Security::load(files).expect("files that were just made")
}

#[tokio::test]
async fn peers_and_clients_of_one_authority_meet_under_tls() {
    let (dir, files) = certificates(["n1", "n2"]);
    let (mut n1, mut n2, _ports) = two();
    (n1.security, n2.security) = (security(&files[0]), security(&files[1]));
    let (first, mut from_first) = start(&n1).await;
    let (_second, mut inbound) = start(&n2).await;
    assert!(matches!(next(&mut from_first).await, Inbound::Connected(_)));
    let payload = Bytes::from(vec![9; 1_000_000]);
    first.send(&Destination::Subscribers, &Subject::from_static("s"), None, &payload);
    assert_eq!(next_messages(&mut inbound).await[0], payload);

    // An authority that is opened again is the same one.
    let authority = Authority::open(dir.path(), Clock::start().now(), 1).expect("an authority");
    let files = authority.certify_client("alice").expect("a certificate");
    let access = Access { security: security(&files), ..test_access() };
    Client::connect(&address_of(&first), &access).await.expect("the host is in the certificate");
    let named = NodeAddress { name: Some("n1".into()), ..address_of(&first) };
    Client::connect(&named, &access).await.expect("the name is in the certificate");
    let other = NodeAddress { name: Some("n2".into()), ..address_of(&first) };
    let error = Client::connect(&other, &access).await.expect_err("another server").to_string();
    assert!(error.contains("not valid for name"), "{error}");
}

#[tokio::test]
async fn certificates_of_another_authority_are_refused() {
    let (_own, mine) = certificates(["n1", "n2"]);
    let (_other, foreign) = certificates(["n2", "alice"]);
    let (mut n1, mut n2, _ports) = two();
    // It trusts the CA of n1, so n1 is the side that must refuse.
    let forged = TlsFiles { ca: mine[0].ca.clone(), ..foreign[0].clone() };
    (n1.security, n2.security) = (security(&mine[0]), security(&forged));
    let (first, mut inbound) = start(&n1).await;
    let (_second, mut from_second) = start(&n2).await;
    reaches("refused", 2, || first.counters().connections_refused.get()).await;
    assert_eq!(first.counters().connections_accepted.get(), 0);
    assert!(inbound.try_recv().is_err(), "a foreign server was connected to");
    assert!(from_second.try_recv().is_err(), "a foreign server got in");

    let alice = TlsFiles { ca: mine[0].ca.clone(), ..foreign[1].clone() };
    let secured = Access { security: security(&alice), ..test_access() };
    let error = Client::connect(&address_of(&first), &secured).await;
    let error = match error {
        Err(error) => error.to_string(),
        // The client's handshake ends first, so the node's refusal fails the first request.
        Ok(mut client) => client.info("S").await.expect_err("foreign").to_string(),
    };
    assert!(error.contains("this side's certificate is from another certificate auth"), "{error}");
    let secured = Access { security: security(&foreign[1]), ..test_access() };
    let error = Client::connect(&address_of(&first), &secured).await.expect_err("foreign");
    assert_contains(error, "other side's certificate is from another certificate auth");
    Client::connect(&address_of(&first), &test_access()).await.expect_err("plain TCP");
}

fn authority(dir: &tempfile::TempDir) -> Authority {
    Authority::open(dir.path(), Clock::start().now(), 90).expect("an authority")
}

#[tokio::test]
async fn no_other_certificate_passes_as_a_servers() {
    type Issue = fn(&Authority) -> Result<TlsFiles, CertificateError>;
    let impostors: [Issue; 7] = [
        |ca| ca.certify_server("n3", &[]),
        |ca| ca.certify_server("n3", &["n2".into()]),
        |ca| ca.certify_server("n3.example.com", &["n2".into()]),
        |ca| ca.certify_server("N2", &[]),
        |ca| ca.certify_client("n2"),
        |ca| ca.certify_client("N2"),
        |ca| ca.certify_client_with("n2", Rights::Publisher),
    ];
    for (case, issue) in impostors.into_iter().enumerate() {
        let (dir, files) = certificates(["n1"]);
        let (mut n1, mut n2, _ports) = two();
        n1.security = security(&files[0]);
        n2.security = security(&issue(&authority(&dir)).expect("a certificate"));
        let (first, mut inbound) = start(&n1).await;
        let (second, _from_second) = start(&n2).await;
        reaches("refused", 3, || first.counters().connections_refused.get()).await;
        assert_eq!(first.counters().connections_accepted.get(), 0, "case {case} dialed in");
        assert!(inbound.try_recv().is_err(), "case {case} was dialed as n2");
        let named = NodeAddress { name: Some("n2".into()), ..address_of(&second) };
        let access = Access { security: n1.security, ..test_access() };
        let error = Client::connect(&named, &access).await.expect_err("an impostor").to_string();
        assert!(error.contains("certificate"), "case {case}: {error}");
    }
}

#[tokio::test]
async fn a_restricted_certificate_is_denied_other_requests() {
    let (dir, files) = certificates(["n1"]);
    let settings = TransportSettings { security: security(&files[0]), ..settings("n1", &[]) };
    let (transport, mut inbound) = start(&settings).await;
    let publish = |header: &str| Request::Publish {
        subject: "s".into(),
        header: format!("NATS/1.0\r\nNats-Msg-Id: Nats-Rollup\r\n{header}\r\n\r\n").into(),
        payload: Bytes::new(),
    };
    let (sequence, peer) = (Sequence::new(1), PeerId::from_name("n2"));
    let levels = [Rights::ReadOnly, Rights::Publisher, Rights::Full];
    // Each request with the lowest level that allows it.
    let requests = [
        (0, Request::Info),
        (
            0,
            Request::Read { first: sequence, max_messages: 1, bytes: jetwake::ids::ByteCount::MAX },
        ),
        (1, publish("Nats-Expected-Stream: S\r\nColor: blue")),
        (2, publish("Nats-Rollup: all")),
        (2, publish("Nats-Schedule: @hourly")),
        (2, publish("Nats-Scheduler: s")),
        (2, Request::Delete { sequence, no_erase: false }),
        (2, Request::Purge { filter: Bytes::new(), before: sequence, keep: 0 }),
        (2, Request::StepDown { to: None }),
        (2, Request::AddPeer { peer }),
        (2, Request::RemovePeer { peer }),
        (2, Request::Forward { payload: Bytes::new() }),
        (2, Request::Observe { observer: true }),
        (2, Request::Campaign),
        (2, Request::Snapshot),
    ];
    tokio::spawn(async move {
        while let Some(Inbound::Requests { client, requests }) = inbound.recv().await {
            for request in requests {
                client.answer(request.id, request.weight, &Answer::Json("{}".into()));
            }
        }
    });
    for (level, rights) in levels.into_iter().enumerate() {
        let files = authority(&dir).certify_client_with(&format!("c{level}"), rights);
        let access = Access { security: security(&files.expect("a certificate")), ..test_access() };
        let mut client = Client::connect(&address_of(&transport), &access).await.expect("admitted");
        for (needed, request) in &requests {
            let error = client.request_json("S", request).await.err().map(|it| it.to_string());
            let denial = format!("permission denied: a {rights} certificate may not ");
            let denied = error.map(|error| error.starts_with(&denial));
            assert_eq!(denied, (level < *needed).then_some(true), "{rights}: {request:?}");
        }
    }

    // The marker alone admits no certificate.
    let (foreign, _) = certificates([]);
    let forged = authority(&foreign).certify_client_with("c", Rights::ReadOnly).expect("issued");
    let forged = security(&TlsFiles { ca: files[0].ca.clone(), ..forged });
    let access = Access { security: forged, ..test_access() };
    Client::connect(&address_of(&transport), &access).await.expect_err("another CA");
}

#[tokio::test]
async fn peers_change_without_disturbing_the_others() {
    let (n1, n2, _ports) = two();
    let (mut first, mut inbound) = start(&n1).await;
    let (second, _from_second) = start(&n2).await;
    assert!(matches!(next(&mut inbound).await, Inbound::Connected(_)));
    assert_eq!((first.changed_peers(), first.changed_peers()), (Some(vec!["n2".into()]), None));

    let n3 = settings("n3", &[("n1", &n1.listen)]);
    let ((old, mut from_old), (new, _from_new)) = (start(&n3).await, start(&n3).await);
    let (reloader, id) = (first.reloader(), PeerId::from_name("n3"));
    let add = |n3: &Transport| {
        let added = [("n3".into(), n3.address().to_string())];
        reloader.set_peers(n1.peers.clone().into_iter().chain(added).collect());
    };
    add(&old);
    assert!(matches!(next(&mut inbound).await, Inbound::Connected(peer) if peer == id));
    assert!(matches!(next(&mut from_old).await, Inbound::Connected(_)));
    assert_eq!(first.changed_peers(), Some(vec!["n2".into(), "n3".into()]));

    add(&old);
    assert_eq!(first.changed_peers(), None);
    add(&new);
    assert!(first.changed_peers().is_some(), "a replicated address may have to be restored");
    assert!(matches!(next(&mut inbound).await, Inbound::Disconnected(peer) if peer == id));
    assert!(matches!(next(&mut inbound).await, Inbound::Connected(peer) if peer == id));
    first.send(&Destination::Subscribers, &Subject::from_static("s"), None, &Bytes::new());
    reaches("messages at the new address", 1, || new.counters().messages_received.get()).await;

    reloader.set_peers(n1.peers.clone());
    assert!(matches!(next(&mut inbound).await, Inbound::Disconnected(peer) if peer == id));
    let refused = first.counters().connections_refused.get();
    reaches("refused", refused + 1, || first.counters().connections_refused.get()).await;
    assert_eq!(second.counters().connections_accepted.get(), 1, "n2 was dialed again");
}

#[tokio::test]
async fn a_reload_closes_the_connections_of_revoked_certificates_only() {
    let (dir, files) = certificates(["n1", "n2"]);
    let (mut n1, mut n2, _ports) = two();
    (n1.security, n2.security) = (security(&files[0]), security(&files[1]));
    let (first, mut inbound) = start(&n1).await;
    let (_second, mut from_second) = start(&n2).await;
    assert!(matches!(next(&mut inbound).await, Inbound::Connected(_)));
    assert!(matches!(next(&mut from_second).await, Inbound::Connected(_)));
    let (address, mut clients) = (address_of(&first), Vec::new());
    // The second certificate of alice replaces the files of her first.
    for (name, rights) in
        [("alice", Rights::Full), ("alice", Rights::Full), ("bob", Rights::ReadOnly)]
    {
        let files = authority(&dir).certify_client_with(name, rights).expect("a certificate");
        let access = Access { security: security(&files), ..test_access() };
        clients.push((Client::connect(&address, &access).await.expect("admitted"), access));
    }
    let revoke = |name| {
        let count = authority(&dir).revoke(name).expect("a known name");
        first.reloader().set_security(security(&files[0]));
        count
    };

    let expires = first.certificate_expires();
    authority(&dir).certify_server("n1", &["127.0.0.1".into()]).expect("a renewal");
    assert_eq!(revoke("alice"), 2);
    assert!(first.certificate_expires() > expires, "the renewed certificate is not in use");
    let denial = clients[2].0.snapshot("S").await.expect_err("bob only reads").to_string();
    assert!(denial.contains("permission denied"), "bob was disconnected: {denial}");
    assert!(inbound.try_recv().is_err() && from_second.try_recv().is_err(), "n2 was disconnected");

    assert_eq!((revoke("bob"), revoke("n2")), (1, 1));
    assert!(matches!(next(&mut inbound).await, Inbound::Disconnected(_)));
    assert!(matches!(next(&mut from_second).await, Inbound::Disconnected(_)));
    for (client, access) in &mut clients {
        timeout(PATIENCE, client.info("S")).await.expect("an end").expect_err("it is closed");
        let error = Client::connect(&address, access).await.expect_err("revoked").to_string();
        assert!(error.contains("this side's certificate is revoked"), "{error}");
    }
    let error = Security::load(&files[1]).expect_err("revoked").to_string();
    assert!(error.contains("n2.pem: expected a valid certificate: it is revoked"), "{error}");
}

#[test]
fn an_expired_certificate_or_ca_is_refused_until_it_is_renewed() {
    for (age, days, expired) in [(10, 5, "n1.pem"), (4000, 5, "n1.pem"), (3700, 3690, "ca.pem")] {
        let dir = tempdir();
        let then = Clock::start().now().as_nanos() - age * 86_400_000_000_000;
        let open = |days| Authority::open(dir.path(), jetwake::time::Time::from_nanos(then), days);
        open(days).expect("a CA");
        let days = if expired == "ca.pem" { 5000 } else { days };
        let files = open(days).expect("a CA").certify_server("n1", &[]).expect("a certificate");
        let error = Security::load(&files).expect_err("expired").to_string();
        let expected = format!("{expired}: expected a valid certificate: it expired at ");
        assert!(error.contains(&expected), "{error}");
        authority(&dir).certify_server("n1", &[]).expect("a renewal");
        security(&files);
    }
}

#[test]
fn pem_files_work_however_they_were_saved() {
    let (dir, files) = certificates(["n1", "n2"]);
    authority(&dir).revoke("n2").expect("a known name");
    for name in ["ca.pem", "ca.key", "n1.pem", "n1.key"] {
        let path = dir.path().join(name);
        let pem = std::fs::read_to_string(&path).expect("a file");
        std::fs::write(path, format!("\u{feff}  {}", pem.replace('\n', " \r\n\t")))
            .expect("a file");
    }
    security(&files[0]);
    authority(&dir).certify_client("alice").expect("the CA signs");
    assert!(Security::load(&files[1]).expect_err("revoked").to_string().contains("revoked"));
    std::fs::write(&files[0].key, vec![b'A'; 5 << 20]).expect("a file");
    let error = Security::load(&files[0]).expect_err("too large").to_string();
    assert!(error.ends_with("the file is larger than 4 MiB"), "{error}");
}
