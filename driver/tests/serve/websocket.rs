//! WebSocket clients: nats.js in Chromium, and frames by hand.

use std::io::{Read, Write};
use std::net::TcpStream;

use rustix::process::Signal;
use serde_json::{Value, json};
use tungstenite::protocol::frame::Frame;
use tungstenite::protocol::frame::coding::{Data, OpCode};
use tungstenite::{Message, WebSocket};

use crate::browser::Browser;
use crate::support::{assert_contains, eventually, utf8};
use crate::tls::{self, certified, dial};
use crate::{REFUSED, Raw, Servers};

fn address(servers: &Servers, index: usize) -> String {
    servers.ports.address(9 + index)
}

fn block(servers: &Servers, index: usize, keys: &str) -> String {
    format!("websocket {{ listen: {}, no_tls: true\n{keys} }}\n", address(servers, index))
}

struct Client<S = TcpStream> {
    socket: WebSocket<S>,
    input: String,
    info: Value,
}

fn open(servers: &Servers) -> Client {
    Client::over(dial(&address(servers, 0)))
}

impl<S: Read + Write> Client<S> {
    fn over(stream: S) -> Self {
        let request = tungstenite::ClientRequestBuilder::new("ws://localhost/".parse().unwrap());
        let request = request.with_header("Cookie", "whom=x; who =web; word=\"p\"; word=a\\b");
        let socket = tungstenite::client(request, stream).unwrap().0;
        let mut client = Self { socket, input: String::new(), info: Value::Null };
        client.read_info();
        client
    }

    fn read_info(&mut self) {
        self.info = serde_json::from_str(self.line().strip_prefix("INFO ").unwrap()).unwrap();
    }

    /// Sends text with `|` for a line end, and returns the next line.
    fn ask(&mut self, text: &str) -> String {
        self.socket.send(Message::text(text.replace('|', "\r\n"))).unwrap();
        self.line()
    }

    fn log_in(&mut self, fields: &str) -> String {
        self.ask(&format!("CONNECT {{{fields}\"verbose\":false}}|PING|"))
    }

    /// The next line, or a description of the next control frame.
    fn line(&mut self) -> String {
        loop {
            if let Some(end) = self.input.find('\n') {
                return self.input.drain(..=end).as_str().trim_end().into();
            }
            match self.socket.read().unwrap() {
                Message::Binary(data) => self.input += str::from_utf8(&data).unwrap(),
                Message::Close(Some(frame)) => return frame.to_string(),
                other => return format!("{other:?}"),
            }
        }
    }
}

#[tokio::test]
async fn nats_js_works_in_chromium_from_an_allowed_origin() {
    let Some(browser) = Browser::find() else { return };
    let (mut servers, files) = certified();
    let port = servers.ports.address(12).replace("127.0.0.1:", "");
    let keys = format!(
        "tls {{ {files} }}, allowed_origins: ['https://localhost:{port}'], compression: true
        token_cookie: session, authorization {{ token: secret, timeout: 60 }}"
    );
    servers.start(0, &block(&servers, 0, &keys), &[]).await;
    let url = address(&servers, 0).replace("127.0.0.1", "wss://localhost");
    let expected =
        json!({ "allowed": { "intact": 10, "orders": ["tea", "café"] }, "foreign": "refused" });
    assert_eq!(
        browser.run("websocket.js", &[&url, &port, utf8(&servers.path("certs/localhost"))]).await,
        expected
    );
    servers.logs(0, "allowed_origins excludes the origin").await;
}

#[tokio::test]
async fn an_upgrade_needs_a_valid_request_from_an_allowed_origin() {
    let mut servers = Servers::new();
    for (index, keys) in ["origins: ['https://App.test'], headers { X-A: b }", "same_origin: true"]
        .iter()
        .enumerate()
    {
        servers.start(index, &block(&servers, index, keys), &[]).await;
    }
    let valid = "GET / HTTP/1.1|Host: own.test|Upgrade: websocket|Connection: keep-alive, Upgrade|\
        Sec-WebSocket-Version: 13|Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==|";
    let from = |origin: &str| format!("{valid}Origin: {origin}|");
    for (request, expected) in [
        (valid.into(), ["x-a: b", "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="]),
        (valid.replace("alive, ", "alive|Connection: "), ["1.1 101"; 2]),
        (valid.replace("Upgrade: ", "Upgrade: h2c|Upgrade: h2, "), ["1.1 101"; 2]),
        (from("https://app.test:443"), ["1.1 101", "1.1 403"]),
        (from("http://own.test"), ["1.1 403", "1.1 101"]),
        (from("https://own.test:80"), ["1.1 403"; 2]),
        (from("https://app.test:444"), ["1.1 403"; 2]),
        (from("https://app.test.other.test"), ["1.1 403"; 2]),
        (from("null"), ["1.1 403"; 2]),
        (format!("{valid}Cookie: jwt={}|", "a".repeat(65_536)), ["1.1 101"; 2]),
        (from(&"a".repeat(99_000)), ["1.1 431"; 2]),
        (valid.replace("GET", "PUT"), ["1.1 405"; 2]),
        (valid.replace(" / ", " /mqtt "), ["1.1 404"; 2]),
        (valid.replace("13", "8"), ["1.1 400"; 2]),
        ("CONNECT {}".into(), ["1.1 400"; 2]),
    ] {
        for (index, expected) in expected.iter().enumerate() {
            let (mut stream, mut response) = (dial(&address(&servers, index)), Vec::new());
            stream.write_all(format!("{request}|").replace('|', "\r\n").as_bytes()).unwrap();
            stream.shutdown(std::net::Shutdown::Write).unwrap();
            stream.read_to_end(&mut response).unwrap();
            assert_contains(String::from_utf8_lossy(&response), expected);
        }
    }
}

#[tokio::test]
async fn frames_carry_a_stream_of_bytes_within_the_limits() {
    let mut servers = Servers::new();
    servers
        .start(0, &(block(&servers, 0, "") + "max_connections: 2, max_client_memory: 100K"), &[])
        .await;
    servers.logs(0, "any web page can connect").await;
    let mut standard = Raw::connect(&servers.address(0), "", "SUB a 1|PING|").await;
    let mut client = open(&servers);
    assert_eq!([standard.line().await, client.log_in("")], ["PONG"; 2]);
    assert_eq!(open(&servers).line(), "-ERR 'maximum connections exceeded'");
    for (part, kind, is_final) in [
        ("PUB a", Data::Binary, false),
        ("", Data::Continue, false),
        (" 2\r\nh", Data::Continue, true),
    ] {
        client
            .socket
            .send(Message::Frame(Frame::message(part, OpCode::Data(kind), is_final)))
            .unwrap();
        client.socket.send(Message::Ping("x".into())).unwrap();
        assert_eq!(client.line(), "Pong(b\"x\")");
    }
    assert_eq!(client.ask("i|PING|"), "PONG");
    assert_eq!([standard.line().await, standard.line().await], ["MSG a 1 2", "hi"]);
    client.socket.close(None).unwrap();
    assert_eq!(client.line(), "Client Closed (1000)");

    // The limits apply long before the end of this frame of 1 TiB.
    let endless = |text: &str| [b"\x82\xff\0\0\x01\0\0\0\0\0\0\0\0\0", text.as_bytes()].concat();
    for (bytes, expected) in [
        (endless("PUB a 2000000\r\n"), "Maximum Payload Violation (1009)"),
        (endless(&format!("PUB a 900000\r\n{}", "x".repeat(200_000))), "max_client_memory"),
        (b"\x82\x00".into(), "(1002)"),
        (b"\x82\xff\x80\0\0\0\0\0\0\0mask".into(), "(1002)"),
        (b"\x88\x81mask\0".into(), "(1002)"),
        (b"\x88\x82\0\0\0\0\x03\xed".into(), "(1002)"),
        (b"\x88\x83\0\0\0\0\x03\xe8\xff".into(), "(1002)"),
        (b"\xc2\x80mask".into(), "(1002)"),
        (b"\x80\x80mask".into(), "(1002)"),
        (b"\x83\x80mask".into(), "(1002)"),
        (b"\x09\x80mask".into(), "(1002)"),
        (b"\x89\xfe\x00\x7emask".into(), "(1002)"),
        (b"\x02\x80mask\x82\x80mask".into(), "(1002)"),
    ] {
        let mut client = open(&servers);
        client.socket.get_mut().write_all(&bytes).unwrap();
        assert_contains(
            std::iter::repeat_with(|| client.line()).find(|it| !it.starts_with("-ERR")).unwrap(),
            expected,
        );
    }
}

#[tokio::test]
async fn silent_and_slow_clients_are_closed() {
    let mut servers = Servers::new();
    let keys =
        ["handshake_timeout: 1", "authorization { token: t, timeout: 0.1 }", "ping_interval: 0.05"];
    for (index, keys) in keys.iter().enumerate() {
        servers
            .start(
                index,
                &(block(&servers, index, keys)
                    + "write_deadline: 0.2, authorization { timeout: 999 }"),
                &[],
            )
            .await;
    }
    let mut unfinished = dial(&address(&servers, 0));
    unfinished.write_all(b"GET / HT").unwrap();
    assert_eq!(unfinished.read(&mut [0]).unwrap(), 0);
    let [mut slow, mut unknown, mut idle] =
        [0, 1, 2].map(|it| Client::over(dial(&address(&servers, it))));
    assert_eq!(unknown.line(), "-ERR 'Authentication Timeout'");
    assert_eq!([(); 3].map(|()| idle.line()), ["PING", "PING", "-ERR 'Stale Connection'"]);
    slow.ask(&(0..32).map(|sid| format!("SUB a {sid}|")).collect::<String>());
    let _publisher =
        Raw::connect(&servers.address(0), "", &format!("PUB a 1000000|{}|", "x".repeat(1_000_000)))
            .await;
    servers.logs(0, "Slow Consumer (Write Deadline)").await;
}

#[tokio::test]
async fn each_listener_admits_its_own_users_also_after_a_reload() {
    let mut servers = Servers::new();
    let users = "authorization { users: [{ user: any, password: p, allowed_connection_types: [] }
        { user: web, password: p, allowed_connection_types: [WEBSOCKET] }
        { user: tcp, password: p, allowed_connection_types: [STANDARD] }
        { user: iot, password: p, allowed_connection_types: [MQTT] }] }";
    servers.start(0, &(block(&servers, 0, "no_auth_user: any") + users), &[]).await;
    for (user, expected) in [
        ("any", ["PONG"; 2]),
        ("web", [REFUSED, "PONG"]),
        ("tcp", ["PONG", REFUSED]),
        ("iot", [REFUSED; 2]),
        ("", [REFUSED, "PONG"]),
    ] {
        let fields = if user.is_empty() { "" } else { &format!(r#""user":"{user}","pass":"p","#) };
        let standard = Raw::connect(&servers.address(0), fields, "PING|").await.line().await;
        assert_eq!([standard, open(&servers).log_in(fields)], expected, "{user}");
    }
    let mut anonymous = open(&servers);
    assert_eq!(anonymous.log_in(""), "PONG");
    servers.configure(0, &(block(&servers, 0, "user_cookie: who, pass_cookie: word") + users));
    servers.process(0).signal(Signal::HUP);
    assert_eq!([anonymous.line(), anonymous.line()], [REFUSED, "Authorization Violation (1008)"]);
    assert_eq!(["", r#""pass":"q","#].map(|it| open(&servers).log_in(it)), ["PONG", REFUSED]);
}

#[tokio::test]
async fn a_login_for_websocket_alone_survives_a_reload_without_it() {
    let mut servers = Servers::new();
    servers.start(0, &block(&servers, 0, "authorization { token: t }"), &[]).await;
    for (text, refusal) in [
        (block(&servers, 0, ""), "would no longer need credentials"),
        (String::new(), "websocket.listen"),
    ] {
        servers.configure(0, &text);
        servers.process(0).signal(Signal::HUP);
        servers.logs(0, refusal).await;
    }
    assert_eq!(open(&servers).info["auth_required"], true);
    assert_eq!(open(&servers).ask("SUB a 1|"), REFUSED);
    assert_eq!(["", r#""auth_token":"t","#].map(|it| open(&servers).log_in(it)), [REFUSED, "PONG"]);
    assert_eq!(Raw::connect(&servers.address(0), "", "PING|").await.line().await, "PONG");
}

#[tokio::test]
async fn a_login_for_websocket_replaces_the_servers_and_keeps_its_permissions() {
    let mut servers = Servers::new();
    let general = "authorization { token: general, permissions { publish: a } }";
    servers.start(0, &(block(&servers, 0, "authorization { token: t }") + general), &[]).await;
    assert_eq!(open(&servers).log_in(r#""auth_token":"general","#), REFUSED);
    let mut client = open(&servers);
    assert_eq!(client.log_in(r#""auth_token":"t","#), "PONG");
    assert_contains(client.ask("PUB b 0||PING|"), "Permissions Violation");
}

#[tokio::test]
async fn the_name_in_a_certificate_is_no_login_at_the_other_listener() {
    let (mut servers, files) = certified();
    let mapping = format!("tls {{ {files}, verify_and_map: true }}\n");
    let (users, claim) = ("authorization { users: [{ user: 'CN=app' }] }", r#""user":"CN=app","#);
    servers.start(0, &(block(&servers, 0, "") + &mapping + users), &[]).await;
    assert_eq!(open(&servers).info["tls_required"], Value::Null);
    assert_eq!(open(&servers).log_in(claim), REFUSED);
    servers.start(1, &(block(&servers, 1, &mapping) + users), &[]).await;
    assert_eq!(Raw::connect(&servers.address(1), claim, "PING|").await.line().await, REFUSED);
    let secure = tls::Client::named(&servers, "CN=app").secure(dial(&address(&servers, 1)));
    assert_eq!(Client::over(secure).log_in(""), "PONG");
    for index in 0..2 {
        servers.configure(index, &(block(&servers, index, "") + users));
        servers.process(index).signal(Signal::HUP);
        servers.logs(index, "would no longer need a certificate").await;
    }
}

#[tokio::test]
async fn a_server_that_verifies_certificates_makes_no_websocket_client_an_operator() {
    let (mut servers, files) = certified();
    let conf = block(&servers, 0, "") + &format!("tls {{ {files}, verify: true }}");
    servers.start(0, &conf, &[]).await;
    let mut client = open(&servers);
    assert_eq!(client.log_in(r#""headers":true,"no_responders":true,"#), "PONG");
    assert_contains(client.ask("SUB r 1|PUB $SYS.REQ.SERVER.PING.KICK r 0||"), "HMSG r");
    assert_eq!(client.line(), "NATS/1.0 503");
}

#[tokio::test]
async fn clients_learn_the_other_websocket_listeners_and_leave_a_lame_duck() {
    let mut servers = Servers::new();
    let routes = [0, 1, 2].map(|at| format!("n{at}={}", servers.ports.address(6 + at))).join(",");
    let confs = [
        block(&servers, 0, "") + "lame_duck_grace_period: 0.2",
        block(&servers, 1, "advertise: 'web.test:443'"),
        String::new(),
    ];
    for (index, conf) in confs.iter().enumerate() {
        servers.start(index, conf, &["--routes", &routes]).await;
    }
    eventually("all routes", async || {
        servers.get(0, "/varz").await.1["connect_urls"][2].is_string()
    })
    .await;
    let mut client = open(&servers);
    assert_eq!(client.info["connect_urls"], json!([address(&servers, 0), "web.test:443"]));
    assert_eq!(client.log_in(r#""protocol":1,"#), "PONG");
    servers.process(0).signal(Signal::USR2);
    while client.info["ldm"] != true {
        client.read_info();
    }
    assert_eq!(client.info["connect_urls"], json!(["web.test:443"]));
    assert_eq!(client.line(), "Server Shutdown (1001)");
    TcpStream::connect(address(&servers, 0)).unwrap_err();
}
