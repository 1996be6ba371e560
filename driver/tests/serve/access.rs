//! Logins, TLS and reloads.

use async_nats::ConnectOptions;
use async_nats::jetstream::consumer::push;
use rustix::process::Signal;

use crate::support::{Run, assert_contains, certify, eventually, jetwake, utf8};
use crate::{REFUSED, Raw, Servers};

#[tokio::test]
async fn logins_are_checked_at_the_connect_and_again_after_a_reload() {
    let mut servers = Servers::new();
    let [key, other_key] = [(); 2].map(|()| nkeys::KeyPair::new_user());
    // The bcrypt hash of "U*U", from OpenBSD's test vectors.
    let hashed =
        "{ user: b, password: $2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW }";
    let users = format!("{{ user: a, password: p }}, {hashed}, {{ nkey: {} }}", key.public_key());
    servers.start(0, &format!("authorization {{ token: t, users: [{users}] }}"), &[]).await;
    let (address, mut admitted) = (servers.address(0), Vec::new());
    let unsigned = format!(r#""nkey":"{}","sig":"","#, key.public_key());
    for (fields, expected) in [
        (r#""user":"a","pass":"p","#, "PONG"),
        (r#""user":"b","pass":"U*U","#, "PONG"),
        (r#""auth_token":"t","#, "PONG"),
        (r#""user":"a","pass":"U*U","#, REFUSED),
        (r#""user":"b","pass":"p","#, REFUSED),
        (r#""user":"a","#, REFUSED),
        (r#""auth_token":"p","#, REFUSED),
        (&unsigned, REFUSED),
        ("", REFUSED),
    ] {
        let mut client = Raw::connect(&address, fields, "PING|").await;
        assert_eq!(client.line().await, expected, "{fields}");
        admitted.push(client);
    }
    for (key, is_known) in [(key, true), (other_key, false)] {
        assert_eq!(
            ConnectOptions::with_nkey(key.seed().unwrap()).connect(&address).await.is_ok(),
            is_known
        );
    }

    servers.configure(0, "authorization { users: [");
    servers.process(0).signal(Signal::HUP);
    servers.logs(0, "nothing changed").await;
    servers.configure(0, "");
    servers.process(0).signal(Signal::HUP);
    servers.logs(0, "would no longer need credentials").await;
    assert_eq!(Raw::connect(&address, "", "PING|").await.line().await, REFUSED);
    servers.configure(
        0,
        &format!("authorization {{ permissions {{ publish: x }}, users: [{hashed}] }}"),
    );
    servers.process(0).signal(Signal::HUP);
    assert_eq!([admitted[0].line().await, admitted[2].line().await], [REFUSED; 2]);
    admitted[1].send("PUB y 0||").await;
    assert_eq!(admitted[1].line().await, "-ERR 'Permissions Violation for Publish to \"y\"'");
    servers.logs(0, "Publish to \"y\"").await;
    let counters = servers.get(0, "/varz").await.1;
    assert!(counters["permission_denials"] == 1 && counters["failed_logins"].as_u64() >= Some(8));
}

#[tokio::test]
async fn a_reload_adds_an_account_and_changes_its_limits() {
    let mut servers = Servers::new();
    let accounts =
        |more: &str| format!("accounts {{ A {{ jetstream: on, users: [{{user: a}}] }}\n{more} }}");
    servers.start(0, &accounts(""), &[]).await;
    for most in 1..=2 {
        let new = format!(
            "B {{ jetstream {{ max_streams: {most} }}, users: [{{user: b, password: p}}] }}"
        );
        servers.configure(0, &accounts(&new));
        servers.process(0).signal(Signal::HUP);
        eventually("the reload", async || {
            servers.log(0).matches("Reloaded server").count() == most
        })
        .await;
        let login = ConnectOptions::with_user_and_password("b".into(), "p".into());
        let context = async_nats::jetstream::new(login.connect(servers.address(0)).await.unwrap());
        eventually("a stream", async || context.create_stream(&*format!("S{most}")).await).await;
        assert_contains(context.create_stream("EXCESS").await.unwrap_err(), "10027");
    }
}

#[tokio::test]
async fn account_bytes_limits_each_account_separately() {
    let mut servers = Servers::new();
    servers.start(0, "", &["--limit", "account_bytes=10000"]).await;
    let account =
        |name| format!("{name} {{ jetstream: on, users: [{{user: {name}, password: p}}] }}");
    servers.configure(0, &format!("accounts {{ {}, {} }}", account("A"), account("B")));
    servers.process(0).signal(Signal::HUP);
    eventually("the reload", async || servers.log(0).contains("Reloaded server")).await;
    for user in ["A", "B"] {
        let login = ConnectOptions::with_user_and_password(user.into(), "p".into());
        let context = async_nats::jetstream::new(login.connect(servers.address(0)).await.unwrap());
        eventually("a stream", async || context.create_stream("S").await).await;
        let publish = async || context.publish("S", vec![0; 4000].into()).await.unwrap().await;
        publish().await.unwrap();
        publish().await.unwrap();
        assert_contains(publish().await.unwrap_err(), "10002");
    }
}

#[tokio::test]
async fn a_reload_that_lowers_max_connections_closes_the_excess() {
    let mut servers = Servers::new();
    servers.start(0, "", &[]).await;
    let mut clients = Vec::new();
    for _ in 0..2 {
        clients.push(Raw::connect(&servers.address(0), "", "").await);
    }
    // nats-server accepts this last brace too.
    servers.configure(0, "max_connections: 1\n}");
    servers.process(0).signal(Signal::HUP);
    assert_eq!(clients[1].line().await, "-ERR 'maximum connections exceeded'");
    clients[0].send("PING|").await;
    assert_eq!(clients[0].line().await, "PONG");
}

#[tokio::test]
async fn tls_admits_only_clients_with_a_certificate() {
    let mut servers = Servers::new();
    certify(&servers.path("certs"), "localhost --client me --days 10").succeeds();
    certify(&servers.path("other"), "localhost --client stranger").succeeds();
    let [ca, certificate, key, own, own_key] =
        ["ca.pem", "localhost.pem", "localhost.key", "me.pem", "me.key"]
            .map(|it| servers.path("certs").join(it));
    let files = format!(
        "ca_file: '{}', cert_file: '{}', key_file: '{}'",
        utf8(&ca),
        utf8(&certificate),
        utf8(&key)
    );
    for is_first in [false, true] {
        servers
            .start(0, &format!("tls {{ {files}, verify: true, handshake_first: {is_first} }}"), &[])
            .await;
        let url = servers.address(0).replace("127.0.0.1", "localhost");
        let options = || {
            let options = ConnectOptions::new().add_root_certificates(ca.clone());
            if is_first { options.tls_first() } else { options }
        };
        assert!(options().connect(&url).await.is_err());
        let [other, other_key] =
            ["pem", "key"].map(|it| servers.path("other").join(format!("stranger.{it}")));
        assert!(options().add_client_certificate(other, other_key).connect(&url).await.is_err());
        servers.logs(0, "CN=stranger").await;
        servers.logs(0, "localhost.pem expires within").await;
        let client = options()
            .add_client_certificate(own.clone(), own_key.clone())
            .connect(&url)
            .await
            .unwrap();
        crate::create_orders(&client, 1).await;
        servers.stop(0);
    }
}

/// Reloads with this configuration, and returns what the server has logged of that.
async fn reload(servers: &Servers, text: &str) -> String {
    let before = servers.log(0).len();
    servers.configure(0, text);
    servers.process(0).signal(Signal::HUP);
    let has_ended = |log: &String| log.contains("Reloaded server") || log.contains("reload failed");
    eventually("the reload", async || Some(servers.log(0).split_off(before)).filter(has_ended))
        .await
}

#[tokio::test]
async fn a_reload_takes_and_refuses_what_nats_servers_does() {
    let mut servers = Servers::new();
    let users = "accounts { A { jetstream: on, users: [{user: a}] }, S {}, T {} }\n";
    let base = format!("{users}no_auth_user: a\nsystem_account: S\n");
    servers.start(0, &base, &[]).await;
    let pid_file = servers.path("pid");
    for (text, expected) in [
        (format!("{users}system_account: S"), "no_auth_user: a change needs a restart"),
        (
            format!("{users}no_auth_user: a\nsystem_account: T"),
            "system_account: a change needs a restart",
        ),
        (format!("{base}cluster {{ name: other }}"), "Reloaded"),
        (
            format!(
                "{base}pid_file: {pid_file:?}\njetstream {{ limits {{ max_ack_pending: 7, batch {{ max_msgs: 2 }} }} }}"
            ),
            "Reloaded",
        ),
    ] {
        assert_contains(reload(&servers, &text).await, expected);
    }
    let stream = crate::create_orders(&servers.client(0).await, 1).await;
    let config = async_nats::jetstream::consumer::pull::Config::default();
    assert_eq!(
        stream.create_consumer(config).await.unwrap().cached_info().config.max_ack_pending,
        7
    );
    assert!(pid_file.exists());
    assert_contains(
        reload(&servers, "accounts { A { users: [{user: b}] }, S {} }\nsystem_account: S").await,
        "Reloaded",
    );
    assert!(!pid_file.exists());
}

#[tokio::test]
async fn a_reload_turns_jetstream_off_and_on_beside_connected_clients() {
    let mut servers = Servers::new();
    let conf = |accounts: &str, jetstream: &str| {
        let user = "B { jetstream: on, users: [{user: b}] }";
        format!("accounts {{ {accounts} {user} }}\nno_auth_user: b\njetstream: {jetstream}")
    };
    servers.start(0, &conf("", "off"), &[]).await;
    let mut raw = Raw::connect(&servers.address(0), "", "SUB copies 1|PING|").await;
    assert_eq!(raw.line().await, "PONG");
    let client = servers.client(0).await;
    let context = async_nats::jetstream::new(client.clone());

    // A directory that cannot be opened leaves the server as it was.
    std::fs::write(servers.dir(0), "").unwrap();
    assert_contains(reload(&servers, &conf("", "on")).await, "reload failed");
    std::fs::remove_file(servers.dir(0)).unwrap();
    // In such a directory, the server first looks for a store to import.
    std::fs::create_dir_all(servers.dir(0).join("jetstream")).unwrap();

    assert_contains(reload(&servers, &conf("", "on")).await, "Reloaded");
    let stream = crate::create_orders(&client, 1).await;
    let consumer = push::Config { deliver_subject: "copies".into(), ..Default::default() };
    let consumer = push::Config { durable_name: Some("C".into()), ..consumer };
    stream.create_consumer(consumer).await.unwrap();
    // The further account changes the number under which the node serves B.
    for (sequence, accounts) in [(1, "A { jetstream: on },"), (2, "")] {
        let ack = context.publish("orders.new", "x".into()).await.unwrap().await.unwrap();
        assert_eq!(ack.sequence, sequence);
        assert_contains(raw.line().await, &format!("$JS.ACK.ORDERS.C.1.{sequence}."));
        assert_eq!(raw.line().await, "x");
        assert_contains(reload(&servers, &conf("", "off")).await, "Reloaded");
        assert_eq!(servers.get(0, "/jsz").await.1["disabled"], true);
        assert!(context.query_account().await.is_err());
        assert_contains(reload(&servers, &conf(accounts, "on")).await, "Reloaded");
        assert_eq!(servers.get(0, "/jsz").await.1["messages"], sequence);
    }
    assert_eq!(servers.get(0, "/varz").await.1["total_connections"], 2);
}

#[tokio::test]
async fn a_new_hash_keeps_the_clients_that_have_its_password_and_closes_the_others() {
    let mut servers = Servers::new();
    // The bcrypt hash of "U*U", from OpenBSD's test vectors.
    let hash = "$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";
    let users = |a, b| {
        format!(
            "authorization {{ users: [{{user: a, password: '{a}'}}, {{user: b, password: '{b}'}}] }}"
        )
    };
    servers.start(0, &users("U*U", "p"), &[]).await;
    let mut kept = Raw::connect(&servers.address(0), r#""user":"a","pass":"U*U","#, "PING|").await;
    let mut closed = Raw::connect(&servers.address(0), r#""user":"b","pass":"p","#, "PING|").await;
    assert_eq!([kept.line().await, closed.line().await], ["PONG"; 2]);
    reload(&servers, &users(hash, hash)).await;
    assert_eq!(closed.line().await, REFUSED);
    kept.send("PING|").await;
    assert_eq!(kept.line().await, "PONG");
}

#[tokio::test]
async fn a_client_does_nothing_while_its_password_is_checked_against_a_new_hash() {
    let mut servers = Servers::new();
    let user = |password| format!("authorization {{ user: a, password: '{password}' }}");
    servers.start(0, &user("p"), &[]).await;
    let mut client = Raw::connect(&servers.address(0), r#""user":"a","pass":"p","#, "PING|").await;
    assert_eq!(client.line().await, "PONG");
    // At this cost, the check lasts longer than the test takes to send.
    let hash = "$2a$12$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";
    reload(&servers, &user(hash)).await;
    client.send("PING|").await;
    assert_eq!(client.line().await, REFUSED);
}

#[test]
fn a_variable_with_only_a_line_end_is_no_empty_token() {
    let servers = Servers::new();
    servers.configure(0, "authorization { token: $TOKEN }");
    let mut command =
        jetwake(&["serve", "-t", "--in-memory", "-c", utf8(&servers.file(0, "conf"))]);
    command
        .envs([("TOKEN", "\n"), ("JETWAKE_NATS_DEFAULTS", "true")])
        .run()
        .fails(1, "TOKEN: found only white space");
}
