//! The program in nats-server's place: its defaults, its log files, and the files of `deploy/`.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use async_nats::jetstream;
use futures_util::StreamExt;
use rustix::process::Signal;
use serde_json::json;

use crate::support::{PROGRAM, Run, assert_contains, eventually, jetwake, tree, utf8};
use crate::{Raw, Servers, create_orders, http_get};

/// The rest of the first line with this beginning.
fn directive<'a>(text: &'a str, start: &str) -> &'a str {
    text.lines().find_map(|line| line.strip_prefix(start)).expect(start)
}

async fn publish(servers: &Servers) -> u64 {
    let client = servers.client(0).await;
    create_orders(&client, 1).await;
    jetstream::new(client).publish("orders.new", "x".into()).await.unwrap().await.unwrap().sequence
}

#[tokio::test]
async fn the_images_files_run_a_server_whose_data_is_in_nats_servers_volume() {
    let (mut servers, recipe) = (Servers::new(), include_str!("../../deploy/Dockerfile"));
    let (root, layout) =
        (servers.path("image"), Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/layout.sh"));
    Command::new("sh").arg(layout).arg(PROGRAM).arg(&root).run().succeeds();
    let list = |name| serde_json::from_str::<Vec<String>>(directive(recipe, name)).unwrap();
    let container = |arguments: &[&str]| {
        let mut command = Command::new(&list("ENTRYPOINT ")[0]);
        command.env_clear().env("PATH", root.join("usr/local/bin")).env("TMPDIR", root.join("tmp"));
        command.env("HOME", &root);
        command.envs(directive(recipe, "ENV ").split_once('=')).current_dir(&root).args(arguments);
        command
    };
    container(&["./nats-server", "-t", "--c", "nats-server.conf", "-D=false"]).run().succeeds();
    container(&["-t", "-ms", "8443"]).run().fails(2, "monitoring has no TLS");
    let [port, http] = [0, 3].map(|at| servers.address(at).rsplit_once(':').unwrap().1.to_owned());
    let flags = [
        "--until-stdin-closes",
        "-js",
        "--jetstream",
        "-p",
        &port,
        "-m",
        &http,
        "--user",
        "",
        "--pass",
        "",
    ];
    container(&flags)
        .arg("-t")
        .env_remove("JETWAKE_NATS_DEFAULTS")
        .run()
        .fails(2, "JETWAKE_NATS_DEFAULTS");
    servers.launch(
        0,
        container(&flags).args(list("CMD ").iter().map(|it| it.trim_start_matches('/'))),
    );
    servers.logs(0, "Server is ready").await;
    let listening = format!("Listening for client connections on 0.0.0.0:{port}");
    for line in [&listening, "clients need no", "monitoring needs no", "temporary directory"] {
        assert_eq!(servers.log(0).matches(line).count(), 1, "{line}");
    }
    let host = if std::net::TcpListener::bind("[::1]:0").is_ok() { "[::1]" } else { "127.0.0.1" };
    let any_origin = "access-control-allow-origin: *";
    assert_contains(http_get(&format!("{host}:{http}"), "/varz").await, any_origin);
    assert_eq!(publish(&servers).await, 1);
    servers.stop(0);

    // Only the volume survives, and its data is found without the variable too.
    std::fs::create_dir_all(servers.dir(0)).unwrap();
    std::fs::rename(root.join("tmp/nats/jetstream"), servers.dir(0).join("jetstream")).unwrap();
    servers.start(0, "", &["-n", "jetwake"]).await;
    assert!(!http_get(&servers.address(3), "/varz").await.contains(any_origin));
    assert_eq!(publish(&servers).await, 2);
}

#[tokio::test]
async fn a_flag_keeps_what_else_the_file_says_of_its_subject() {
    let (mut servers, files) = crate::tls::certified();
    let text = format!(
        "server_tags: a, jetstream {{ enabled: false, max_file: 5000 }}, tls {{ {files} }}"
    );
    let address = servers.address(3);
    let (host, port) = address.rsplit_once(':').unwrap();
    servers.start(0, &text, &["-js", "-a", "0.0.0.0", "--tlsverify", "-m", port]).await;
    let varz = servers.get(0, "/varz").await.1;
    assert_eq!(
        json!([
            varz["http_host"],
            varz["http_port"].to_string(),
            varz["tags"],
            varz["jetstream"]["config"]["max_storage"]
        ]),
        json!([host, port, ["a"], 5000])
    );
    assert!(varz["tls_cert_not_after"].as_str() > varz["now"].as_str(), "{varz}");
}

#[tokio::test]
async fn monitoring_listens_on_loopback_unless_its_setting_or_nats_servers_defaults_say_otherwise()
{
    // Each has the keys and the flag for monitoring, whether the defaults are nats-server's, and the host.
    for (keys, flag, defaults, expected) in [
        ("http_port: -1", None, false, "127.0.0.1"),
        ("http: ':-1'", None, false, "127.0.0.1"),
        ("", Some("-1"), false, "127.0.0.1"),
        ("http: '127.0.0.3:-1'", None, false, "127.0.0.3"),
        ("http: '127.0.0.3:1'", Some("-1"), false, "127.0.0.3"),
        ("http: '127.0.0.3:1'", Some("127.0.0.4:-1"), false, "127.0.0.4"),
        ("http_port: -1", None, true, "127.0.0.2"),
        ("", Some("-1"), true, "127.0.0.2"),
    ] {
        let mut servers = Servers::new();
        let conf = servers.file(0, "conf");
        std::fs::write(&conf, format!("listen: '127.0.0.2:-1'\n{keys}")).unwrap();
        let mut command =
            jetwake(&["serve", "--until-stdin-closes", "--in-memory", "-c", utf8(&conf)]);
        command.env("JETWAKE_NATS_DEFAULTS", defaults.to_string());
        servers.launch(0, command.args(flag.into_iter().flat_map(|address| ["-m", address])));
        servers.logs(0, "Server is ready").await;
        assert_contains(servers.log(0), &format!("/metrics on http://{expected}:"));
    }
}

#[tokio::test]
async fn a_change_of_defaults_hides_no_data() {
    let mut servers = Servers::new();
    servers.configure(0, "");
    let [conf, first, second] = [servers.file(0, "conf"), servers.dir(0), servers.dir(1)];
    let serve = |root: &Path, defaults: &str| {
        let mut command = jetwake(&["serve", "--until-stdin-closes", "-c", utf8(&conf)]);
        command
            .env("XDG_DATA_HOME", root)
            .env("TMPDIR", root)
            .env("JETWAKE_NATS_DEFAULTS", defaults);
        command
    };
    let runs =
        [(&first, "false", 1), (&first, "true", 2), (&first, "false", 3), (&second, "true", 1)];
    for (before, (root, defaults, sequence)) in runs.into_iter().enumerate() {
        servers.launch(0, &mut serve(root, defaults));
        eventually("the start", async || {
            servers.log(0).matches("Server is ready").count() > before
        })
        .await;
        assert_eq!(publish(&servers).await, sequence);
        servers.stop(0);
    }
    serve(&second, "false").arg("-t").run().fails(2, utf8(&second.join("nats")));
    std::fs::create_dir_all(first.join("nats/jetstream/$G/streams/S")).unwrap();
    serve(&first, "true").arg("-t").run().fails(2, "nats-server's data");
}

#[tokio::test]
async fn a_change_of_name_hides_no_data() {
    let mut servers = Servers::new();
    servers.configure(0, "");
    let (conf, root) = (servers.file(0, "conf"), servers.dir(0));
    let serve = |name: &str| {
        let mut command =
            jetwake(&["serve", "--until-stdin-closes", "-c", utf8(&conf), "--name", name]);
        command.env("XDG_DATA_HOME", &root);
        command
    };
    let [old, new] = ["old", "new"].map(|name| root.join("jetwake").join(name));
    servers.launch(0, &mut serve("old"));
    servers.logs(0, "Server is ready").await;
    assert_eq!(publish(&servers).await, 1);
    // A server that runs is another one.
    assert!(serve("new").arg("-t").output().unwrap().status.success());
    servers.stop(0);
    for named in [&old, &new] {
        serve("new").run().fails(2, utf8(named));
    }
    serve("new").run().fails(2, "pass --name old");
    assert!(serve("new").args(["-t", "--dir", utf8(&new)]).output().unwrap().status.success());
    servers.launch(0, &mut serve("old"));
    eventually("the start", async || servers.log(0).matches("Server is ready").count() > 1).await;
    assert_eq!(publish(&servers).await, 2);
}

#[tokio::test]
async fn a_single_server_with_many_accounts_takes_a_new_name_and_ignores_placements() {
    let mut servers = Servers::new();
    let accounts =
        (0..300).map(|it| format!("A{it} {{ jetstream: on, users: [{{user: u{it}}}] }}\n"));
    let text = format!("accounts {{ {} }}\nno_auth_user: u299", String::from_iter(accounts));
    servers.configure(0, &format!("{text}\njetstream {{ unique_tag: zone }}"));
    let (conf, dir) = (servers.file(0, "conf"), servers.dir(0));
    for (name, sequence) in [("first", 1), ("second", 2)] {
        let mut command =
            jetwake(&["serve", "--until-stdin-closes", "-c", utf8(&conf), "-n", name]);
        servers.launch(0, command.args(["-sd", utf8(&dir)]).env("JETWAKE_NATS_DEFAULTS", "true"));
        let client =
            eventually("the server", async || async_nats::connect(servers.address(0)).await).await;
        assert_eq!(client.server_info().server_name, name);
        let context = async_nats::jetstream::new(client);
        let config =
            serde_json::json!({"name": "S", "placement": {"cluster": "east", "tags": [name]}});
        let call = if sequence == 1 { "STREAM.CREATE.S" } else { "STREAM.UPDATE.S" };
        let info: serde_json::Value = context.request(call, &config).await.unwrap();
        assert_eq!(info["config"]["placement"], config["placement"], "{info}");
        assert_eq!(
            context.publish("S", "".into()).await.unwrap().await.unwrap().sequence,
            sequence
        );
        servers.stop(0);
    }
}

#[tokio::test]
async fn the_ports_file_names_the_port_for_routes() {
    let mut servers = Servers::new();
    let text = "cluster { name: c, listen: '127.0.0.1:-1' }, leafnodes { listen: '127.0.0.1:-1' }";
    servers
        .configure(0, &format!("{text}, jetstream: off, ports_file_dir: {:?}", servers.path("")));
    let mut command =
        jetwake(&["serve", "--until-stdin-closes", "-c", utf8(&servers.file(0, "conf"))]);
    servers.launch(0, command.env("JETWAKE_NATS_DEFAULTS", "true"));
    servers.logs(0, "Server is ready").await;
    let mut files = crate::support::tree(&servers.path("")).into_iter();
    let file = files.find(|it| it.extension().is_some_and(|it| it == "ports")).unwrap();
    let ports: serde_json::Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    std::net::TcpStream::connect(&ports["cluster"][0].as_str().unwrap()["nats://".len()..])
        .unwrap();
}

#[test]
fn a_signal_without_a_pid_goes_to_the_only_server() {
    let servers = Servers::new();
    std::os::unix::fs::symlink(PROGRAM, servers.path("nats-server")).unwrap();
    // In a PID namespace, so that the search finds no other test's server.
    let isolated = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["-Urp", "--kill-child", "--mount-proc", "sh", "-ec", script]);
        command.current_dir(servers.path(""));
        command
    };
    if !isolated("true").output().is_ok_and(|it| it.status.success()) {
        return eprintln!("skipped: no PID namespaces");
    }
    let script = r#"
        start() { "$0" $VERB --in-memory -p -1 -P $1 & until [ -s $1 ]; do kill -0 $!; sleep 0.05; done; }
        signal() { "$0" $VERB --signal $1; }
        signal term && exit 1
        start a; first=$!; start b
        signal stop && exit 1
        signal term=b; wait $!
        signal stop= && exit 1
        signal term; wait $first"#;
    for (program, verb) in [("./nats-server", ""), (PROGRAM, "serve")] {
        let ended = isolated(script).arg(program).env("VERB", verb).run();
        ended.succeeds();
        assert_contains(ended.printed(), "found no server");
        assert_contains(ended.printed(), "found several servers");
    }
}

#[tokio::test]
async fn clients_get_most_of_a_low_limit_on_open_files() {
    let mut servers = Servers::new();
    servers.configure(0, "");
    let (conf, dir) = (servers.file(0, "conf"), servers.dir(0));
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -n 512 && exec \"$@\"", "sh", PROGRAM, "serve"]);
    servers.launch(0, command.args(["--until-stdin-closes", "-c", utf8(&conf), "-sd", utf8(&dir)]));
    servers.logs(0, "Server is ready").await;
    assert_contains(servers.log(0), "lowers max_connections to 341");
    let mut clients = Vec::new();
    for _ in 0..340 {
        let mut client = Raw::connect(&servers.address(0), "", "PING|").await;
        assert_eq!(client.line().await, "PONG");
        clients.push(client);
    }
    assert_eq!(publish(&servers).await, 1);
}

#[tokio::test]
async fn the_units_command_starts_reloads_and_stops() {
    let (mut servers, unit) = (Servers::new(), include_str!("../../deploy/jetwake.service"));
    servers.configure(0, "max_closed_clients: 1");
    let start = directive(unit, "ExecStart=@/usr/local/bin/jetwake ");
    let start = start.replace("/etc/nats-server.conf", utf8(&servers.file(0, "conf")));
    let (mut words, mut command) = (start.split(' '), Command::new(PROGRAM));
    command
        .arg0(words.next().unwrap())
        .args(words)
        .envs(directive(unit, "Environment=").split_once('='));
    let pid = servers.launch(0, &mut command).child.id().to_string();
    servers.logs(0, "Server is ready").await;
    assert_contains(servers.log(0), ":4: max_closed_clients: has no effect");
    let shell =
        |line: &str| Command::new("sh").args(["-c", line]).env("MAINPID", &pid).run().succeeds();
    shell(directive(unit, "ExecReload=/bin/"));
    servers.logs(0, "Reloaded server configuration").await;
    shell(&format!("kill -{} $MAINPID", directive(unit, "KillSignal=SIG")));
    assert_eq!(servers.process_mut(0).exit_code(), Some(0));
    assert_contains(servers.log(0), "Entering lame duck mode");
}

#[tokio::test]
async fn a_log_in_the_store_directory_rotates_and_deletes_only_its_oldest_backups() {
    let mut servers = Servers::new();
    let (dir, conf) = (servers.dir(0), servers.file(0, "conf"));
    let [log, foreign, oldest] =
        ["log", "log.1", "log.2001.01.01.00.00.00.000000000"].map(|it| dir.join(it));
    std::fs::create_dir_all(&dir).unwrap();
    std::fs::write(&foreign, "").and(std::fs::write(&oldest, "")).unwrap();
    let limits =
        |bytes| format!("log_file: {log:?}, logfile_size_limit: {bytes}, logfile_max_num: 3");
    servers.configure(0, &limits(1_000_000));
    servers.launch(
        0,
        &mut jetwake(&["serve", "--until-stdin-closes", "-c", utf8(&conf), "-sd", utf8(&dir)]),
    );
    eventually("the start", async || {
        std::fs::read_to_string(&log).is_ok_and(|it| it.contains("Server is ready"))
    })
    .await;
    assert_eq!((publish(&servers).await, oldest.exists()), (1, true));
    servers.configure(0, &format!("{}, prof_port: 1, trace_verbose: on, syslog: on", limits(1)));
    servers.process(0).signal(Signal::HUP);
    eventually("a rotation", async || !oldest.exists()).await;
    servers.stop(0);
    let files =
        tree(&dir).into_iter().filter(|it| utf8(it).starts_with(utf8(&log)) && *it != foreign);
    let lines: Vec<_> =
        files.map(|it| std::fs::read_to_string(it).unwrap().lines().count()).collect();
    assert_eq!((lines, foreign.exists()), (vec![1; 3], true));
    servers.start(0, "", &[]).await;
    assert_eq!(publish(&servers).await, 2);
}

#[tokio::test]
async fn a_payload_above_64_mib_reaches_subscribers_and_no_stream() {
    let mut servers = Servers::new();
    servers.start(0, "max_payload: 80MB, max_pending: 160MB", &[]).await;
    assert_contains(servers.log(0), "a stream stores at most");
    let client = servers.client(0).await;
    create_orders(&client, 1).await;
    let mut messages = client.subscribe("orders.*").await.unwrap();
    let request =
        async_nats::Request::new().timeout(Some(crate::PATIENCE)).payload(vec![0; 80 << 20].into());
    let refusal = client.send_request("orders.large", request).await.unwrap();
    assert_contains(refusal.payload.escape_ascii(), "10054");
    assert_eq!(messages.next().await.unwrap().payload.len(), 80 << 20);
    assert_eq!(publish(&servers).await, 1);
}

#[test]
fn a_test_warns_of_users_beside_the_accounts() {
    let servers = Servers::new();
    for (rest, warns) in [
        ("}, authorization { users: [{ user: g }] }", true),
        ("$G { users: [{ user: g }] } }", false),
    ] {
        servers.configure(0, &format!("accounts {{ A {{ jetstream: on }}, {rest}"));
        let ended =
            jetwake(&["serve", "-t", "--in-memory", "-c", utf8(&servers.file(0, "conf"))]).run();
        ended.succeeds();
        assert_eq!(ended.printed().contains("only while their account has a stream"), warns);
    }
}

#[test]
fn a_test_names_the_feature_or_the_guard_that_would_be_lost() {
    let servers = Servers::new();
    let test = |text| {
        servers.configure(0, text);
        jetwake(&["serve", "-t", "-c", utf8(&servers.file(0, "conf"))])
            .env("JETWAKE_NATS_DEFAULTS", "true")
            .env("XDG_DATA_HOME", servers.dir(0))
            .run()
    };
    test("system_account: A, operator: a.jwt").fails(1, "operator: expected a JWT, or a file");
    test("jetstream { key: k }, jetstream: on").fails(1, "found a second time");
    test("GATEWAY: { pub: a }, authorization { user: a, permissions: $GATEWAY }").succeeds();
    for unused in [
        "http_base_path: '/', ocsp: false, leafnodes { remotes: [] }",
        "accounts { A { exports: [], imports: [], mappings {}, limits {} } }",
        "websocket { port: -1, no_tls: true, jwt_cookie: '', authorization { token: '' } }",
        "write_deadline: 0s, ping_interval: 0, lame_duck_grace_period: 0s",
        "jetstream { limits { duplicate_window: 0s, batch { timeout: 0s } } }",
        "authorization { user: a, permissions { allow_responses { expires: 0s } } }",
    ] {
        test(unused).succeeds();
    }
    for used in ["http_base_path: '/nats'", "gateway { name: a }", "max_sub_tokens: 4"] {
        test(used).fails(1, "does not support");
    }
}

/// The manifests of NATS's Helm chart with these files of values; `None` without Helm or the chart, which is
/// `nats/nats` or the directory in `NATS_CHART`.
fn render_chart(files: &[&Path]) -> Option<String> {
    let chart = std::env::var("NATS_CHART").unwrap_or("nats/nats".into());
    let shown = Command::new("helm").args(["show", "chart", &chart]).output();
    if !shown.is_ok_and(|shown| shown.status.success()) {
        // The output of `eprintln!` would be shown only if the test fails.
        std::io::Write::write_all(&mut std::io::stderr(), b"skipped: no Helm or no chart\n")
            .unwrap();
        return None;
    }
    let mut helm = Command::new("helm");
    helm.args(["template", "nats", &chart]);
    Some(helm.args(files.iter().flat_map(|file| ["-f", utf8(file)])).run().succeeds())
}

#[test]
fn the_values_for_a_swap_change_only_the_image_and_the_startup_probe() {
    let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy");
    let dir = crate::support::tempdir();
    let own = dir.path().join("own.yaml");
    let values = "config: {jetstream: {enabled: true, fileStore: {pvc: {size: 100Gi}}}}";
    std::fs::write(&own, values).unwrap();
    let Some(before) = render_chart(&[&own]) else { return };
    let after = render_chart(&[&own, &deploy.join("helm-swap-values.yaml")]).unwrap();
    assert_contains(&after, r#""max_file_store": 100Gi"#);
    assert_eq!(before.lines().count(), after.lines().count());
    let changed = before.lines().zip(after.lines()).filter(|(old, new)| old != new);
    let changed = Vec::from_iter(changed.map(|(_, new)| new.trim()));
    assert_eq!(changed, ["image: jetwake:latest", "failureThreshold: 360"]);
    assert_contains(render_chart(&[&deploy.join("helm-values.yaml")]).unwrap(), "replicas: 3");
}
