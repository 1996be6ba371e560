//! Clusters that form and grow from nats-server's kinds of route.

use std::os::unix::process::CommandExt;

use async_nats::jetstream;
use futures_util::StreamExt;

use crate::support::{Ended, Run, certify, ensure, eventually, jetwake, utf8};
use crate::{Raw, Servers, create_orders};

const FAST: [&str; 4] = ["election_min=1s", "election_max=2s", "heartbeat=100ms", "lost_quorum=3s"];
const LOGIN: &str = "authorization { user: peer, password: 'a=b@c' }";

impl Servers {
    /// A `cluster` block, which listens on the route port with this number.
    fn block(&self, port: usize, seeds: &[usize], more: &str) -> String {
        let route = |at: &usize| format!("'nats://peer:a=b%40c@{}'", self.address(6 + at));
        let (listen, routes) =
            (self.address(6 + port), Vec::from_iter(seeds.iter().map(route)).join(","));
        format!("cluster {{ name: shop, listen: '{listen}', routes: [{routes}]\n{more} }}")
    }

    /// Starts a server under the name nats-server, with its defaults.
    async fn swap(&mut self, index: usize, text: &str, flags: &[&str]) {
        self.configure(index, text);
        let (conf, dir) = (self.file(index, "conf"), self.dir(index));
        let starts = |this: &Self| this.log(index).matches("Server is ready").count();
        let (before, mut command) = (starts(self), jetwake(flags));
        command.arg0("nats-server").env("JETWAKE_NATS_DEFAULTS", "true");
        command.args(["--until-stdin-closes", "-c", utf8(&conf), "-sd", utf8(&dir)]);
        self.launch(index, command.args(FAST.iter().flat_map(|timer| ["--timer", timer])));
        eventually("the server to start", async || starts(self) > before).await;
    }

    async fn join(&mut self, index: usize, seeds: &[usize], more: &str) {
        self.swap(index, &self.block(index, seeds, more), &["-js"]).await;
    }

    /// Waits until the first `size` servers are the healthy members of one cluster.
    async fn formed(&self, size: usize) {
        for index in 0..size {
            let is_formed = async || {
                let (health, jsz) =
                    (self.get(index, "/healthz").await, self.get(index, "/jsz").await.1);
                ensure(
                    health.0 == 200 && jsz["meta_cluster"]["cluster_size"] == size,
                    (health, jsz),
                )
            };
            eventually("a healthy cluster", is_formed).await;
        }
    }

    async fn waits_for(&self, index: usize, what: &str) {
        let waits = async || {
            let (status, body) = self.get(index, "/healthz?js-meta-only=true").await;
            ensure(status == 503 && body.to_string().contains(what), body)
        };
        eventually(what, waits).await;
    }

    fn empty(&mut self, index: usize) {
        self.kill(index);
        std::fs::remove_dir_all(self.dir(index)).unwrap();
    }

    async fn publish(&self, index: usize, sequence: u64) {
        let context = jetstream::new(self.client(index).await);
        let message = jetstream::message::PublishMessage::build().message_id(sequence.to_string());
        let publish = async || context.send_publish("orders.new", message.clone()).await?.await;
        assert_eq!(eventually("an ack", publish).await.sequence, sequence);
    }

    fn peer(&self, change: &str, login: &str) -> Ended {
        let mut command =
            jetwake(&["peer", change, "--meta", "n2", "--cluster", "shop", "--insecure-plaintext"]);
        command.args(["--node", &self.address(6)]).env("JETWAKE_ROUTE_LOGIN", login).run()
    }
}

#[tokio::test]
async fn a_cluster_grows_from_a_seed_and_outlives_its_disk_and_addresses() {
    let mut servers = Servers::new();
    servers.join(1, &[0], LOGIN).await;
    servers.waits_for(1, &format!("the route {}", servers.address(6))).await;
    servers.join(0, &[0], LOGIN).await;
    servers.formed(2).await;
    servers.join(2, &[0], LOGIN).await;
    servers.formed(3).await;
    create_orders(&servers.client(2).await, 3).await;
    servers.publish(2, 1).await;
    servers.formed(3).await;

    // Without the seed, the others find each other although one has moved.
    servers.empty(0);
    (1..3).for_each(|index| servers.stop(index));
    servers.join(1, &[0], LOGIN).await;
    servers.swap(2, &servers.block(3, &[0], LOGIN), &["-js"]).await;
    servers.publish(1, 2).await;
    servers.join(0, &[0], LOGIN).await;
    servers.formed(3).await;
    servers.publish(0, 3).await;

    servers.peer("remove", "").fails(1, "JETWAKE_ROUTE_LOGIN");
    servers.peer("remove", "peer:a").fails(1, "wrong user or password");
    servers.peer("remove", "peer:a=b@c").succeeds();
    servers.formed(2).await;
    servers.logs(2, "an operator has removed this server").await;
    servers.formed(2).await;
    servers.peer("add", "peer:a=b@c").succeeds();
    servers.formed(3).await;
    assert!((0..3).all(|index| !servers.log(index).contains("a=b")));
}

#[tokio::test]
async fn a_new_cluster_has_its_routes_before_its_leader() {
    let mut servers = Servers::new();
    for index in 0..3 {
        servers.join(index, &[0, 1, 2], "").await;
    }
    servers.formed(3).await;
    for log in (0..3).map(|index| servers.log(index)) {
        let has_no_leader = |line: &&str| !line.contains("leader=") || line.contains("none");
        let before: String = log.lines().take_while(has_no_leader).collect();
        assert!(before.matches("route established").count() >= 2, "{log}");
    }
}

#[tokio::test]
async fn a_single_server_grows_to_three_and_refuses_another_ones_data() {
    let mut servers = Servers::new();
    for index in [0, 2] {
        servers.swap(index, "", &["-js"]).await;
        create_orders(&servers.client(index).await, 1).await;
        servers.publish(index, 1).await;
        servers.stop(index);
    }
    certify(&servers.path("certs"), "n0 n1 n2").succeeds();
    let dir = servers.path("certs").display().to_string();
    let tls = |at| {
        format!(
            "tls {{ ca_file: '{dir}/ca.pem', cert_file: '{dir}/n{at}.pem', key_file: '{dir}/n{at}.key' }}"
        )
    };
    for index in [1, 0] {
        servers.join(index, &[0, 1, 2], &tls(index)).await;
    }
    servers.formed(2).await;
    servers.join(2, &[0, 1, 2], &tls(2)).await;
    servers.logs(2, "the data of different clusters").await;
    eventually("a failed check", async || servers.get(2, "/healthz").await.0 == 503).await;
    servers.publish(2, 2).await;
    servers.empty(2);
    servers.join(2, &[0, 1, 2], &tls(1)).await;
    servers.waits_for(2, "does not identify the server").await;
    servers.stop(2);
    servers.join(2, &[0, 1, 2], &tls(2)).await;
    servers.formed(3).await;
    let context = jetstream::new(servers.client(1).await);
    let mut config = context.get_stream("ORDERS").await.unwrap().cached_info().config.clone();
    config.num_replicas = 3;
    eventually("three replicas", async || context.update_stream(&config).await).await;
    servers.publish(2, 2).await;
}

#[tokio::test]
async fn a_wrong_password_or_a_taken_name_keeps_a_server_out() {
    let mut servers = Servers::new();
    for index in 0..2 {
        servers.join(index, &[0, 1], LOGIN).await;
    }
    servers.formed(2).await;
    let block = servers.block(2, &[0], LOGIN);
    for (text, name, why) in [
        (&block.replace("a=b", "x"), "n2", "wrong user or password"),
        (&block.replace("shop", "other"), "n2", "for cluster"),
        (&block, "n0", "are both named"),
        (&block, "n1", "are both named"),
    ] {
        servers.swap(2, text, &["-js", "-n", name]).await;
        servers.waits_for(2, why).await;
        servers.formed(2).await;
        servers.empty(2);
    }
}

#[tokio::test]
async fn servers_without_names_or_jetstream_route_messages_past_their_seed() {
    let mut servers = Servers::new();
    for (index, seeds) in [(1, &[0][..]), (0, &[]), (2, &[0])] {
        servers.swap(index, &servers.block(index, seeds, LOGIN), &["-n", "jetwake"]).await;
    }
    let has_routes = async || servers.get(1, "/varz").await.1["connect_urls"][2].is_string();
    eventually("all routes", has_routes).await;
    servers.kill(0);
    let (client, other) = (servers.client(1).await, servers.client(2).await);
    let mut requests = other.subscribe("ask").await.unwrap();
    tokio::spawn(async move {
        while let Some(request) = requests.next().await {
            other.publish(request.reply.unwrap(), request.payload).await.unwrap();
        }
    });
    let response =
        eventually("a response", async || client.request("ask", "hello".into()).await).await;
    assert_eq!(response.payload, "hello");
    assert!(!servers.dir(1).exists());
}

#[tokio::test]
async fn a_new_password_shuts_out_a_server_until_it_has_reloaded() {
    let mut servers = Servers::new();
    // The dead route of a server without JetStream does not delay the founding.
    servers.swap(2, &servers.block(2, &[1, 3], LOGIN), &[]).await;
    for index in 0..2 {
        servers.join(index, &[0, 1], LOGIN).await;
    }
    servers.formed(2).await;
    servers.logs(2, "cannot reach the route").await;
    servers.stop(2);
    create_orders(&servers.client(0).await, 2).await;
    for (index, routes) in [(0, 0), (1, 1)] {
        servers.configure(index, &servers.block(index, &[0, 1], LOGIN).replace("a=b", "new"));
        servers.process(index).signal(rustix::process::Signal::HUP);
        servers.logs(0, "wrong user or password").await;
        eventually("the routes", async || servers.get(0, "/varz").await.1["routes"] == routes)
            .await;
    }
    servers.publish(1, 1).await;
}

#[tokio::test]
async fn reloads_in_turn_change_the_tls_and_the_name_of_a_cluster_and_turn_jetstream_off() {
    const ACCOUNT: &str = "no_auth_user: a, accounts { A { jetstream: true, users: [{user: a}] } }";
    let mut servers = Servers::new();
    let (key, host) = (rcgen::KeyPair::generate().unwrap(), ["127.0.0.1".to_owned()]);
    let mut params = rcgen::CertificateParams::new(host).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let (ca, key_file) = (servers.path("ca"), servers.path("key"));
    std::fs::write(&ca, params.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(&key_file, key.serialize_pem()).unwrap();
    let tls = format!("tls {{ ca_file: {ca:?}, cert_file: {ca:?}, key_file: {key_file:?} }}");
    let conf = |servers: &Servers, index, (name, tls): (&str, &str)| {
        format!(
            "jetstream: on\n{ACCOUNT}\n{}",
            servers.block(index, &[0, 1, 2], tls).replace("shop", name)
        )
    };
    let reload = async |servers: &Servers, index, text: &str| {
        let reloads = || servers.log(index).matches("Reloaded server").count();
        let before = reloads();
        servers.configure(index, text);
        servers.process(index).signal(rustix::process::Signal::HUP);
        eventually("the reload", async || reloads() > before).await;
    };
    for index in 0..3 {
        servers.swap(index, &conf(&servers, index, ("shop", "")), &[]).await;
    }
    servers.formed(3).await;
    let (orders, mut sequences) = (create_orders(&servers.client(0).await, 3).await, 1..);
    for change in [("shop", &*tls), ("market", &tls), ("market", "")] {
        for index in 0..3 {
            reload(&servers, index, &conf(&servers, index, change)).await;
            servers.publish(index, sequences.next().unwrap()).await;
        }
        // A server that starts with the new settings needs the others to have them.
        servers.stop(2);
        servers.swap(2, &conf(&servers, 2, change), &[]).await;
        servers.formed(3).await;
        let cluster = eventually("the info", async || orders.get_info().await).await.cluster;
        assert_eq!(cluster.unwrap().name.unwrap(), change.0);
    }
    let on = conf(&servers, 1, ("market", ""));
    let mut raw = Raw::connect(&servers.address(2), "", "SUB a 1|PING|").await;
    assert_eq!(raw.line().await, "PONG");
    // A healthy server need not have its routes yet.
    eventually("the routes", async || servers.get(1, "/varz").await.1["routes"] == 2).await;
    let routes = || servers.log(1).matches("route established").count();
    let routes_before = routes();
    reload(&servers, 1, &on.replace("jetstream: on", "jetstream: off")).await;
    assert_eq!(servers.get(1, "/jsz").await.1["disabled"], true);
    servers.publish(1, sequences.next().unwrap()).await;
    reload(&servers, 1, &on).await;
    servers.formed(3).await;
    Raw::connect(&servers.address(1), "", "PUB a 0||PING|").await.line().await;
    assert_eq!((&*raw.line().await, routes()), ("MSG a 1 0", routes_before));
    servers.stop(0);
    servers.publish(1, sequences.next().unwrap()).await;
}

#[tokio::test]
async fn routes_admit_only_the_certificate_of_their_user_and_their_curves() {
    let mut servers = Servers::new();
    certify(&servers.path("certs"), "n0 n1").succeeds();
    let certs = servers.path("certs").display().to_string();
    let tls = |index, keys: &str| {
        let files = format!("cert_file: '{certs}/n{index}.pem', key_file: '{certs}/n{index}.key'");
        format!("tls {{ ca_file: '{certs}/ca.pem', {files}, {keys} }}")
    };
    let mapped = |user| {
        format!(
            "{}\nauthorization {{ user: 'CN={user}' }}",
            tls(0, "verify_and_map: true, curve_preferences: [CurveP384]")
        )
    };
    servers.join(0, &[0, 1], &mapped("n0")).await;
    for (curve, why) in [("X25519", "andshake"), ("CurveP384", "does not name the user")] {
        servers.join(1, &[0, 1], &tls(1, &format!("curve_preferences: [{curve}]"))).await;
        servers.waits_for(1, why).await;
        servers.stop(1);
    }
    servers.stop(0);
    // Its own certificate does not name the user, so it has no route to itself.
    servers.join(0, &[1], &mapped("n1")).await;
    servers.join(1, &[0, 1], &tls(1, "")).await;
    servers.formed(2).await;
    assert_eq!(servers.get(0, "/varz").await.1["cluster"]["tls_required"], true);
}

#[tokio::test]
async fn servers_share_a_certificate_that_names_the_host_of_their_routes() {
    let (mut servers, key) = (Servers::new(), rcgen::KeyPair::generate().unwrap());
    let write = |name: &str, pem: String| std::fs::write(servers.path(name), pem).unwrap();
    let [ca, stranger] = ["ca", "stranger"].map(|name| {
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        rcgen::CertifiedIssuer::self_signed(params, rcgen::KeyPair::generate().unwrap()).unwrap()
    });
    for (name, host, issuer) in [
        ("right", "127.0.0.1", &ca),
        ("elsewhere", "other.test", &ca),
        ("untrusted", "127.0.0.1", &stranger),
    ] {
        let params = rcgen::CertificateParams::new([host.to_owned()]).unwrap();
        write(name, params.signed_by(&key, issuer).unwrap().pem());
    }
    write("ca", ca.pem());
    write("ca.key", ca.key().serialize_pem());
    write("key", key.serialize_pem());
    let dir = servers.path("").display().to_string();
    let tls = |name| {
        format!("tls {{ ca_file: '{dir}ca', cert_file: '{dir}{name}', key_file: '{dir}key' }}")
    };
    servers.join(1, &[0], &tls("right")).await;
    for (name, why) in
        [("elsewhere", "not valid for the route's host"), ("untrusted", "certificate authority")]
    {
        servers.join(0, &[0], &tls(name)).await;
        servers.waits_for(1, why).await;
        servers.stop(0);
    }
    // The CA's own certificate is also a server's, as after `openssl req -x509`.
    for keys in [
        tls("right"),
        tls("elsewhere").replace(" }", ", insecure: true }"),
        tls("ca").replace("key' ", "ca.key' "),
    ] {
        servers.stop(1);
        for index in 0..2 {
            servers.join(index, &[0], &keys).await;
        }
        servers.formed(2).await;
        if keys == tls("right") {
            let mut info = jetwake(&["info", "--cluster", "shop", "--node"]);
            info.arg(format!("n0={}", servers.address(6))).current_dir(&dir);
            info.args(["--ca", "ca", "--certificate", "right", "--key", "key"]);
            info.run().fails(1, "not valid for name");
            info.env("JETWAKE_NATS_DEFAULTS", "true").run().succeeds();
        }
        servers.stop(0);
    }
}

#[tokio::test]
async fn forked_copies_form_their_own_cluster_although_a_route_leads_to_the_original() {
    let mut live = Servers::new();
    let mut drill = Servers::new();
    let fork = |dir: &std::path::Path| jetwake(&["fork", "--label", "drill", utf8(dir)]).run();
    for index in 0..3 {
        live.join(index, &[0, 1, 2], "").await;
    }
    live.formed(3).await;
    create_orders(&live.client(0).await, 3).await;
    live.publish(0, 1).await;
    fork(&live.dir(0)).fails(1, "in use");
    fork(&drill.dir(0)).fails(1, "format: No such file: expected the data directory");
    (0..3).for_each(|index| live.stop(index));
    for index in 0..2 {
        let mut copy = std::process::Command::new("cp");
        assert!(
            copy.arg("-a").args([live.dir(index), drill.dir(index)]).status().unwrap().success()
        );
        fork(&drill.dir(index)).succeeds();
    }
    fork(&drill.dir(0)).succeeds();
    live.join(2, &[0, 1, 2], "").await;
    for index in 0..2 {
        let block = drill.block(index, &[0, 1, 2], "").replace(&drill.address(8), &live.address(8));
        drill.swap(index, &block, &["-js"]).await;
    }
    live.logs(2, "the data of different clusters").await;
    drill.publish(0, 2).await;
    drill.publish(1, 3).await;
    for index in 0..2 {
        live.join(index, &[0, 1, 2], "").await;
    }
    live.formed(3).await;
    let context = jetstream::new(live.client(2).await);
    let orders = eventually("the stream", async || context.get_stream("ORDERS").await).await;
    assert_eq!(orders.cached_info().state.last_sequence, 1);
}
