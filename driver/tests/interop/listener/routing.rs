//! Draws subscriptions, queue groups, drains and publishes of restricted users on three servers,
//! with pauses, orderly stops and waves of reconnects. Routes join the servers, or leaf connections do.
//!
//! Errors and plain subscriptions must agree. A queue message may reach any one member that the
//! rules allow.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::internals::Random;
use jetwake::subject::matches;
use rustix::process::Signal;

use super::{Client, Servers, System, pick, run};
use crate::support::wait_for;

const SUBJECTS: [&str; 4] = ["a.x", "a.y", "a.x.z", "a.y.z"];
const FILTERS: [&str; 7] = ["a.x", "a.y", "a.x.z", "a.*", "a.>", "a.*.z", "a.x.>"];
const DENIALS: [&str; 8] = ["none", "none", "a.x", "a.*.z", "a.y.>", "a.x q", "a.* r", "a.*"];
const ACCOUNTS: usize = 2;
/// The routes that a queue message may take. Both other servers may return it.
const HOPS: usize = 4;

/// A connection. Its user has one denial for subscriptions, and one for publishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Who {
    server: usize,
    account: usize,
    hidden: &'static str,
    forbidden: &'static str,
}

impl Who {
    fn free(server: usize, account: usize) -> Self {
        Self { server, account, hidden: "none", forbidden: "none" }
    }

    fn user(self) -> String {
        format!("{}/{}/{}", self.account, self.hidden, self.forbidden)
    }

    fn connect(self, servers: &Servers) -> Client {
        servers.connect(self.server, &format!(r#""user":"{}","pass":"p","#, self.user())).unwrap()
    }
}

#[derive(Clone, Copy, Debug)]
struct Subscription {
    who: Who,
    filter: &'static str,
    queue: &'static str,
}

impl Subscription {
    fn takes(&self, publisher: Who, subject: &str) -> bool {
        let covers = |filter: &str| matches(filter.as_bytes(), subject.as_bytes());
        let (hidden, queue) =
            self.who.hidden.split_once(' ').unwrap_or((self.who.hidden, self.queue));
        self.who.account == publisher.account
            && covers(self.filter)
            && !covers(publisher.forbidden)
            && !(covers(hidden) && queue == self.queue)
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Subscribe(usize, Subscription),
    /// Ends a subscription. A plain one ends once it has had so many messages.
    Unsubscribe(usize, usize),
    Publish(Who, &'static str),
    /// Publishes while a queue member on the first server leaves, and one on the second stays.
    Drain(Who, &'static str, [usize; 2]),
    /// Publishes while the next server is paused.
    Pause(Who, &'static str),
    /// Publishes, and at once stops the publisher's server and starts it again.
    Restart(Who, &'static str),
    /// All clients of a server reconnect together.
    Wave(usize),
}

fn draw(random: &mut Random) -> Vec<Step> {
    let clients = [(); 6].map(|()| Who {
        server: random.below(3),
        account: usize::from(random.below(5) == 0),
        hidden: pick(random, &DENIALS),
        forbidden: pick(random, &DENIALS[..4]),
    });
    let step = |sid: usize| {
        let (who, subject) = (pick(random, &clients), pick(random, &SUBJECTS));
        let (filter, queue) = (pick(random, &FILTERS), pick(random, &["", "", "q", "q", "r"]));
        match random.below(50) {
            0..18 => Step::Subscribe(sid, Subscription { who, filter, queue }),
            18..27 => Step::Unsubscribe(random.below(sid + 1), random.below(4)),
            27..32 => Step::Drain(who, subject, [random.below(3), random.below(3)]),
            32..34 => Step::Pause(who, subject),
            34 => Step::Restart(who, subject),
            35..37 => Step::Wave(who.server),
            _ => Step::Publish(who, subject),
        }
    };
    (0..30).map(step).collect()
}

/// The results of a script.
#[derive(Default)]
struct Outcome {
    /// The refused steps, and the messages of each plain subscription in their order.
    exact: (Vec<usize>, BTreeMap<usize, Vec<String>>),
    /// For each message and queue group, the members that may have it and those that got it.
    queued: BTreeMap<(String, &'static str), [Vec<usize>; 2]>,
}

struct Cluster {
    servers: Servers,
    /// For each account and server, a client that subscribes to `mark`.
    markers: Vec<Client>,
    marks: usize,
    clients: BTreeMap<Who, Client>,
    open: BTreeMap<usize, Subscription>,
    /// The queue group of every subscription of the script.
    queues: BTreeMap<usize, &'static str>,
    outcome: Outcome,
}

impl Cluster {
    fn routed(system: System) -> Self {
        let servers = Servers::new(system);
        let addresses = [3, 4, 5].map(|port| servers.ports.address(port));
        let routes = match system {
            System::Nats => vec![format!("nats://{}", addresses[0])],
            System::Jetwake => (0..3).map(|at| format!("n{at}={}", addresses[at])).collect(),
        };
        // With one route to each other server, none that is still being set up carries an account.
        let pool = if system == System::Nats { ", pool_size: -1" } else { "" };
        Self::start(servers, |at| {
            let routes = if system == System::Nats && at == 0 { &[][..] } else { &routes };
            format!("cluster {{ name: c, listen: {}, routes: {routes:?}{pool} }}", addresses[at])
        })
    }

    /// The first server is the hub of the other two.
    fn of_leaves(systems: [System; 3]) -> Self {
        let servers = Servers::mixed(systems);
        let hub = servers.ports.address(3);
        let remote = |account| {
            format!("{{ url: 'nats://{account}%2Fnone%2Fnone:p@{hub}', account: A{account} }}")
        };
        let remotes = Vec::from_iter((0..ACCOUNTS).map(remote)).join(", ");
        Self::start(servers, |at| match at {
            0 => format!("leafnodes {{ listen: {hub} }}"),
            _ => format!("leafnodes {{ reconnect: 50ms, remotes: [{remotes}] }}"),
        })
    }

    /// `links` gives each server the block that joins it with the others.
    fn start(servers: Servers, links: impl Fn(usize) -> String) -> Self {
        let account = |account| {
            let user = |hidden, forbidden| {
                let name = Who { server: 0, account, hidden, forbidden }.user();
                let rules = format!("sub {{ deny: '{hidden}' }}, pub {{ deny: '{forbidden}' }}");
                format!("{{ user: '{name}', password: p, permissions {{ {rules} }} }}\n")
            };
            let users =
                DENIALS[1..].iter().flat_map(|a| DENIALS[1..4].iter().map(move |b| user(*a, *b)));
            format!("A{account} {{ users: [\n{}] }}\n", users.collect::<String>())
        };
        let accounts: String = (0..ACCOUNTS).map(account).collect();
        for at in 0..3 {
            servers.configure(at, &format!("accounts {{\n{accounts}}}\n{}\n", links(at)));
        }
        let (markers, marks, clients, open, queues, outcome) = Default::default();
        let mut cluster = Self { servers, markers, marks, clients, open, queues, outcome };
        cluster.start_servers(0..3);
        cluster
    }

    /// Starts servers, and waits for all routes.
    fn start_servers(&mut self, stopped: impl IntoIterator<Item = usize>) {
        for at in stopped {
            let is_nats = self.servers.systems[at] == System::Nats;
            assert!(self.servers.start(
                at,
                if is_nats { &[] } else { &["--insecure-plaintext"] },
                &[]
            ));
        }
        self.markers =
            (0..3 * ACCOUNTS).map(|at| Who::free(at % 3, at / 3).connect(&self.servers)).collect();
        wait_for("all routes", || {
            let hears_all = |(at, it): (usize, &mut Client)| {
                it.may(&format!("SUB mark 0|PUB mark 2|n{at}|"))
                    && BTreeSet::from_iter(&it.received).len() == 3
            };
            self.markers.iter_mut().enumerate().map(hears_all).filter(|it| !it).count() == 0
        });
    }

    /// Gives all clients of a server new connections, with the subscriptions that they have.
    fn reconnect(&mut self, server: usize) {
        for (who, client) in self.clients.iter_mut().filter(|(who, _)| who.server == server) {
            // The server has ended the old subscriptions once it closes the connection.
            client.may("");
            let _ = client.stream.get_ref().shutdown(std::net::Shutdown::Write);
            while client.read().is_some() {}
            client.stream = who.connect(&self.servers).stream;
        }
        for (sid, it) in self.open.clone().into_iter().filter(|(_, it)| it.who.server == server) {
            self.client(it.who).send(&format!("SUB {} {} {sid}|", it.filter, it.queue));
        }
        self.clients.values_mut().for_each(|client| assert!(client.may("")));
        self.flush_routes(1);
    }

    fn restart(&mut self, server: usize) {
        self.servers.process(server).signal(Signal::TERM);
        self.servers.process_mut(server).exit_code();
        std::fs::write(self.servers.file(server, "log"), "").unwrap();
        self.start_servers([server]);
        self.reconnect(server);
    }

    /// Sends a mark along every route, so many times. Earlier traffic arrives before it.
    fn flush_routes(&mut self, hops: usize) {
        for _ in 0..hops {
            self.marks += 1;
            let mark = self.marks.to_string();
            self.markers
                .iter_mut()
                .for_each(|it| it.send(&format!("PUB mark {}|{mark}|", mark.len())));
            for marker in &mut self.markers {
                while marker.received.iter().filter(|it| it.1 == mark).count() < 3 {
                    marker.read().expect("an open connection");
                }
                marker.received.clear();
            }
        }
    }

    fn client(&mut self, who: Who) -> &mut Client {
        self.clients.entry(who).or_insert_with(|| who.connect(&self.servers))
    }

    fn subscribe(&mut self, sid: usize, it: Subscription) -> bool {
        let is_allowed = self.client(it.who).may(&format!("SUB {} {} {sid}|", it.filter, it.queue));
        self.open.extend(is_allowed.then_some((sid, it)));
        self.queues.insert(sid, it.queue);
        self.flush_routes(1);
        is_allowed
    }

    fn unsubscribe(&mut self, sid: usize, after: usize) -> bool {
        let Some(it) = self.open.remove(&sid) else { return true };
        let after =
            if it.queue.is_empty() && after > 0 { format!(" {after}") } else { String::new() };
        self.client(it.who).may(&format!("UNSUB {sid}{after}|"))
    }

    /// Publishes, and meanwhile ends a subscription.
    fn publish(&mut self, step: usize, who: Who, subject: &str, leaver: Option<usize>) -> bool {
        let mut text = String::new();
        for payload in
            (0..if leaver.is_some() { 20 } else { 3 }).map(|at| format!("{step:02}.{at:02}"))
        {
            text += &format!("PUB {subject} {}|{payload}|", payload.len());
            for (sid, it) in
                self.open.iter().filter(|(_, it)| !it.queue.is_empty() && it.takes(who, subject))
            {
                self.outcome.queued.entry((payload.clone(), it.queue)).or_default()[0].push(*sid);
            }
        }
        self.client(who);
        if let Some((sid, it)) = leaver.and_then(|sid| self.open.remove_entry(&sid)) {
            self.client(it.who).send(&format!("UNSUB {sid}|"));
        }
        self.client(who).may(&text)
    }

    fn play(&mut self, script: &[Step]) -> Outcome {
        for (at, step) in script.iter().enumerate() {
            let is_allowed = match *step {
                Step::Subscribe(sid, it) => self.subscribe(sid, it),
                Step::Unsubscribe(sid, after) => self.unsubscribe(sid, after),
                Step::Publish(who, subject) => {
                    let is_allowed = self.publish(at, who, subject, None);
                    self.flush_routes(HOPS);
                    is_allowed
                }
                Step::Drain(who, filter, servers) => {
                    let members = servers.map(|server| Who::free(server, who.account));
                    for (sid, who) in [100 + at, 200 + at].into_iter().zip(members) {
                        assert!(self.subscribe(sid, Subscription { who, filter, queue: "q" }));
                    }
                    let is_allowed = self.publish(at, who, filter, Some(100 + at));
                    self.flush_routes(HOPS);
                    assert!(self.client(members[0]).may("") && self.unsubscribe(200 + at, 0));
                    is_allowed
                }
                Step::Pause(who, subject) => {
                    let paused = (who.server + 1) % 3;
                    self.servers.process(paused).signal(Signal::STOP);
                    let is_allowed = self.publish(at, who, subject, None);
                    self.servers.process(paused).signal(Signal::CONT);
                    self.flush_routes(HOPS);
                    is_allowed
                }
                Step::Restart(who, subject) => {
                    let is_allowed = self.publish(at, who, subject, None);
                    self.restart(who.server);
                    is_allowed
                }
                Step::Wave(server) => {
                    self.reconnect(server);
                    true
                }
            };
            self.outcome.exact.0.extend((!is_allowed).then_some(at));
        }
        let (mut outcome, queues) =
            (std::mem::take(&mut self.outcome), std::mem::take(&mut self.queues));
        let end: String = queues.keys().map(|sid| format!("UNSUB {sid}|")).collect();
        for mut client in std::mem::take(&mut self.clients).into_values() {
            assert!(client.may(&end));
            for (sid, payload) in client.received {
                let sid = sid.parse().unwrap();
                match queues[&sid] {
                    "" => outcome.exact.1.entry(sid).or_default().push(payload),
                    queue => outcome.queued.entry((payload, queue)).or_default()[1].push(sid),
                }
            }
        }
        self.open.clear();
        outcome
    }
}

/// When nats-server passes a queue message on, plain subscriptions get it again, possibly early.
fn remove_copies(payloads: &mut Vec<String>) {
    // A copy also counts towards the limit of a subscription, which then ends within one step.
    if payloads.len() <= 3 {
        payloads
            .iter_mut()
            .enumerate()
            .for_each(|(at, it)| it.replace_range(3.., &format!("{at:02}")));
    }
    payloads.sort();
    payloads.dedup();
}

/// Plays each script on the nats-servers that come first, and on the servers that follow.
fn compare(mut clusters: [Cluster; 2], draw: fn(&mut Random) -> Vec<Step>) {
    let (mut plain, mut queued, mut lost) = (0, 0, 0);
    run(draw, |script| {
        let [mut theirs, ours] = clusters.each_mut().map(|cluster| cluster.play(script));
        theirs.exact.1.values_mut().for_each(remove_copies);
        if theirs.exact != ours.exact {
            return Err(format!("nats-server: {:?}\njetwake: {:?}", theirs.exact, ours.exact));
        }
        if let Some(missing) = theirs.queued.keys().find(|it| !ours.queued.contains_key(it)) {
            return Err(format!("only nats-server delivers {missing:?}"));
        }
        for (message, [eligible, receivers]) in &ours.queued {
            if !matches!(receivers[..], [only] if eligible.contains(&only)) {
                return Err(format!(
                    "{message:?} is for one of {eligible:?}, and reached {receivers:?}"
                ));
            }
        }
        plain += ours.exact.1.values().flatten().count();
        queued += ours.queued.len();
        lost += theirs.queued.values().filter(|[_, receivers]| receivers.is_empty()).count();
        Ok(())
    });
    println!("{plain} plain and {queued} queue deliveries, of which nats-server lost {lost}");
    assert!(plain + queued > 0);
}

#[test]
fn three_servers_deliver_what_nats_servers_do_and_lose_no_queue_message() {
    if crate::bed::server_program().is_some() {
        compare([System::Nats, System::Jetwake].map(Cluster::routed), draw);
    }
}

/// A script for leaf connections, which return no message that a member of a queue group does not take.
fn draw_for_leaves(random: &mut Random) -> Vec<Step> {
    let adapt = |step| match step {
        Step::Subscribe(sid, own) if !own.queue.is_empty() => {
            Step::Subscribe(sid, Subscription { who: Who { hidden: "none", ..own.who }, ..own })
        }
        Step::Drain(who, subject, _) | Step::Restart(who, subject) => Step::Publish(who, subject),
        other => other,
    };
    draw(random).into_iter().map(adapt).collect()
}

#[test]
fn a_hub_and_two_leaves_deliver_what_nats_servers_do() {
    use System::{Jetwake, Nats};
    if crate::bed::server_program().is_some() {
        for systems in [[Jetwake, Nats, Jetwake], [Nats, Jetwake, Jetwake]] {
            compare([[Nats; 3], systems].map(Cluster::of_leaves), draw_for_leaves);
        }
    }
}
