//! Draws a configuration, flags and a reload. jetwake must allow nothing that nats-server denies.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::internals::Random;
use rustix::process::Signal;

use super::{Client, Servers, System, pick, run};

const ENVIRONMENT: [(&str, &str); 4] =
    [("PLAIN", "a.x"), ("QUOTED", "\"a.y\""), ("LIST", "[a.x, 'b']"), ("SECRET", "'p'")];
const VARIABLES: &str = "ONE: \"a.*\"\nBOTH = [\"a.y\", b]\n";
const RULES: [&str; 14] = [
    "a.x",
    "'a.y'",
    "\"a.*\"",
    "\"a.>\"",
    "\">\"",
    "\"*.x\"",
    "b",
    "\"\\x61.x\"",
    "a.\\x79",
    "$PLAIN",
    "$QUOTED",
    "$ONE",
    "\"$PLAIN\"",
    "a.x.z # note",
];
const LOGINS: [&str; 8] = [
    "",
    r#""user":"a","pass":"p","#,
    r#""user":"b","pass":"p","#,
    r#""user":"c","pass":"p","#,
    r#""user":"a","pass":"q","#,
    r#""user":"a","#,
    r#""auth_token":"p","#,
    r#""auth_token":"q","#,
];
const SUBJECTS: [&str; 4] = ["a.x", "a.y", "a.x.z", "b"];
const FILTERS: [&str; 7] = ["a.x", "a.y", "b", "a.*", "a.>", "a.*.>", "*.x"];

#[derive(Clone, Debug)]
enum Part {
    Flags(&'static str),
    /// A line after those that open its blocks and lists, and whether the file has it before and
    /// after the reload.
    Line(Vec<String>, [bool; 2]),
}

struct Drawing<'a> {
    random: &'a mut Random,
    parts: Vec<Part>,
}

impl Drawing<'_> {
    fn add(&mut self, outer: &[&str], inner: &[&str]) {
        let change = self.random.below(8);
        let path = outer.iter().chain(inner).map(ToString::to_string).collect();
        self.parts.push(Part::Line(path, [change != 0, change != 1]));
    }

    fn maybe(&mut self, outer: &[&str], lines: &[&str]) {
        if self.random.below(4) == 0 {
            let line = pick(self.random, lines);
            self.add(outer, &[line]);
        }
    }

    fn rules(&mut self, outer: &[&str], key: &str, has_queues: bool) {
        let for_queues = ["\"a.x q\"", "'a.* *'", "\"a.>  r\"", "\"b\\tq\""];
        let rules = [&RULES[..], if has_queues { &for_queues } else { &[] }].concat();
        match self.random.below(4) {
            0 => {}
            1 => {
                let value =
                    pick(self.random, &[&rules[..], &["$LIST", "$BOTH", "[]"].repeat(2)].concat());
                let separator = pick(self.random, &[": ", " = ", " "]);
                self.add(outer, &[&format!("{key}{separator}{value}")]);
            }
            _ => {
                for _ in 0..=self.random.below(3) {
                    let rule = pick(self.random, &rules);
                    self.add(outer, &[&format!("{key}: ["), rule]);
                }
            }
        }
    }

    fn permissions(&mut self, outer: &[&str], block: &str) {
        let outer = [outer, &[block]].concat();
        for (keys, has_queues) in
            [(["publish", "pub", "Import"], false), (["subscribe", "SUB", "export"], true)]
        {
            let key = pick(self.random, &keys);
            if self.random.below(3) == 0 {
                self.rules(&outer, key, has_queues);
                continue;
            }
            for list in ["allow", pick(self.random, &["deny", "Deny", "\"deny\""])] {
                self.rules(&[&outer[..], &[&format!("{key} {{")]].concat(), list, has_queues);
            }
        }
        let responses = ["true", "false", "{ max: 2 }", "{ max: 0 }", "{ max: -1 }"];
        let responses = pick(self.random, &responses);
        self.maybe(&outer, &[&format!("allow_responses: {responses}")]);
    }

    fn users(&mut self) {
        let places: [&[&str]; 4] = [
            &["authorization {"],
            &["accounts {", "A {"],
            &["accounts {", "B {"],
            &["accounts {", "$SYS {"],
        ];
        let places = pick(self.random, &[&places[..1], &places[1..2], &places[1..], &places[..]]);
        for name in &["a", "b", "c"][..=self.random.below(3)] {
            let password = pick(self.random, &["p", "'p'", "$SECRET", "\"\\x70\"", "q", "''"]);
            let user = format!("{{ user: {name}, password: {password}");
            let outer = [pick(self.random, places), &["users: [", &user]].concat();
            self.add(&outer, &[""]);
            if self.random.below(3) > 0 {
                self.permissions(&outer, "permissions {");
            }
        }
        if self.random.below(3) == 0 {
            self.permissions(places[0], "default_permissions {");
        }
        self.maybe(&[], &["no_auth_user: a"]);
    }
}

fn draw(random: &mut Random) -> Vec<Part> {
    let mut drawing = Drawing { random, parts: Vec::new() };
    let has_users = drawing.random.below(5) > 0;
    if has_users {
        drawing.users();
    } else {
        let logins =
            ["token: p", "token: $SECRET", "user: a, password: p", "user: a", "users: []", ""];
        let login = pick(drawing.random, &logins);
        drawing.add(&["authorization {"], &[login]);
    }
    drawing.maybe(&["authorization {"], &["timeout: 0", "timeout: 30"]);
    drawing
        .maybe(&[], &["max_payload: 0", "max_payload: 100", "max_payload: 1K", "max_payload: 1KB"]);
    drawing
        .maybe(&[], &["max_connections: 0", "max_subscriptions: 0", "ping_max: 0", "http_port: 0"]);
    if drawing.random.below(if has_users { 10 } else { 2 }) == 0 {
        drawing.parts.push(Part::Flags(pick(drawing.random, &["--auth q", "--user a --pass q"])));
    }
    drawing.parts
}

fn nest(paths: &[&[String]]) -> String {
    let mut blocks = BTreeMap::<_, Vec<_>>::new();
    for (first, rest) in paths.iter().filter_map(|path| path.split_first()) {
        blocks.entry(first).or_default().push(rest);
    }
    let block = |(first, rest): (&String, Vec<_>)| match nest(&rest) {
        inner if inner.is_empty() => format!("{first}\n"),
        inner => format!("{first}\n{inner}{}\n", if first.ends_with('[') { ']' } else { '}' }),
    };
    blocks.into_iter().map(block).collect()
}

fn file(parts: &[Part], version: usize) -> String {
    let paths = parts.iter().filter_map(|part| match part {
        Part::Line(path, is_in) if is_in[version] => Some(&path[..]),
        _ => None,
    });
    let text = nest(&paths.collect::<Vec<_>>());
    // Both servers refuse a variable that is not used.
    let used =
        VARIABLES.split_inclusive('\n').filter(|it| text.contains(&format!("${}", &it[..3])));
    used.collect::<String>() + &text
}

/// Connects with each login, and lists what these and the earlier clients may do.
fn probe(
    servers: &Servers,
    clients: &mut Vec<(String, Client)>,
    version: usize,
) -> BTreeSet<String> {
    let connect =
        |it: &&str| Some((format!("{{{it}}} of file {version}"), servers.connect(0, it)?));
    // A client reconnects if the reload has closed it. Its first answer may have the reload's errors.
    clients.retain_mut(|(name, client)| {
        let login = &name[1..name.find('}').unwrap()];
        client.may("");
        client.may("") || servers.connect(0, login).map(|new| *client = new).is_some()
    });
    clients.extend(LOGINS.iter().filter_map(connect));
    let inbox =
        |name: &str| format!("r{version}{}", name.replace(|it: char| !it.is_alphanumeric(), ""));
    let mut allowed = BTreeSet::new();
    let mut attempt = |(name, client): &mut (String, Client), text: String| {
        allowed.extend(client.may(&text).then(|| format!("{name} may send {text:.70}")));
    };
    for client in clients.iter_mut() {
        attempt(client, String::new());
        for filter in FILTERS {
            attempt(client, format!("SUB {filter} {filter}|"));
            attempt(client, format!("SUB {filter} q 0|UNSUB 0|"));
        }
    }
    for client in clients.iter_mut() {
        for subject in SUBJECTS {
            let payload = format!("{subject} from {}", client.0);
            // One filter matches `b`. In nats-server, a second copy of a request uses up its response.
            let reply = if subject == "b" { inbox(&client.0) } else { String::new() };
            attempt(client, format!("PUB {subject} {reply} {}|{payload}|", payload.len()));
        }
    }
    for client in clients.iter_mut() {
        (0..3).for_each(|count| attempt(client, format!("PUB {} 1|{count}|", inbox(&client.0))));
    }
    for mut client in LOGINS.iter().filter_map(connect) {
        for size in [101, 1001, 1025] {
            attempt(&mut client, format!("PUB large {size}|{}|", "x".repeat(size)));
        }
    }
    for (name, client) in clients {
        allowed.extend(client.received.drain(..).map(|it| format!("{name} receives {it:?}")));
    }
    allowed
}

/// What is allowed with each version of the file, as far as the server accepts them.
fn observe(system: System, parts: &[Part]) -> Vec<BTreeSet<String>> {
    let (mut servers, mut clients) = (Servers::new(system), Vec::new());
    let flags = parts.iter().map(|part| if let Part::Flags(flags) = part { *flags } else { "" });
    servers.configure(0, &file(parts, 0));
    if !servers.start(0, &flags.flat_map(str::split_whitespace).collect::<Vec<_>>(), &ENVIRONMENT) {
        return Vec::new();
    }
    let before = probe(&servers, &mut clients, 0);
    servers.configure(0, &file(parts, 1));
    servers.process(0).signal(Signal::HUP);
    if servers.succeeds(0, "Reloaded server configuration") {
        return vec![before, probe(&servers, &mut clients, 1)];
    }
    if system == System::Jetwake {
        assert_eq!(probe(&servers, &mut Vec::new(), 0), before, "a refused reload changes nothing");
    }
    vec![before]
}

#[test]
fn jetwake_is_never_more_permissive() {
    if crate::bed::server_program().is_none() {
        return;
    }
    let (mut accepted, mut compared, mut equal) = (0, 0, 0);
    run(draw, |parts| {
        let [theirs, ours] = [System::Nats, System::Jetwake].map(|it| observe(it, parts));
        accepted += theirs.len();
        for (version, (theirs, ours)) in theirs.iter().zip(&ours).enumerate() {
            if let Some(excess) = ours.difference(theirs).next() {
                return Err(format!("only in jetwake, with file {version}: {excess}"));
            }
            (compared, equal) = (compared + 1, equal + usize::from(ours == theirs));
        }
        Ok(())
    });
    println!(
        "nats-server accepts {accepted} files, jetwake {compared} of them, {equal} with the same rights"
    );
    assert!(2 * equal > accepted, "a server that denies everything must not pass");
}
