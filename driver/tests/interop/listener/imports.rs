//! Draws exports, imports and mappings for three accounts on two servers, and then subscriptions,
//! publishes, requests and further reloads. Each service responds twice to each request.
//!
//! Both systems must accept the same configurations, and give each subscription the same messages.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, Read};

use jetwake::internals::Random;
use rustix::process::Signal;
use serde_json::Value;

use super::{Client, Servers, System, pick, run};
use crate::support::wait_for;

const ACCOUNTS: usize = 3;
/// Streams are below `s`, and services below `v`. In a cluster, nats-server also gives a request to the
/// importers of a stream with its subject, but only to those on other servers.
const EXPORTS: [&str; 8] = [
    "stream: 's.>'",
    "stream: 's.>'",
    "stream: 's.*.*', accounts: [A2]",
    "stream: 's.*.x', account_token_position: 2",
    "service: 'v.>'",
    "service: 'v.>', response_type: stream",
    "service: 'v.*.*', accounts: [A1], response_type: chunked",
    "service: 'v.a.x'",
];
/// The kind, the subject and the further keys of an import.
const IMPORTS: [(&str, &str, &str); 14] = [
    ("stream", "s.>", ""),
    ("stream", "s.*.*", "to: 's.$2.$1'"),
    ("stream", "s.a.*", "prefix: s"),
    ("stream", "s.a.x", "to: s.b"),
    ("stream", "s.A1.x", ""),
    ("stream", "s.b.>", "to: 's.a.>'"),
    ("stream", "s.a.*", "to: s.b"),
    ("service", "v.>", ""),
    ("service", "v.*.*", "to: 'v.$2.$1'"),
    ("service", "v.a.x", "to: v.b"),
    ("service", "v.a.x", "to: 'v.b.*', share: true"),
    ("service", "v.a.*", "to: 'v.x.{{wildcard(1)}}'"),
    ("service", "v.b.>", "to: 'v.a.>'"),
    ("service", "v.a.*", "to: v.b"),
];
/// No two sources overlap, because nats-server would choose among them at random.
const MAPPINGS: [&str; 6] = [
    "'s.b': s.a.x",
    "'s.x.*': 's.{{wildcard(1)}}.x'",
    "'s.A1.*': 's.a.{{partition(3,1)}}'",
    "'v.b': [{ dest: v.a.x, weight: 100%, cluster: c }, { dest: v.a.y, weight: 100% }]",
    "'v.a.*': 'v.b.$1'",
    "'v.x.a': [{ dest: v.a.x, weight: 0 }]",
];
const SUBJECTS: [&str; 7] = ["a.x", "a.y", "b", "b.x", "x.a", "A1.x", "b.x.y"];
const FILTERS: [&str; 10] = [">", ">", "*.*", "a.*", "*.x", "a.x", "b", "x.a", "*.a.>", "b.>"];
/// The routes that a request and its responses may take.
const HOPS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Who {
    server: usize,
    account: usize,
}

#[derive(Clone, Debug)]
enum Step {
    /// The keys of each account.
    Reload([String; ACCOUNTS]),
    /// A subscription with its id, and whether it is the only member of a queue group.
    Subscribe(Who, usize, String, bool),
    Unsubscribe(Who, usize),
    Publish(Who, String),
    Request(Who, String),
}

/// An account imports only from earlier ones, so no cycle can form.
fn draw_account(random: &mut Random, account: usize) -> String {
    // One export of each kind, because nats-server would choose among several at random.
    let exports = [&EXPORTS[..4], &EXPORTS[4..]].map(|of_kind| {
        let usual = random.below(3) > 0;
        format!("{{ {} }}", pick(random, &of_kind[..if usual { 2 } else { 4 }]))
    });
    let count = if account == 0 { 0 } else { 1 + random.below(3) };
    let mut import = |_| {
        let ((kind, subject, keys), from) = (pick(random, &IMPORTS), random.below(account));
        format!("{{ {kind}: {{ account: A{from}, subject: '{subject}' }}, {keys} }}")
    };
    let imports: Vec<_> = (0..count).map(&mut import).collect();
    let mappings: Vec<_> = MAPPINGS.into_iter().filter(|_| random.below(5) == 0).collect();
    let [exports, imports, mappings] =
        [exports.join(", "), imports.join(", "), mappings.join(", ")];
    format!("exports: [{exports}], imports: [{imports}], mappings {{ {mappings} }}")
}

fn draw(random: &mut Random) -> Vec<Step> {
    let mut subscribers = Vec::new();
    let step = |at: usize| {
        let who = Who { server: random.below(2), account: random.below(ACCOUNTS) };
        let (kind, choice) = (pick(random, &["s", "v"]), random.below(20));
        if at < 3 || choice == 0 {
            Step::Reload([0, 1, 2].map(|account| draw_account(random, account)))
        } else if at < 3 + ACCOUNTS && choice < 15 {
            let who = Who { account: at - 3, ..who };
            subscribers.push((who, at));
            Step::Subscribe(who, at, "v.>".into(), false)
        } else if at < 13 || choice < 4 {
            subscribers.push((who, at));
            Step::Subscribe(
                who,
                at,
                format!("{kind}.{}", pick(random, &FILTERS)),
                random.below(4) == 0,
            )
        } else if choice == 4 {
            let (who, sid) = pick(random, &subscribers);
            Step::Unsubscribe(who, sid)
        } else if kind == "s" || choice == 5 {
            Step::Publish(who, format!("{kind}.{}", pick(random, &SUBJECTS)))
        } else {
            Step::Request(who, format!("v.{}", pick(random, &SUBJECTS)))
        }
    };
    (0..50).map(step).collect()
}

/// A message, as far as both systems must agree on it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Seen {
    sid: String,
    subject: String,
    has_crossed: bool,
    /// A status, or the accounts and the user in `Nats-Request-Info`.
    header: String,
    payload: String,
}

fn describe(header: &str) -> String {
    let Some((_, info)) = header.split_once("Nats-Request-Info: ") else {
        return header.lines().next().unwrap_or_default().into();
    };
    let info: Value = serde_json::from_str(info.trim_end()).unwrap();
    format!("{} {} {}", info["acc"], info["svc"], info["user"])
}

/// Reads a client's messages up to a `PONG`, each with its reply subject.
fn drain(client: &mut Client) -> Vec<(Seen, String)> {
    client.send("PING|");
    let mut messages = Vec::new();
    loop {
        let mut line = String::new();
        assert!(
            client.stream.read_line(&mut line).unwrap() > 0 && !line.starts_with("-ERR"),
            "{line}"
        );
        let words: Vec<_> = line.split_whitespace().collect();
        let (subject, sid, reply, header, length) = match words[..] {
            ["PONG"] => return messages,
            ["MSG", subject, sid, ref reply @ .., length] => {
                (subject, sid, reply.concat(), "0", length)
            }
            ["HMSG", subject, sid, ref reply @ .., header, length] => {
                (subject, sid, reply.concat(), header, length)
            }
            ["PING"] => {
                client.send("PONG|");
                continue;
            }
            _ => continue,
        };
        let mut bytes = vec![0; length.parse::<usize>().unwrap() + 2];
        client.stream.read_exact(&mut bytes).unwrap();
        let (header, payload) = str::from_utf8(&bytes).unwrap().split_at(header.parse().unwrap());
        let (sid, subject, payload) = (sid.into(), subject.into(), payload.trim_end().into());
        let has_crossed = reply.starts_with("_R_.");
        messages
            .push((Seen { sid, subject, has_crossed, header: describe(header), payload }, reply));
    }
}

struct Cluster {
    servers: Servers,
    markers: Vec<Client>,
    marks: usize,
    clients: BTreeMap<Who, Client>,
    /// The subscriptions in queue groups.
    members: Vec<(Who, usize)>,
}

impl Cluster {
    fn configure(servers: &Servers, keys: &[String; ACCOUNTS]) {
        let account =
            |(at, keys)| format!("A{at} {{ users: [{{ user: u{at}, password: p }}], {keys} }}\n");
        let accounts: String = keys.iter().enumerate().map(account).collect();
        let addresses = [3, 4].map(|port| servers.ports.address(port));
        for (at, listen) in addresses.iter().enumerate() {
            // With one route, a mark follows the traffic of all accounts.
            let routes = match servers.systems[at] {
                System::Nats => {
                    format!("{:?}, pool_size: -1", &[format!("nats://{}", addresses[0])][..at])
                }
                System::Jetwake => {
                    format!("{:?}", [0, 1].map(|at| format!("n{at}={}", addresses[at])))
                }
            };
            let marks = "M { users: [{ user: m, password: p }] }";
            let cluster = format!("cluster {{ name: c, listen: {listen}, routes: {routes} }}");
            servers.configure(at, &format!("accounts {{\n{accounts}{marks}\n}}\n{cluster}\n"));
        }
    }

    fn start(system: System) -> Self {
        let mut servers = Servers::new(system);
        Self::configure(&servers, &Default::default());
        let flags = if system == System::Nats { &[][..] } else { &["--insecure-plaintext"] };
        (0..2).for_each(|at| assert!(servers.start(at, flags, &[])));
        let connect = |at| servers.connect(at, r#""user":"m","pass":"p","#).unwrap();
        let mut markers: Vec<_> = (0..2).map(connect).collect();
        wait_for("the route", || {
            let hears_both = |(at, marker): (usize, &mut Client)| {
                marker.may(&format!("SUB mark 0|PUB mark 2|n{at}|"))
                    && BTreeSet::from_iter(&marker.received).len() == 2
            };
            markers.iter_mut().enumerate().map(hears_both).filter(|hears| !hears).count() == 0
        });
        Self { servers, markers, marks: 0, clients: BTreeMap::new(), members: Vec::new() }
    }

    /// Sends a mark each way along the route, several times. Earlier traffic arrives before it.
    fn flush_route(&mut self) {
        for _ in 0..HOPS {
            self.marks += 1;
            let mark = self.marks.to_string();
            self.markers
                .iter_mut()
                .for_each(|marker| marker.send(&format!("PUB mark {}|{mark}|", mark.len())));
            for marker in &mut self.markers {
                while marker.received.iter().filter(|(_, payload)| *payload == mark).count() < 2 {
                    marker.read().expect("an open connection");
                }
                marker.received.clear();
            }
        }
    }

    /// Returns whether the servers accept the keys.
    fn reload(&mut self, keys: &[String; ACCOUNTS]) -> bool {
        Self::configure(&self.servers, keys);
        (0..2).all(|at| {
            std::fs::write(self.servers.file(at, "log"), "").unwrap();
            self.servers.process(at).signal(Signal::HUP);
            self.servers.succeeds(at, "Reloaded server configuration")
        })
    }

    /// Sends a client's operations, and returns the messages that they cause.
    fn send(&mut self, who: Who, text: &str) -> Vec<(Who, Seen, String)> {
        let login =
            format!(r#""user":"u{}","pass":"p","headers":true,"no_responders":true,"#, who.account);
        let client = self
            .clients
            .entry(who)
            .or_insert_with(|| self.servers.connect(who.server, &login).unwrap());
        client.send(text);
        let mut all: Vec<_> =
            drain(client).into_iter().map(|(seen, reply)| (who, seen, reply)).collect();
        self.flush_route();
        for (who, client) in &mut self.clients {
            all.extend(drain(client).into_iter().map(|(seen, reply)| (*who, seen, reply)));
        }
        all.sort();
        all
    }

    /// Returns whether a reload has succeeded, and the messages of a step.
    fn take_step(&mut self, at: usize, step: &Step) -> (bool, Vec<Seen>) {
        let messages = match step {
            Step::Reload(keys) => {
                // If a member loses its import, two nats-servers pass its messages back and forth forever.
                for (who, sid) in std::mem::take(&mut self.members) {
                    self.send(who, &format!("UNSUB {sid}|"));
                }
                let is_accepted = self.reload(keys);
                self.flush_route();
                return (is_accepted, Vec::new());
            }
            Step::Subscribe(who, sid, filter, is_member) => {
                self.members.extend(is_member.then_some((*who, *sid)));
                let queue = if *is_member { format!("q{sid}") } else { String::new() };
                self.send(*who, &format!("SUB {filter} {queue} {sid}|"))
            }
            Step::Unsubscribe(who, sid) => self.send(*who, &format!("UNSUB {sid}|")),
            Step::Publish(who, subject) => self.send(*who, &format!("PUB {subject} 2|{at:02}|")),
            Step::Request(who, subject) => {
                let mut messages =
                    self.send(*who, &format!("SUB in.{at} r{at}|PUB {subject} in.{at} 2|{at:02}|"));
                for (service, _, reply) in
                    messages.clone().iter().filter(|(.., reply)| !reply.is_empty())
                {
                    messages
                        .extend(self.send(*service, &format!("PUB {reply} 1|1|PUB {reply} 1|2|")));
                }
                messages
            }
        };
        let mut seen: Vec<_> = messages.into_iter().map(|(_, seen, _)| seen).collect();
        seen.sort();
        (true, seen)
    }

    /// Ends all subscriptions and imports.
    fn reset(&mut self) {
        for mut client in std::mem::take(&mut self.clients).into_values() {
            let _ = client.stream.get_ref().shutdown(std::net::Shutdown::Write);
            while client.read().is_some() {}
        }
        assert!(self.reload(&Default::default()));
        self.flush_route();
    }
}

#[test]
fn imports_and_mappings_deliver_what_nats_servers_do() {
    if crate::bed::server_program().is_none() {
        return;
    }
    let mut clusters = [System::Nats, System::Jetwake].map(Cluster::start);
    let (mut refused, mut crossed, mut messages) = (0, 0, 0);
    run(draw, |script| {
        clusters.iter_mut().for_each(Cluster::reset);
        for (at, step) in script.iter().enumerate() {
            let [theirs, ours] = clusters.each_mut().map(|cluster| cluster.take_step(at, step));
            if theirs != ours {
                return Err(format!("{step:?}\nnats-server: {theirs:?}\njetwake: {ours:?}"));
            }
            refused += usize::from(!ours.0);
            crossed += ours.1.iter().filter(|seen| seen.has_crossed).count();
            messages += ours.1.len();
        }
        Ok(())
    });
    println!(
        "{messages} messages, {crossed} requests of other accounts, {refused} refused reloads"
    );
    assert!(messages > 0);
}
