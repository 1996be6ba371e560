//! Each way to log in at a hub, and to be refused. Two nats-servers confirm what the table expects.

use async_nats::ConnectOptions;

use super::{JETWAKE_HUB, JETWAKE_LEAF, JETWAKE_ONLY, Pair, Port, Sites, remote};
use crate::bed;
use crate::listener::System;
use crate::support::{certify, eventually, utf8};

/// The hash of `U*U`.
const BCRYPT: &str = "$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";
const ACCOUNTS: &str = "accounts { A { users: [{ user: a, password: a }] }, B {} }";

/// `<…>` in a text stands for a value of the run.
#[derive(Clone, Copy, Debug, Default)]
struct Case {
    /// The hub's keys at the top, and in `leafnodes`.
    top: &'static str,
    hub: &'static str,
    /// The start of the remote's URL, and its further keys.
    url: &'static str,
    remote: &'static str,
    /// The hub's account for the leaf, or `None` for a refusal.
    account: Option<&'static str>,
}

fn cases() -> Vec<Case> {
    let open = Case { url: "nats://", account: Some("$G"), ..Case::default() };
    let user = Case {
        hub: "authorization { user: u, password: 'p@ss' }",
        url: "nats://u:p%40ss@",
        ..open
    };
    let list = Case {
        top: ACCOUNTS,
        hub: "authorization { users: [{ user: u, password: '<bcrypt>', account: B }] }",
        url: "nats://u:U*U@",
        account: Some("B"),
        ..open
    };
    let of_clients = Case { top: ACCOUNTS, url: "nats-leaf://a:a@", account: Some("A"), ..open };
    let token = Case { top: "authorization { token: t }", url: "nats://t@", ..open };
    let nkey =
        Case { hub: "authorization { nkey: <user_nkey> }", remote: "nkey: <user.nk>", ..open };
    let jwt = Case {
        top: "<operator>",
        remote: "credentials: '<dir>/user.creds'",
        account: Some("<user_account>"),
        ..open
    };
    let tls =
        Case { hub: "tls { <hub_files> }", remote: "tls { ca_file: '<dir>/ca.pem' }", ..open };
    let mapped = Case {
        top: ACCOUNTS,
        hub: "tls { <hub_files>, verify_and_map: true }, authorization { users: [{ user: edge, account: B }] }",
        remote: "tls { <edge_files> }",
        account: Some("B"),
        ..open
    };
    let first = Case {
        hub: "tls { <hub_files>, handshake_first: true }",
        remote: "tls { ca_file: '<dir>/ca.pem', handshake_first: true }",
        ..open
    };
    let websocket =
        Case { top: "websocket { listen: <other>, no_tls: true }", url: "ws://u:p%40ss@", ..user };
    let typed = Case {
        top: "websocket { listen: <other>, no_tls: true }
              authorization { users: [{ user: a, password: a, allowed_connection_types: [LEAFNODE_WS] }] }",
        url: "ws://a:a@",
        ..open
    };
    let refused = |case| Case { account: None, ..case };
    vec![
        open,
        Case {
            top: "accounts { B {} }",
            hub: "authorization { account: B }",
            account: Some("B"),
            ..open
        },
        user,
        refused(Case { url: "nats://u:wrong@", ..user }),
        refused(Case { url: "nats://", ..user }),
        list,
        refused(Case { url: "nats://a:a@", ..list }),
        of_clients,
        refused(Case { url: "nats://", ..of_clients }),
        token,
        refused(Case { url: "nats://other@", ..token }),
        nkey,
        refused(Case { remote: "nkey: <stranger.nk>", ..nkey }),
        Case { top: "authorization { users: [{ nkey: <user_nkey> }] }", hub: "", ..nkey },
        jwt,
        refused(Case { remote: "credentials: '<dir>/stranger.creds'", ..jwt }),
        refused(Case {
            top: "accounts { A { users: [{ user: a, password: a }], limits { max_leafnodes: 0 } } }",
            ..of_clients
        }),
        tls,
        refused(Case { remote: "", ..tls }),
        Case { remote: "tls { insecure: true }", ..tls },
        refused(Case { hub: "tls { <hub_files>, verify: true }", ..tls }),
        mapped,
        refused(Case { remote: "tls { <hub_files> }", url: "nats://edge:@", ..mapped }),
        first,
        websocket,
        refused(Case { url: "ws://u:wrong@", ..websocket }),
        Case {
            top: "websocket { listen: <other>, tls { <hub_files> } }",
            url: "wss://u:p%40ss@",
            remote: tls.remote,
            ..user
        },
        typed,
        refused(Case { url: "nats://a:a@", ..typed }),
        refused(Case { hub: "min_version: '9.0.0'", ..open }),
    ]
}

async fn a_leaf_is_admitted_to_its_account_or_refused(pair: Pair) {
    let Some(mut sites) = Sites::new(&pair) else { return };
    let dir = sites.path("keys");
    certify(&dir, "localhost edge").succeeds();
    let keys = bed::keys(&dir).unwrap();
    let files = |name| {
        format!(
            "ca_file: '{0}/ca.pem', cert_file: '{0}/{name}.pem', key_file: '{0}/{name}.key'",
            utf8(&dir)
        )
    };
    let seed = |name| std::fs::read_to_string(dir.join(name)).unwrap();
    let values = [
        ("<dir>", utf8(&dir).to_owned()),
        ("<bcrypt>", BCRYPT.into()),
        ("<operator>", crate::access::credentials(&keys)),
        ("<user_nkey>", keys["user_nkey"].as_str().unwrap().into()),
        ("<user_account>", keys["user_account"].as_str().unwrap().into()),
        ("<user.nk>", seed("user.nk")),
        ("<stranger.nk>", seed("stranger.nk")),
        ("<hub_files>", files("localhost")),
        ("<edge_files>", files("edge")),
        ("<other>", sites.address(0, Port::Other)),
    ];
    let fill = |text: &str| {
        values.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value))
    };
    for case in cases() {
        sites.kill(1);
        sites.start(0, &fill(&format!("{}\n{}", case.top, sites.accepting(0, case.hub)))).await;
        let port = if case.url.starts_with("ws") { Port::Other } else { Port::Leaves };
        let address = sites.address(0, port).replace("127.0.0.1", "localhost");
        sites.start(1, &fill(&remote(&format!("{}{address}", case.url), case.remote))).await;
        let goal = format!("an outcome of {case:?}");
        let outcome = eventually(&goal, async || {
            let log = sites.log(1);
            let is_refused = [
                "cannot connect to the hub",
                "leaf connection closed",
                "Leafnode connection closed",
            ]
            .iter()
            .any(|text| log.contains(text));
            // The leaf's subscription for loops shows that both sides have completed the handshake.
            let joined = sites.leaves(0).await.into_iter().find(|leaf| leaf["subscriptions"] != 0);
            joined
                .map(|leaf| leaf["account"].as_str().map(String::from))
                .or(is_refused.then_some(None))
        });
        assert_eq!(outcome.await, case.account.map(fill), "{case:?}");
        assert!(!(sites.log(0) + &sites.log(1)).contains("p@ss"), "{case:?}");
    }
}

test_cases!(a_leaf_is_admitted_to_its_account_or_refused:
    jetwake_hub = super::JETWAKE_HUB,
    jetwake_leaf = super::JETWAKE_LEAF,
    nats_servers = [super::System::Nats; 2]);

async fn a_leaf_takes_an_operators_accounts_from_its_hub(pair: Pair) {
    let Some(mut sites) = Sites::new(&pair) else { return };
    let dir = sites.path("keys");
    std::fs::create_dir(&dir).unwrap();
    let keys = bed::keys(&dir).unwrap();
    let key = |name: &str| keys[name].as_str().unwrap();
    let resolver = |at: usize, accounts: &[&str]| {
        let preload = |name| {
            format!("{}: {}\n", key(&format!("{name}_account")), key(&format!("{name}_jwt")))
        };
        format!(
            "operator: {}\nsystem_account: {}\nresolver {{ type: full, dir: {:?} }}\nresolver_preload {{\n{}}}\n",
            key("operator"),
            key("system_account"),
            dir.join(format!("jwt{at}")),
            String::from_iter(accounts.iter().map(preload)),
        )
    };
    sites.start(0, &(resolver(0, &["system", "user"]) + &sites.accepting(0, ""))).await;
    let remote =
        format!("account: {}, credentials: {:?}", key("system_account"), dir.join("system.creds"));
    sites.start(1, &(resolver(1, &["system"]) + &sites.dialling(0, &remote))).await;
    // No login asks for it, and the resolver's interval is a minute.
    eventually("the account's file", async || {
        dir.join(format!("jwt1/{}.jwt", key("user_account"))).exists()
    })
    .await;
    let options = ConnectOptions::with_credentials_file(dir.join("user.creds")).await.unwrap();
    options.connect(sites.address(1, Port::Clients)).await.unwrap();
}

test_cases!(a_leaf_takes_an_operators_accounts_from_its_hub:
    jetwake_leaf = super::JETWAKE_LEAF, jetwake_only = super::JETWAKE_ONLY);
