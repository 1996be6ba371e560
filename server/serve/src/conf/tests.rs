use std::path::Path;
use std::time::Duration;

use crate::config::flags::Flags;
use crate::{Config, Credentials, Role};

fn read(text: &str) -> Result<Config, String> {
    let mut config = Config::in_directory("data");
    let result = config.read_text(Path::new("nats.conf"), text).and_then(|()| config.check());
    result.map(|()| config).map_err(|error| error.to_string())
}

#[test]
fn the_manuals_example_is_read() {
    let manual =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/serve.md"))
            .unwrap();
    let text = manual.split("```conf\n").nth(1).unwrap().split("```").next().unwrap();
    let mut config = Config::in_memory();
    config.read_text(Path::new("nats.conf"), text).unwrap();
    assert_eq!(
        (&*config.host, config.port, config.http.as_deref()),
        ("0.0.0.0", 4222, Some("127.0.0.1:8222"))
    );
    assert_eq!(config.cluster.peers.keys().collect::<Vec<_>>(), ["n1", "n2", "n3"]);
    assert_eq!(config.jetstream.unwrap().max_file_store, Some(10 << 30));
    let roles: Vec<_> = config.logins.iter().map(|login| login.role).collect();
    assert_eq!(roles, [Role::Application, Role::Application, Role::Application, Role::System]);
    assert_eq!(
        (&*config.logins[2].account, config.accounts["LAB"].max_bytes),
        ("LAB", Some(1 << 30))
    );
    assert_eq!(config.logins[1].permissions.subscribe.allow, Some(vec!["_INBOX.>".into()]));
}

#[test]
fn all_spellings_give_the_same_settings() {
    for text in [
        "port: 5000\nmax_payload: 2Ki\nwrite_deadline: 1m30s\nauthorization { user: a, password: 'p#\"' }",
        r#"{"port":5000,"max_payload":2048,"write_deadline":90,"authorization":{"user":"a","pass":"p#\""}}"#,
        "P = 5000 # a comment\n// another\nLISTEN $P; Max_Payload=2kb; write_deadline \"90s\"\n\
         authorization\n{\n users = [\n {user a, password \"p\\x23\\\"\"}, # first\n ]\n}",
    ] {
        let Config { port, limits, write_deadline, logins, .. } = read(text).unwrap();
        assert_eq!(
            (port, limits.max_payload, write_deadline),
            (5000, 2048, Duration::from_secs(90))
        );
        assert_eq!(
            logins,
            [Credentials::Password { user: "a".into(), password: "p#\"".into() }.into()]
        );
    }
}

#[test]
fn errors_name_the_line_and_the_key_but_no_secret() {
    let (deep, routes) = (format!("a: {}", "[".repeat(9999)), "routes: ['jetwake=a:1', 'b:1']");
    let bomb: String = (1..30).map(|n| format!("v{n}: [$v{0}, $v{0}]\n", n - 1)).collect();
    for (text, expected) in [
        ("jetstream { store_dirr: a }", "does not support this key: did you mean `store_dir`?"),
        ("tls { cert_fle: a, key_file: b }", "did you mean `cert_file` for `cert_fle`?"),
        ("tls { certs: [{ cert_fle: a, key_fle: b }] }", "`cert_file` for `cert_fle`?"),
        ("authorization { usre: a, password: secret }", "`user` for `usre`?"),
        ("leafnodes { authorization { users: [{ usr: a }] } }", "`user` for `usr`?"),
        ("accounts { A { exports: [{ servce: a }] } }", "`service` for `servce`?"),
        ("accounts { A { imports: [{ stream: { acount: B, subject: a } }] } }", "for `acount`?"),
        ("mappings { a: { destinaton: b, weight: 100 } }", "`destination` for `destinaton`?"),
        ("Lsiten: 1", "did you mean `listen`?"),
        ("accounts { A { users: [{ user: a, pasword: secret }] } }", "did you mean `password`?"),
        ("port: 1\nmqtt { port: 80 }", "nats.conf:2: mqtt: `jetwake serve` does not support"),
        (
            "authorization { token: secret }\nauthorization { }",
            ":2: authorization: found a second time",
        ),
        ("authorization { password: secret }", "a password without a user"),
        ("authorization { token: $secret }", ":1: found a variable that is not defined"),
        ("authorization { token: \"secret }", "expected a closing \""),
        ("authorization { token:\n timeout: 2 }", ":1: expected a value after the key"),
        ("authorization { users: [{nkey: SUsecret}] }", "not a user's public key"),
        ("accounts { A {}\nA {} }", ":2: accounts.A: found a second time"),
        ("accounts { 'a.b' { jetstream: on } }", ":1: accounts.a.b: expected a name of"),
        (
            "accounts { A { jetstream { max_mem: -1\nmax_file: on } } }",
            ":2: accounts.A.jetstream.max_file: expected a whole number",
        ),
        ("accounts { A { imports: [a] } }", "accounts.A.imports: expected a block"),
        ("accounts { A { exports: [{ stream: a, service: a }] } }", "either a stream or a service"),
        ("accounts { A { exports: [{ stream: a, response: stream }] } }", "only a service has"),
        (
            "accounts { A { exports: [{ service: a, latency: b }] } }",
            "exports.latency: jetwake sends no",
        ),
        (
            "accounts { A { exports: [\n{ stream: a, accounts: [B] }] } }",
            ":2: accounts.A.exports: there is no account \"B\"",
        ),
        (
            "accounts { A { exports: [{ stream: 'a.b', account_token_position: 2 }] } }",
            "expected `*` as token 2",
        ),
        (
            "accounts { A {}, B { imports: [\n{ stream: { account: A, subject: a } }] } }",
            ":2: accounts.B.imports: account \"A\" exports no stream \"a\" to account \"B\"",
        ),
        (
            "accounts { A { exports: [{ service: a }], imports: [{ service: { account: B, subject: a } }] }\n\
             B { exports: [{ service: a }], imports: [{ service: { account: A, subject: a } }] } }",
            ":1: accounts.A.imports: the import of \"a\" forms a cycle",
        ),
        (
            "accounts { $SYS { exports: [{ service: '>' }] }, A { imports: [{ service: { account: '$SYS', subject: '>' } }] } }",
            "does not answer the system account's JetStream requests",
        ),
        (
            "mappings { a: b\n'c.*': '{{wildcard(2)}}' }",
            ":2: mappings.c.*: \"{{wildcard(2)}}\": invalid mapping",
        ),
        (
            "maps { a: [{ dest: b, weight: 60 }, { dest: c, weight: '41%' }] }",
            "add up to more than 100",
        ),
        ("mappings { a: { dest: b } }", "expected a destination and a weight"),
        ("accounts { $SYS { jetstream: on } }", "the system account cannot have JetStream"),
        ("accounts { $G { jetstream { max_streams: 1 } } }", "with the server's limits"),
        ("write_deadline: '1M'", ":1: write_deadline: expected a duration"),
        ("P: 1\nP: 2\nport: $P\nx: 1", ":4: x: "),
        ("server_name: ''\nmax_pending: 1000", ":2: max_pending: found 1000, expected at least"),
        ("jetstream {\ndomain: a.b }", ":2: jetstream.domain: found"),
        ("authorization { token: '' }", ":1: authorization: found an empty token"),
        (
            "accounts { A { users: [{user: a}] }\nB { users: [{user: a}] } }",
            ":2: accounts.B.users: found \"a\" twice",
        ),
        ("no_auth_user: a", ":1: no_auth_user: there is no user \"a\""),
        ("accounts: A", "expected a block"),
        ("port: 70000", "port: expected a port"),
        ("max_payload: 1.5MB", "max_payload: expected a whole number"),
        ("max_payload: 2GB", ":1: max_payload: found 2147483648, expected 1 to"),
        ("port: 1\nport: 2", "JETWAKE_NATS_DEFAULTS"),
        ("host: 0.0.0.0", "JETWAKE_NATS_DEFAULTS"),
        ("host: 0.0.0.0", "--insecure-no-auth"),
        ("host: 0.0.0.0\naccounts { $SYS { users: [{user: a}] } }", "--insecure-no-auth"),
        ("cluster { routes: [nats://10.0.0.1:6222] }", "give its address with --cluster"),
        ("cluster { routes: [nats://a:secret@n1:x] }", "expected HOST or HOST:PORT"),
        ("cluster { routes: [nats://a:secret@n1, nats://b:c@n2] }", "the same user and password"),
        ("cluster { routes: ['n1=a:1', 'n1=b:1'] }", "are both named"),
        (
            "cluster { routes: ['jetwake=a:1', 'b=b:1'], tls { ca_file: no.pem, cert_file: c, key_file: k } }",
            "no.pem",
        ),
        ("cluster { permissions { import: a } }", "cluster.permissions"),
        ("cluster { routes: ['jetwake=10.0.0.1:1', 'b=10.0.0.2:1'] }", "--insecure-plaintext"),
        (&format!("cluster {{ {routes}, authorization {{ password: a }} }}"), "without a user"),
        ("jetstream {\n", "expected } for the block of line 1"),
        ("include missing.conf", ":1: cannot read missing.conf"),
        (&deep, "at most 32 levels"),
        (&format!("v0: 1\n{bomb}"), "1000000 values"),
    ] {
        let error = read(text).expect_err(text);
        assert!(error.contains(expected) && !error.contains("secret"), "{text}: {error}");
    }
}

#[test]
fn one_reading_lists_all_faults() {
    let text = "first: 1\nmqtt { port: 1 }\nport: x\njetstream { inner: 1, max_file: y }\nlast: 1";
    let error = read(text).unwrap_err();
    let mut keys = Vec::from_iter(error.lines().map(|line| line.split(": ").nth(1).unwrap()));
    keys.sort_unstable();
    assert_eq!(keys, ["first", "jetstream.inner", "jetstream.max_file", "last", "mqtt", "port"]);
}

#[test]
fn the_keys_of_nats_server_2_15_4_are_known() {
    let text =
        "max_connect_line: 8192, allowed_algorithms: [ed25519], feature_flags { later: true }";
    assert_eq!(read(text).unwrap().limits.max_connect_line, Some(8192));
    assert!(read("allowed_algorithms: [ML-DSA-65]").unwrap_err().contains("expected ed25519"));
}

#[test]
fn a_zero_selects_the_default() {
    let zeros = read("max_payload: 0\nping_max: 0\nhttp_port: 0").unwrap();
    assert_eq!((zeros.limits, zeros.http), (read("").unwrap().limits, None));
}

#[test]
fn a_login_flag_keeps_the_permissions_or_is_refused() {
    let flag = || Credentials::Password { user: "b".into(), password: "q".into() };
    let mut single = read("authorization { user: a, permissions { publish: x } }").unwrap();
    single.set_login(flag()).unwrap();
    assert_eq!(single.logins[0].permissions.publish.allow, Some(vec!["x".into()]));
    let error =
        read("authorization {\nusers: [{user: b}] }").unwrap().set_login(flag()).unwrap_err();
    assert!(error.to_string().contains("nats.conf:2: authorization.users"), "{error}");
}

#[test]
fn includes_start_at_their_file_and_cannot_loop() {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in [("a", "include b\nport: $P"), ("b", "P: 7"), ("loop", "include loop")] {
        std::fs::write(dir.path().join(name), text).unwrap();
    }
    let mut config = Config::in_memory();
    config.read(&dir.path().join("a")).unwrap();
    assert_eq!(config.port, 7);
    assert!(
        config.read(&dir.path().join("loop")).unwrap_err().to_string().contains("include itself")
    );
}

#[test]
fn only_comments_may_have_any_bytes_and_only_all_files_together_have_a_limit() {
    let dir = tempfile::tempdir().unwrap();
    let read = |text: &[u8]| {
        std::fs::write(dir.path().join("main"), text).unwrap();
        let mut config = Config::in_memory();
        config.read(&dir.path().join("main")).map(|()| config.port).map_err(|it| it.to_string())
    };
    assert_eq!(read(b"# M\xfcnchen\nport: 7 // \xff"), Ok(7));
    let error = read(b"\nserver_name: M\xfcnchen").unwrap_err();
    assert!(error.contains("main:2") && error.contains("not valid UTF-8"), "{error}");

    std::fs::write(dir.path().join("large"), format!("port: 8 #{}", "x".repeat(9 << 20))).unwrap();
    assert_eq!(read(b"include large"), Ok(8));
    let error = read(&b"include large\n".repeat(1000)).unwrap_err();
    assert!(error.contains("main:8") && error.contains("at most 64 MiB"), "{error}");
}

fn read_with_nats_defaults(text: &str) -> Result<Config, String> {
    let mut config = Config { nats_defaults: true, ..Config::in_memory() };
    config.read_text(Path::new("nats.conf"), text).map_err(|error| error.to_string())?;
    Ok(config)
}

#[test]
fn only_a_key_that_guards_nothing_may_have_no_effect() {
    let text = "jetstream: on\njetstream { max_file: '1G', max_mem: 1G, max_buffered_size: 1 }\n\
                prof_port: 1\nleafnodes {}\nhttp: 'localhost:1'\nhttp_port: 1\nmonitor_port: 1";
    let Config { jetstream, notes, http, .. } = read_with_nats_defaults(text).unwrap();
    let sizes = jetstream.map(|it| [it.max_file_store, it.max_memory_store]);
    assert_eq!(sizes, Some([Some(1 << 30), Some(1_000_000_000)]));
    assert_eq!((notes.len(), http.as_deref()), (3, Some("localhost:1")), "{notes:?}");
    for text in [
        "resolver: MEMORY, leafnodes { listen: '127.0.0.1:-1' }",
        &"accounts { A { users: [{user: a, pass: a}] } }\n".repeat(2),
        "authorization { token: a }\nauthorization { users: [{user: b, pass: b}] }",
        "cluster { name: a }\ncluster { name: b }",
    ] {
        read_with_nats_defaults(text).expect(text);
    }
    for (text, expected) in [
        ("authorization { token: a }\nauthorization {}", "a second time"),
        ("accounts { A { default_permissions { pub { deny: a, deny: b } } } }", "a second time"),
        ("max_conn: 1\nmax_connections: 2", "a second time"),
        ("http: 1\nhttp_port: 2", "the same port"),
        (
            "accounts { A { users: [{user: a, pass: a}] } }\naccounts { A { users: [{user: a}] } }",
            "a second time",
        ),
        (
            "leafnodes { remotes: [{ url: 'nats://a', proxy { url: 'http://b' } }] }",
            "does not support",
        ),
        (
            "leafnodes { remotes: [{ url: 'nats://a', deny_exports: a }] }\nleafnodes { port: 1 }",
            "a second time",
        ),
        ("max_sub_tokens: 4", "does not support"),
        ("ocsp: true", "does not support"),
        ("mqtt { port: 1883 }", "does not support"),
        ("accounts { A { limits { max_con: 1 } } }", "does not support"),
        ("jetstream { tpm { keys_file: k } }", "does not support"),
    ] {
        let error = read_with_nats_defaults(text).expect_err(text);
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn these_forms_configure_no_login() {
    for text in [
        "authorization { token: '', timeout: 0 }",
        "authorization { user: '', password: '' }",
        "accounts: [A, B]",
        "system_account: '$SYS'",
    ] {
        assert_eq!(read_with_nats_defaults(text).expect(text).logins, []);
    }
}

#[test]
fn the_limits_on_batches_reach_the_node() {
    let batch = "max_inflight_per_stream: 2, max_inflight_total: 3, max_msgs: 4, timeout: 5s";
    let config = read(&format!("jetstream {{ limits {{ batch {{ {batch} }} }} }}")).unwrap();
    let limits = config.node_config().unwrap().unwrap().limits;
    assert_eq!((limits.batches, limits.node_batches, limits.batch_messages), (2, 3, 4));
    assert_eq!(limits.batch_time, Duration::from_secs(5));
}

#[test]
fn the_limit_on_stored_messages_follows_max_payload_unless_it_is_set() {
    let limit = |config: &Config| config.node_config().unwrap().unwrap().limits.message.get();
    let mut config = read("max_payload: 8MB").unwrap();
    assert_eq!(limit(&config), 8 << 20);
    config.node_limits.message = jetwake::ids::ByteCount::new(2 << 20);
    assert_eq!(limit(&config), 2 << 20);
    // That is also the default.
    config.set_limit("message", "1MiB").unwrap();
    assert_eq!(limit(&config), 1 << 20);

    let mut config = read("max_payload: 64MB").unwrap();
    assert!(limit(&config) < 64 << 20, "it must fit into a message between peers");
    config.set_limit("peer_message", "65MiB").unwrap();
    assert_eq!(limit(&config), 64 << 20);
}
