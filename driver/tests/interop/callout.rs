//! Differential tests of auth callout. The service in `tests/interop/callout` is built on nats.go, and
//! changes its response as the name of the client's connection says.

mod changes;
mod manual;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use serde_json::{Value, json};

use self::changes::Change;
use crate::bed::{self, server_program};
use crate::listener::{Client, Servers, System, pick, run};
use crate::support::{Process, Run};

const ACCOUNTS: [&str; 4] = ["APP", "LAB", "AUTH", "SYS"];
/// The operations that show an admitted client's rights, in an order in which only the last one can
/// close the connection of a user with a `payload` of 5.
const PROBES: [&str; 10] = [
    "SUB a.x 1|",
    "SUB a.y q 2|",
    "SUB b 3|",
    "SUB $SYS.REQ.USER.AUTH 4|",
    "PUB a.x 1|x|",
    "PUB a.y 1|y|",
    "PUB b 1|b|",
    "PUB $SYS._INBOX.a 0||",
    "PUB a.x 5|12345|",
    "PUB a.x 6|123456|",
];

fn service_program() -> &'static Path {
    static BUILT: OnceLock<PathBuf> = OnceLock::new();
    BUILT.get_or_init(|| bed::build("callout", "go.mod", ".", "callout"))
}

/// A server, its callout service, and a subscriber in each account.
struct Rig {
    service: Process,
    observers: Vec<Client>,
    servers: Servers,
}

impl Rig {
    /// `settings` are further ones of the server, and `keys` of its callout.
    fn start(system: System, is_encrypted: bool, settings: &str, keys: &str) -> Self {
        let generated = Command::new(service_program()).arg("keys").run().succeeds();
        let generated: Value = serde_json::from_str(&generated).unwrap();
        let key = |name: &str| generated[name].as_str().unwrap();
        let xkey = if is_encrypted { format!("xkey: {}", key("xkey")) } else { String::new() };
        let accounts = ACCOUNTS.map(|name| {
            let users =
                format!("{{ user: {name}, password: p, permissions: {{ publish: \">\" }} }}");
            let member = format!("{{ user: in-{name}, password: p }}");
            format!("{name} {{ users: [{users}, {member}], default_permissions {{ publish: b }} }}")
        });
        let mut servers = Servers::new(system);
        let conf = format!(
            "system_account: SYS\naccounts {{\n{}\nEMPTY {{}}\n}}\n{settings}
            authorization {{
              timeout: 60, users: [{{ user: global, password: p }}]
              auth_callout {{ issuer: {}, account: AUTH, auth_users: {ACCOUNTS:?}\n{xkey}\n{keys} }}
            }}\n",
            accounts.join("\n"),
            key("issuer"),
        );
        servers.configure(0, &conf);
        assert!(servers.start(0, &[], &[("TZ", "Asia/Tokyo")]));
        let mut command = Command::new(service_program());
        command.arg(format!("nats://AUTH:p@{}", servers.ports.address(0))).arg(key("issuer_seed"));
        let service = Process::spawn(command.args(is_encrypted.then(|| key("xkey_seed"))));
        assert_eq!(service.line().unwrap(), "ready");
        let observe = |account| {
            let fields = format!(r#""user":"{account}","pass":"p","#);
            let mut observer = servers.connect(0, &fields).unwrap();
            assert!(observer.may("SUB a.* 1|SUB b 2|"));
            observer
        };
        Self { service, observers: ACCOUNTS.map(observe).into(), servers }
    }

    fn pair(is_encrypted: bool, settings: &str, keys: &str) -> [Self; 2] {
        [System::Nats, System::Jetwake]
            .map(|system| Self::start(system, is_encrypted, settings, keys))
    }

    /// Sends a `CONNECT` with these fields, whose name dictates the response.
    fn dial(&self, mut fields: Value, changes: &[Change]) -> Client {
        fields["name"] = Value::from_iter(changes.iter().map(Change::to_json)).to_string().into();
        fields["verbose"] = false.into();
        let mut client = self.servers.dial(0);
        client.send(&format!("CONNECT {fields}|"));
        client
    }

    /// What a client and the observers see of a login and of the probes after it.
    fn outcome(&mut self, fields: Value, changes: &[Change]) -> Vec<String> {
        let (mut client, mut seen) = (self.dial(fields, changes), Vec::new());
        for probe in [""].into_iter().chain(PROBES) {
            client.send(&format!("{probe}PING|"));
            let (errors, is_open) = errors_until(&mut client, "PONG");
            seen.push(format!("{probe} {errors:?} {:?}", std::mem::take(&mut client.received)));
            if !is_open {
                break;
            }
        }
        // While the server has it in a queue group, it could take a message of the next login.
        client.close();
        for (account, observer) in ACCOUNTS.iter().zip(&mut self.observers) {
            assert!(observer.may(""));
            seen.push(format!("{account} got {:?}", std::mem::take(&mut observer.received)));
        }
        seen
    }

    /// The requests since the last call, without the fields that differ by chance.
    fn requests(&mut self) -> Vec<Value> {
        assert!(self.dial(json!({ "user": "last" }), &[]).may(""));
        let next = || {
            let mut claims: Value = serde_json::from_str(&self.service.line().unwrap()).unwrap();
            let validity = claims["exp"].as_i64().unwrap() - claims["iat"].as_i64().unwrap();
            assert!((59..=60).contains(&validity), "{claims}");
            let random = "/exp /iat /jti /iss /sub /nats/user_nkey /nats/client_info/id \
                /nats/server_id/id /nats/server_id/xkey /nats/server_id/version";
            for pointer in random.split_whitespace() {
                if let Some(field) = claims.pointer_mut(pointer) {
                    *field = "present".into();
                }
            }
            (claims["nats"]["connect_opts"]["user"] != "last").then_some(claims)
        };
        std::iter::from_fn(next).collect()
    }
}

/// Reads up to a line. Returns the errors before it, and whether it came before the connection's end.
fn errors_until(client: &mut Client, last: &str) -> (Vec<String>, bool) {
    let mut errors = Vec::new();
    while let Some(line) = client.read() {
        if line == last {
            return (errors, true);
        } else if line.starts_with("-ERR") {
            errors.push(line);
        }
    }
    (errors, false)
}

/// Returns the outcome on which both servers agree.
fn compare(rigs: &mut [Rig; 2], fields: &Value, changes: &[Change]) -> Result<String, String> {
    let [theirs, ours] = rigs.each_mut().map(|rig| rig.outcome(fields.clone(), changes).join("\n"));
    match theirs == ours {
        true => Ok(ours),
        false => Err(format!("{fields} {changes:?}\nnats-server:\n{theirs}\njetwake:\n{ours}")),
    }
}

fn compare_logins(is_encrypted: bool) {
    if server_program().is_none() {
        return;
    }
    let (mut rigs, all) = (Rig::pair(is_encrypted, "", ""), changes::all());
    let token = json!({ "auth_token": "t" });
    let alone = all.iter().map(|change| compare(&mut rigs, &token, std::slice::from_ref(change)));
    let outcomes: Vec<_> =
        alone.map(|result| result.unwrap_or_else(|found| panic!("{found}"))).collect();
    let is_refusal = |outcome: &String| outcome.contains("Authorization Violation");
    // Most logins should be admitted, so that the changes meet in their effects.
    let harmless: Vec<_> = (0..all.len()).filter(|at| !is_refusal(&outcomes[*at])).collect();
    assert!(harmless.len() > 40 && all.len() - harmless.len() > 40, "{outcomes:#?}");
    run(
        |random| {
            let mut change = || match random.below(8) {
                0 => all[random.below(all.len())].clone(),
                _ => all[pick(random, &harmless)].clone(),
            };
            (0..12).map(|login| (0..2 + login % 4).map(|_| change()).collect()).collect()
        },
        |logins: &[Vec<Change>]| {
            logins.iter().try_for_each(|changes| compare(&mut rigs, &token, changes).map(drop))
        },
    );
}

#[test]
fn each_claim_of_a_response_has_the_same_effect_as_on_nats_server() {
    compare_logins(false);
}

#[test]
fn each_claim_of_an_encrypted_response_has_the_same_effect_as_on_nats_server() {
    compare_logins(true);
}

#[test]
fn the_same_algorithms_and_lengths_of_logins_are_admitted_as_by_nats_server() {
    if server_program().is_none() {
        return;
    }
    let mut rigs = Rig::pair(false, "allowed_algorithms: [\"ed25519-nkey\"]", "");
    let mut is_admitted = |fields: Value, changes: &[Change]| {
        let outcome =
            compare(&mut rigs, &fields, changes).unwrap_or_else(|found| panic!("{found}"));
        outcome.contains(PROBES[0])
    };
    for header in ["user_header.alg", "response_header.alg"] {
        assert!(!is_admitted(json!({}), &[Change::new(header, "ed25519")]));
    }
    // The other fields of `CONNECT` have less than 100 bytes.
    assert!(is_admitted(json!({ "auth_token": "t".repeat(64 * 1024 - 100) }), &[]));
}

#[test]
fn connections_end_with_the_same_errors_as_on_nats_server() {
    if server_program().is_none() {
        return;
    }
    let rigs = Rig::pair(false, "", "");
    let cases = changes::ending_a_connection();
    let dial = |(change, _): &(Change, _)| {
        rigs.each_ref().map(|rig| rig.dial(json!({}), std::slice::from_ref(change)))
    };
    let clients: Vec<_> = cases.iter().map(dial).collect();
    for ((change, error), pair) in cases.iter().zip(clients) {
        let errors = pair.map(|mut client| errors_until(&mut client, "no such line").0.join(" "));
        assert_eq!(errors, [(); 2].map(|()| format!("-ERR '{error}'")), "{change:?}");
    }
}

#[test]
fn the_service_gets_the_same_requests_as_from_nats_server() {
    if server_program().is_none() {
        return;
    }
    let mut logins = vec![
        json!({}),
        json!({ "jwt": "discarded" }),
        json!({ "auth_token": "t", "lang": "go", "version": "1", "protocol": 1 }),
        json!({ "nkey": "UNKNOWN", "sig": "unchecked", "user": "stranger" }),
    ];
    for user in ["stranger", "global", "LAB", "in-APP", "in-LAB", "in-SYS"] {
        logins.extend(["p", "wrong"].map(|pass| json!({ "user": user, "pass": pass })));
    }
    for (settings, keys) in [
        ("server_tags: [east]", ""),
        ("no_auth_user: in-APP", "allowed_accounts: [APP, AUTH]"),
        ("no_auth_user: in-LAB", "allowed_accounts: [APP, AUTH]"),
        ("no_auth_user: LAB", ""),
    ] {
        let mut rigs = Rig::pair(keys.is_empty(), settings, keys);
        for fields in &logins {
            compare(&mut rigs, fields, &[]).unwrap_or_else(|found| panic!("{settings}: {found}"));
        }
        let [theirs, ours] = rigs.each_mut().map(Rig::requests);
        assert!(theirs.len() >= 8, "{theirs:?}");
        assert_eq!(theirs, ours, "{settings}");
    }
}
