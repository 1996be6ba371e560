//! Each setting of a listener, against each kind of connection. A nats-server confirms what the table expects.

mod peer;

use std::path::PathBuf;

use rcgen::{KeyPair, PublicKeyData};
use sha2::{Digest, Sha256};

use self::peer::Kind::{self, Client, Leaf, WebClient, WebLeaf};
use self::peer::{Offer, Peer};
use super::{Port, Sites};
use crate::listener::System;
use crate::support::{certify, hex, utf8};

const ALL: &[Kind] = &[Client, WebClient, Leaf, WebLeaf];

const NOTHING: Offer =
    Offer { certificate: "", fields: "", origin: "", cookie: "", has_only_tls_1_2: false };
const APP: Offer = Offer { fields: r#""user":"app","pass":"p","#, ..NOTHING };
const SITE: Offer = Offer { fields: r#""user":"site","pass":"p","#, ..NOTHING };
const TOKEN: Offer = Offer { fields: r#""auth_token":"t","#, ..NOTHING };
/// The certificate of the user `edge`, whose key is pinned, and that user's name alone.
const EDGE: Offer = Offer { certificate: "edge", ..NOTHING };
const EDGE_NAME: Offer = Offer { fields: r#""user":"edge","#, ..NOTHING };
/// Another certificate of the same authority, and one of another authority.
const OTHER: Offer = Offer { certificate: "other", ..NOTHING };
const FOREIGN: Offer = Offer { certificate: "foreign/other", ..NOTHING };

const USERS: &str = "authorization { users: [{ user: app, password: p }, { user: edge }] }";
const GUEST: &str =
    "authorization { users: [{ user: app, password: p }, { user: edge }] }, no_auth_user: app";
const OWN_LOGIN: &str = "authorization { user: site, password: p }";
const TLS: &str = "tls { <files> }";
const OPTIONAL: &str = "tls { <files>, verify: optional }";
const VERIFY: &str = "tls { <files>, verify: true }";
const MAP: &str = "tls { <files>, verify_and_map: true }";
const PIN: &str = "tls { <files>, verify: true, pinned_certs: [<pin>] }";
const TLS_1_3: &str = "tls { <files>, min_version: '1.3' }";
const ORIGINS: &str = "allowed_origins: ['https://shop.test']";

/// The keys at the top, in `websocket` and in `leafnodes`. `<…>` stands for a value of the run.
#[derive(Clone, Copy, Debug)]
struct Keys(&'static [&'static str], &'static str, &'static str);

/// An offer, and the kinds of connections that are admitted with it.
#[derive(Clone, Copy, Debug)]
struct Row {
    offer: Offer,
    admitted: &'static [Kind],
    /// Those that only nats-server admits, although a setting should exclude them.
    leaked: &'static [Kind],
}

const fn admits(offer: Offer, admitted: &'static [Kind]) -> Row {
    Row { offer, admitted, leaked: &[] }
}

const fn leaks(offer: Offer, admitted: &'static [Kind], leaked: &'static [Kind]) -> Row {
    Row { offer, admitted, leaked }
}

const LOGINS: &[(Keys, &[Row])] = &[
    (Keys(&[], "", ""), &[admits(NOTHING, ALL)]),
    (Keys(&[USERS], "", ""), &[admits(APP, ALL), admits(SITE, &[]), admits(NOTHING, &[])]),
    (Keys(&[GUEST], "", ""), &[admits(NOTHING, ALL), admits(SITE, &[])]),
    (Keys(&[USERS], "no_auth_user: app", ""), &[admits(NOTHING, &[WebClient, WebLeaf])]),
    (
        Keys(&[GUEST], "no_auth_user: app", OWN_LOGIN),
        &[
            admits(NOTHING, &[Client, WebClient]),
            admits(APP, &[Client, WebClient]),
            admits(SITE, &[Leaf, WebLeaf]),
        ],
    ),
    (
        Keys(&["authorization { user: app, password: p }"], "authorization { token: t }", ""),
        &[admits(APP, &[Client, Leaf, WebLeaf]), admits(TOKEN, &[WebClient])],
    ),
    (
        Keys(&[], "authorization { token: t }", ""),
        &[leaks(NOTHING, &[Client, Leaf], &[WebLeaf]), admits(TOKEN, ALL)],
    ),
    (
        Keys(&[], "authorization { token: t }", OWN_LOGIN),
        &[admits(TOKEN, &[Client, WebClient]), admits(SITE, &[Client, Leaf, WebLeaf])],
    ),
    (
        Keys(&[USERS], "user_cookie: u, pass_cookie: w", ""),
        &[admits(Offer { cookie: "u=app; w=p", ..NOTHING }, &[WebClient])],
    ),
    (
        Keys(
            &["authorization { users: [
                { user: app, password: p, allowed_connection_types: [STANDARD, LEAFNODE_WS] }
                { user: site, password: p, allowed_connection_types: [WEBSOCKET, LEAFNODE] }
            ] }, no_auth_user: app"],
            "",
            "",
        ),
        &[
            admits(APP, &[Client, WebLeaf]),
            admits(NOTHING, &[Client, WebLeaf]),
            admits(SITE, &[WebClient, Leaf]),
        ],
    ),
    (
        Keys(&[], ORIGINS, ""),
        &[
            admits(Offer { origin: "https://shop.test", ..NOTHING }, ALL),
            admits(Offer { origin: "https://other.test", ..NOTHING }, &[Client, Leaf]),
        ],
    ),
    (
        Keys(&[], "same_origin: true", ""),
        &[admits(Offer { origin: "http://other.test", ..NOTHING }, &[Client, Leaf])],
    ),
    (Keys(&[], "", "min_version: '9.0.0'"), &[admits(NOTHING, &[Client, WebClient])]),
    (
        Keys(
            &["accounts {
                A { users: [{ user: app, password: p }], limits { max_connections: 0 } }
                B { users: [{ user: site, password: p }], limits { max_leafnodes: 0 } }
            }"],
            "",
            "",
        ),
        &[admits(APP, &[Leaf, WebLeaf]), admits(SITE, &[Client, WebClient])],
    ),
];

const CERTIFICATES: &[(Keys, &[Row])] = &[
    (Keys(&[VERIFY], TLS, TLS), &[admits(NOTHING, &[WebClient, Leaf, WebLeaf]), admits(EDGE, ALL)]),
    (
        Keys(&[], VERIFY, ""),
        &[admits(NOTHING, &[Client, Leaf]), admits(FOREIGN, &[Client, Leaf]), admits(EDGE, ALL)],
    ),
    (Keys(&[], "", VERIFY), &[leaks(NOTHING, &[Client, WebClient], &[WebLeaf])]),
    (
        Keys(&[], OPTIONAL, VERIFY),
        &[leaks(NOTHING, &[Client, WebClient], &[WebLeaf]), admits(EDGE, ALL)],
    ),
    (
        Keys(&[], "tls { <files_with_foreign_issuer>, verify: true }", VERIFY),
        &[leaks(FOREIGN, &[Client, WebClient], &[WebLeaf])],
    ),
    (
        Keys(&[GUEST], OPTIONAL, VERIFY),
        &[
            leaks(NOTHING, &[Client, WebClient], &[WebLeaf]),
            admits(APP, &[Client, WebClient, WebLeaf]),
            admits(EDGE, ALL),
        ],
    ),
    (Keys(&[USERS], "no_auth_user: app", VERIFY), &[leaks(NOTHING, &[WebClient], &[WebLeaf])]),
    // A proxy in front of the port for WebSocket cannot pass a certificate on.
    (Keys(&[USERS], "", VERIFY), &[admits(APP, &[Client, WebClient, WebLeaf])]),
    (
        Keys(&[PIN], VERIFY, VERIFY),
        &[admits(OTHER, &[WebClient, Leaf, WebLeaf]), admits(EDGE, ALL)],
    ),
    (
        Keys(&[], PIN, ""),
        &[leaks(OTHER, &[Client, Leaf], &[WebClient, WebLeaf]), admits(EDGE, ALL)],
    ),
    (Keys(&[], VERIFY, PIN), &[leaks(OTHER, &[Client, WebClient], &[WebLeaf]), admits(EDGE, ALL)]),
    (Keys(&[USERS], "", PIN), &[leaks(APP, &[Client, WebClient], &[WebLeaf])]),
    (
        Keys(&[USERS, MAP], "", ""),
        &[
            admits(EDGE, &[Client]),
            admits(EDGE_NAME, &[]),
            admits(APP, &[WebClient, Leaf, WebLeaf]),
        ],
    ),
    (
        Keys(&[USERS], MAP, ""),
        &[
            admits(EDGE, &[WebClient]),
            admits(EDGE_NAME, &[]),
            admits(Offer { certificate: "other", ..APP }, &[Client, Leaf, WebLeaf]),
        ],
    ),
    (
        Keys(&[GUEST], "", MAP),
        &[
            admits(NOTHING, &[Client, WebClient]),
            admits(APP, &[Client, WebClient]),
            admits(EDGE_NAME, &[]),
        ],
    ),
    (
        Keys(&[GUEST], TLS, MAP),
        &[admits(EDGE, &[Client, WebClient, Leaf]), admits(APP, &[Client, WebClient])],
    ),
    (
        Keys(&[USERS], OPTIONAL, MAP),
        &[admits(EDGE, &[Leaf, WebLeaf]), admits(OTHER, &[]), admits(APP, &[Client, WebClient])],
    ),
    (
        Keys(
            &[
                "authorization { users: [{ user: edge, allowed_connection_types: [STANDARD, LEAFNODE_WS] }] }",
            ],
            VERIFY,
            MAP,
        ),
        &[admits(EDGE, &[WebLeaf]), admits(EDGE_NAME, &[])],
    ),
    (
        Keys(
            &[],
            OPTIONAL,
            "tls { <files>, verify_and_map: true }
            authorization { users: [{ user: edge }, { user: site, password: p }] }",
        ),
        &[
            admits(EDGE, ALL),
            admits(SITE, &[Client, WebClient]),
            admits(EDGE_NAME, &[Client, WebClient]),
        ],
    ),
    (
        Keys(&[TLS_1_3], TLS, TLS_1_3),
        &[admits(Offer { has_only_tls_1_2: true, ..NOTHING }, &[WebClient, WebLeaf])],
    ),
    (
        Keys(&[TLS], TLS_1_3, TLS),
        &[admits(Offer { has_only_tls_1_2: true, ..NOTHING }, &[Client, Leaf])],
    ),
];

/// The keys before a reload, which admit all kinds, the keys after it, and the row that holds then.
const RELOADS: &[(Keys, Keys, Row)] = &[
    (Keys(&[], "", ""), Keys(&[USERS], "", ""), admits(NOTHING, &[])),
    (
        Keys(&[], "", ""),
        Keys(&[], "authorization { token: t }", ""),
        admits(NOTHING, &[Client, Leaf]),
    ),
    (Keys(&[USERS], "", ""), Keys(&[USERS], "", OWN_LOGIN), admits(APP, &[Client, WebClient])),
    (
        Keys(&[USERS], "", ""),
        Keys(
            &[
                "authorization { users: [{ user: app, password: p, allowed_connection_types: [WEBSOCKET, LEAFNODE] }] }",
            ],
            "",
            "",
        ),
        admits(APP, &[WebClient, Leaf]),
    ),
    (
        Keys(&[], "", ""),
        Keys(&[], ORIGINS, ""),
        admits(Offer { origin: "https://other.test", ..NOTHING }, &[Client, Leaf]),
    ),
    (Keys(&[], "", ""), Keys(&[TLS], TLS, TLS), admits(NOTHING, ALL)),
    (Keys(&[], "", ""), Keys(&[VERIFY], VERIFY, VERIFY), admits(NOTHING, &[])),
    (
        Keys(&[TLS], TLS, TLS),
        Keys(&[VERIFY], TLS, TLS),
        admits(NOTHING, &[WebClient, Leaf, WebLeaf]),
    ),
    (Keys(&[TLS], TLS, TLS), Keys(&[TLS], VERIFY, TLS), admits(NOTHING, &[Client, Leaf])),
    (Keys(&[TLS], TLS, TLS), Keys(&[TLS], TLS, VERIFY), admits(NOTHING, &[Client, WebClient])),
    (Keys(&[VERIFY], VERIFY, VERIFY), Keys(&[PIN], PIN, PIN), admits(EDGE, ALL)),
    (
        Keys(&[VERIFY], VERIFY, VERIFY),
        Keys(&[PIN], VERIFY, VERIFY),
        admits(OTHER, &[WebClient, Leaf, WebLeaf]),
    ),
    (Keys(&[VERIFY], VERIFY, VERIFY), Keys(&[VERIFY], PIN, VERIFY), admits(OTHER, &[Client, Leaf])),
    (
        Keys(&[VERIFY], VERIFY, VERIFY),
        Keys(&[VERIFY], VERIFY, PIN),
        admits(OTHER, &[Client, WebClient]),
    ),
    (Keys(&[GUEST], "", ""), Keys(&[GUEST], "", MAP), admits(NOTHING, &[Client, WebClient])),
];

/// One server with all three listeners.
struct Hub {
    sites: Sites,
    keys: PathBuf,
    is_wss: bool,
}

impl Hub {
    fn new(system: System) -> Option<Self> {
        let sites = Sites::new(&[system])?;
        let keys = sites.path("keys");
        certify(&keys, "localhost edge other").succeeds();
        certify(&keys.join("foreign"), "other").succeeds();
        Some(Self { sites, keys, is_wss: false })
    }

    fn text_of(&mut self, Keys(top, websocket, leaves): Keys) -> String {
        self.is_wss = websocket.contains("tls {");
        let (address, plain) = (self.sites.address(0, Port::Other), !self.is_wss);
        let websocket = format!("websocket {{ listen: {address}, no_tls: {plain}\n{websocket}\n}}");
        let text = format!("{}\n{websocket}\n{}", top.join("\n"), self.sites.accepting(0, leaves));
        let dir = utf8(&self.keys);
        let files = |issuer| {
            format!(
                "cert_file: '{dir}/localhost.pem', key_file: '{dir}/localhost.key', ca_file: '{dir}/{issuer}.pem', timeout: 60"
            )
        };
        let key = KeyPair::from_pem(&std::fs::read_to_string(self.keys.join("edge.key")).unwrap());
        let pin = hex(&Sha256::digest(key.unwrap().subject_public_key_info()));
        text.replace("<files>", &files("ca"))
            .replace("<files_with_foreign_issuer>", &files("foreign/ca"))
            .replace("<pin>", &format!("'{pin}'"))
    }

    async fn start(&mut self, keys: Keys) {
        let text = self.text_of(keys);
        self.sites.start(0, &text).await;
        // nats-server opens this port in the background.
        self.sites.logs(0, "Listening for leafnode connections").await;
    }

    fn open(&self, kind: Kind, offer: Offer) -> Option<Peer> {
        let port = match kind {
            Client => Port::Clients,
            Leaf => Port::Leaves,
            WebClient | WebLeaf => Port::Other,
        };
        Peer::open(kind, &self.sites.address(0, port), self.is_wss, &self.keys, offer)
    }

    fn log_in(&self, kind: Kind, offer: Offer) -> Option<Peer> {
        self.open(kind, offer)?.log_in(offer)
    }

    fn admitted(&self, offer: Offer) -> Vec<Kind> {
        kinds(|kind| self.log_in(kind, offer).is_some())
    }
}

fn kinds(mut holds: impl FnMut(Kind) -> bool) -> Vec<Kind> {
    ALL.iter().copied().filter(|kind| holds(*kind)).collect()
}

async fn each_listener_applies_its_settings_to_each_kind_of_connection(system: System) {
    let Some(mut hub) = Hub::new(system) else { return };
    let mut faults = Vec::new();
    for (keys, rows) in LOGINS.iter().chain(CERTIFICATES) {
        hub.start(*keys).await;
        for row in *rows {
            let leaked = if system == System::Nats { row.leaked } else { &[] };
            let expected = kinds(|kind| row.admitted.contains(&kind) || leaked.contains(&kind));
            let found = hub.admitted(row.offer);
            if found != expected {
                faults.push(format!("{keys:?}, {row:?}: found {found:?}"));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

test_cases!(each_listener_applies_its_settings_to_each_kind_of_connection:
    jetwake = super::System::Jetwake, nats_server = super::System::Nats);

async fn each_listener_has_its_own_time_for_a_login(system: System) {
    const LONG: &str = "authorization { token: t, timeout: 600 }";
    const SHORT: &str = "authorization { timeout: 0.1 }";
    let Some(mut hub) = Hub::new(system) else { return };
    for (keys, expiring) in [
        (
            Keys(&["authorization { token: t, timeout: 0.1 }"], "", ""),
            [Client, WebClient].as_slice(),
        ),
        (Keys(&[LONG], SHORT, ""), &[WebClient]),
        (Keys(&[LONG], "", SHORT), &[Leaf, WebLeaf]),
    ] {
        hub.start(keys).await;
        for kind in expiring {
            let verdict = hub.open(*kind, NOTHING).unwrap().verdict();
            assert_eq!(verdict.as_deref(), Some("-ERR 'Authentication Timeout'"), "{kind:?}");
        }
    }
}

test_cases!(each_listener_has_its_own_time_for_a_login:
    jetwake = super::System::Jetwake, nats_server = super::System::Nats);

/// nats-server refuses most of these reloads.
#[tokio::test]
async fn a_reload_keeps_exactly_the_connections_that_could_log_in_again() {
    let Some(mut hub) = Hub::new(System::Jetwake) else { return };
    let mut faults = Vec::new();
    for (before, after, row) in RELOADS {
        hub.start(*before).await;
        let mut peers =
            Vec::from_iter(ALL.iter().map(|kind| hub.log_in(*kind, row.offer).unwrap()));
        let text = hub.text_of(*after);
        hub.sites.reload(0, &text).await;
        let mut peers = peers.iter_mut();
        let kept = kinds(|_| peers.next().unwrap().is_served());
        let admitted = hub.admitted(row.offer);
        if kept != row.admitted || admitted != row.admitted {
            faults.push(format!("{after:?}, {row:?}: kept {kept:?}, admitted {admitted:?}"));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
