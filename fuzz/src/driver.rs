//! The files and messages that the driver and the tools read, through their public interfaces.

use std::fs;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use clap::{Args, FromArgMatches};
use jetwake::Time;
use jetwake_net::internals::authorities::{Authorities, Purpose};
use jetwake_net::internals::certificates::Authority;
use jetwake_net::internals::{Security, Transport};
use jetwake_net::transport::PeerTransport;
use jetwake_net::transport::nats::NatsAccess;
use jetwake_net::transport::tls::TlsFiles;
use jetwake_tokio::embed::{Builder, Network};
use jetwake_tokio::internals::{needing_restart, transport_settings};
use jetwake_tokio::settings::ServerConfig;
use jetwake_tools::internals::decode::{self, DecodeArguments, KINDS};
use jetwake_tools::internals::replay::{self, ReplayOptions};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::rustls::pki_types::UnixTime;

/// An Ed25519 key in PKCS #8 begins with this. In the corpus, zeros follow for the server, and ones
/// for its CA.
const KEY_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(future)
}

fn lone_server() -> ServerConfig {
    ServerConfig::new("n1", "127.0.0.1:0", "unused")
}

fn assert_printable(text: &str) {
    assert!(!text.contains(|it: char| it.is_control() && it != '\n'), "{text:?}");
}

/// Takes a settings file. An error has no control character, and a file that is read twice needs no
/// restart.
pub fn settings(input: &[u8]) {
    // The key `file`, which an escape can also spell, would read other files of this machine.
    let text = String::from_utf8_lossy(input).replace("file_", "");
    if ["file", "\\x6", "\\u006", "\\U"].iter().any(|it| text.contains(it)) {
        return;
    }
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    fs::write(&file, input).expect("a writable file");
    match ServerConfig::read(file.path()) {
        Ok(config) => {
            let again = ServerConfig::read(file.path()).expect("it was accepted before");
            assert_eq!(needing_restart(&config, &again), [""; 0]);
        }
        Err(error) => assert_printable(&error.to_string()),
    }
}

/// Takes a list of NATS URLs. Its form for logs has no credentials, and names the same servers.
pub fn nats_urls(input: &[u8]) {
    let show = |list: &str| {
        format!("{:?}", NatsAccess { servers: vec![list.into()], ..Default::default() })
    };
    let shown = show(&String::from_utf8_lossy(input));
    assert!(!shown.contains('@'), "{shown}");
    if shown.contains("://") && !shown.contains('\\') {
        assert_eq!(show(shown.split('"').nth(1).expect("a quoted list")), shown);
    }
}

/// Takes all that a NATS server sends before it closes the connection. The transport closes its side
/// too, an error has no control character, and `CONNECT` is valid JSON.
pub fn nats_server(input: &[u8]) {
    // The transport would dial the addresses in `connect_urls`, which an escape can also spell.
    let text = String::from_utf8_lossy(input).to_lowercase();
    if text.contains("urls") || text.contains("\\u") {
        return;
    }
    block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let servers = vec![listener.local_addr().expect("it is bound").to_string()];
        let mut settings = transport_settings(&lone_server(), Security::Plaintext, 1);
        settings.way = PeerTransport::Nats(NatsAccess { servers, ..Default::default() }.into());
        let server = async {
            let (mut socket, _) = listener.accept().await.expect("a connection");
            let mut received = Vec::new();
            // The transport may reset the connection at any point.
            let _ = socket.write_all(input).await;
            let _ = socket.shutdown().await;
            let _ = socket.read_to_end(&mut received).await;
            received
        };
        let both = async { tokio::join!(Transport::start(settings), server) };
        let ended = tokio::time::timeout(Duration::from_secs(60), both).await;
        let (started, received) = ended.expect("the transport closes the connection");
        if let Err(error) = started {
            assert_printable(&error.to_string());
        }
        for line in String::from_utf8_lossy(&received).lines() {
            if let Some(options) = line.strip_prefix("CONNECT ") {
                assert!(serde_json::from_str::<Value>(options).is_ok(), "{options}");
            }
        }
    });
}

/// Takes a message of an application's own network. It is accepted exactly if it has the version and
/// two whole subjects.
pub fn network_message(input: &[u8]) {
    struct Unconnected;
    impl Network for Unconnected {
        fn send(&mut self, _: &str, _: Bytes) {}
    }
    fn skip_subject(bytes: &[u8]) -> Option<&[u8]> {
        let (length, rest) = bytes.split_first_chunk()?;
        rest.get(u32::from_le_bytes(*length) as usize..)
    }
    let mut builder = Builder::new(lone_server());
    let result = block_on(builder.network(Unconnected).receive("n2", input.to_vec().into()));
    let payload = input.strip_prefix(&[1]).and_then(skip_subject).and_then(skip_subject);
    assert_eq!(result.is_ok(), payload.is_some(), "{result:?}");
}

/// Takes a server's certificate, that of its CA and a revocation list in DER, with `====` between
/// them. An error names a file, the list makes no certificate valid, and a revocation takes effect.
pub fn certificates(input: &[u8]) {
    let pem = |label: &str, der: &[u8]| {
        format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der))
    };
    let [first, second] = memchr::memmem::find_iter(input, "====").collect::<Vec<_>>()[..] else {
        return;
    };
    let (own, ca, list) = (&input[..first], &input[first + 4..second], &input[second + 4..]);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let write = |name: &str, text: String| {
        fs::write(dir.path().join(name), text).expect("a writable directory");
        dir.path().join(name)
    };
    let certificate = write("own.pem", pem("CERTIFICATE", own));
    let key = write("key.pem", pem("PRIVATE KEY", &[KEY_PREFIX, &[0; 32]].concat()));
    write("ca.key", pem("PRIVATE KEY", &[KEY_PREFIX, &[1; 32]].concat()));
    let now = Duration::from_secs(2_000_000_000);
    let is_valid = || {
        let (chain, now) = ([own.into()], UnixTime::since_unix_epoch(now));
        let authorities = Authorities::load(&dir.path().join("ca.pem"));
        authorities.is_ok_and(|it| it.check(&chain, Purpose::Server, now).is_ok())
    };
    let [without_list, with_list] = [String::new(), pem("X509 CRL", list)].map(|list| {
        let ca = write("ca.pem", pem("CERTIFICATE", ca) + &list);
        let files = TlsFiles { ca, certificate: certificate.clone(), key: key.clone() };
        if let Err(error) = Security::load(&files) {
            assert!(error.to_string().contains(".pem: "), "{error}");
        }
        is_valid()
    });
    assert!(without_list || !with_list);
    let revoked =
        Authority::open(dir.path(), Time::ZERO + now, 1).and_then(|mut it| it.revoke("own"));
    assert!(revoked.is_err() || !is_valid());
}

/// Takes the input of `jetwake decode` and `jetwake replay`, and a message of each kind. The output
/// is JSON without control characters, and `decode` fails exactly if one of its lines reports an error.
pub fn tools(input: &[u8]) {
    let lines = |output: Vec<u8>| -> Vec<Value> {
        let text = String::from_utf8(output).expect("the output is text");
        assert_printable(&text);
        text.lines().map(|line| serde_json::from_str(line).expect("a line is JSON")).collect()
    };
    let matches =
        DecodeArguments::augment_args(clap::Command::new("decode")).get_matches_from(["decode"]);
    let arguments = DecodeArguments::from_arg_matches(&matches).expect("no argument is required");
    let decode = |input: &[u8]| {
        let mut output = Vec::new();
        let result = decode::run(&arguments, input, &mut output, false);
        let lines = lines(output);
        assert_eq!(result.is_ok(), lines.iter().all(|line| line["ok"] == true), "{result:?}");
        lines.len()
    };
    decode(input);
    let hex: String = input.iter().map(|byte| format!("{byte:02x}")).collect();
    for kind in KINDS {
        let line = format!(r#"{{"kind":"{}","group":"TESTGROUP","hex":"{hex}"}}"#, kind.name);
        assert_eq!(decode(line.as_bytes()), 1);
    }
    let (mut output, options) =
        (Vec::new(), ReplayOptions { groups: &[], json: true, colours: false });
    if let Err(error) = replay::run("recording".into(), input, options, &mut output) {
        assert!(error.to_string().contains("recording"), "{error}");
    }
    lines(output);
}
