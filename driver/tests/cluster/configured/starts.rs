//! What a server does with its settings file when it starts.

use std::fs;

use jetwake::trace::{Reader, Record, Replay};
use jetwake_tokio::server::Server;
use jetwake_tokio::settings::ServerConfig;

use super::server;
use crate::settings::{JSON, SERVER, STREAM, write};
use crate::support::{Run, assert_contains, tempdir, tree};

#[test]
fn paths_start_at_the_file_or_in_the_home_directory() {
    let (dir, path) = write(&format!("{SERVER}{STREAM}"));
    let home = tempdir();
    let run = || {
        let ended = server(&path).env("HOME", home.path()).run();
        ended.succeeds();
        ended.stderr
    };
    assert!(!run().contains("/healthz"));
    assert!(tree(&dir.path().join("data")).len() > 1);

    fs::write(home.path().join("home.json"), JSON).expect("a file");
    let in_home = SERVER.replace("'data'", "'~/data'");
    fs::write(&path, format!("{in_home}[[stream]]\nfile = '~/home.json'")).expect("a file");
    assert_contains(run(), "num_replicas is 1, not 3");
    assert!(home.path().join("data").is_dir() && !dir.path().join("~").exists());

    // The first release created this directory, and its data must stay in use.
    let literal = dir.path().join("~/data");
    fs::create_dir_all(&literal).expect("a directory");
    assert_contains(run(), "in a directory named \"~\"");
    assert_ne!(fs::read_dir(literal).expect("a directory").count(), 0);
}

#[test]
fn the_log_names_the_free_port_that_monitoring_got() {
    let (_dir, path) = write(&format!("http = '127.0.0.1:0'\n{SERVER}{STREAM}"));
    let ended = server(&path).run();
    assert_eq!(ended.succeeds().lines().count(), 1);
    let log = ended.stderr;
    assert!(log.contains("/metrics on http://127.0.0.1:") && !log.contains(".1:0"), "{log}");
}

#[test]
fn a_server_that_cannot_start_says_why() {
    let holder = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let taken = holder.local_addr().expect("an address").to_string();
    let sound = format!("{SERVER}{STREAM}");
    let needs_tls = sound.replace("insecure_plaintext = true\n", "");
    let peers = "[peers]\nn2 = 'localhost:2'\nn3 = 'localhost:3'";
    let cases = [
        ("name = 1".to_owned(), "node.toml: TOML parse error at line 1"),
        (STREAM.to_owned(), "name: missing, expected the name of this server"),
        (needs_tls.clone(), "tls: missing, expected ca, certificate and key"),
        (format!("{sound}[peers]\nn2 = 'foo'"), "peers.n2: found \"foo\", expected HOST:PORT"),
        (
            format!("{sound}{peers}\n[limits]\nmembers = 2"),
            "error: stream S.servers: found 3, expected at most 2",
        ),
        (
            sound.replace("127.0.0.1:0", &taken),
            &format!("cannot listen on {taken}: Address already in use"),
        ),
        (
            format!("{needs_tls}[tls]\nca = 'ca.pem'\ncertificate = 'n1.pem'\nkey = 'n1.key'"),
            "ca.pem: expected certificates in PEM: ",
        ),
    ];
    for (text, expected) in cases {
        let (_dir, path) = write(&text);
        server(&path).run().fails(1, expected);
    }
    let dir = tempdir();
    let commented = dir.path().join("stream.json");
    fs::write(&commented, "// Orders\n{ \"name\": \"S\" }").expect("a file in it");
    let (_dir, path) = write(&format!("{sound}\n[[stream]]\nfile = {commented:?}"));
    server(&path).run().fails(1, "stream.json: invalid JSON");
    server("absent.toml".as_ref()).run().fails(1, "config file absent.toml: No such file");
}

#[tokio::test]
async fn a_recorded_run_begins_with_its_settings() {
    let (dir, path) = write(&format!("seed = 42\n{SERVER}{STREAM}"));
    let (config, trace) = (ServerConfig::read(&path).expect("valid"), dir.path().join("trace"));
    let server = Server::start_with(&config, Some(&trace)).await.expect("it starts");
    server.run(async {}).await.expect("it stops");
    let (mut reader, mut replay) = (Reader::default(), Replay::default());
    reader.push(&fs::read(&trace).expect("a trace"));
    let mut seeds = Vec::new();
    while let Some(record) = reader.next_record().expect("a sound trace") {
        if let Record::Start(start) = &record {
            seeds.push(start.config.seed);
        }
        replay.record(record).expect("the same commands");
    }
    assert_eq!(seeds, [42]);
    assert!(replay.events >= 1, "the opened disk is an event");
    assert!(!reader.has_rest());
}
