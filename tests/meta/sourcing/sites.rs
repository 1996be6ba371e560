//! Mirrors and sources between two JetStreams of real nodes, whose disks are restored on either side.
//!
//! `JETWAKE_SEED` and `JETWAKE_SEEDS` choose the random schedules.

use std::collections::BTreeSet;

use jetwake::DeclaredRestore;
use jetwake::memory::MemoryDisk;
use jetwake_sim::Dice;

use super::*;
use crate::rig::nats::json;

const API: &str = "$JS.edge.API.";
const STEP: Duration = Duration::from_millis(50);

/// An edge with the stream `O`, and hubs that copy it into their stream `S`.
struct Sites {
    edge: Servers,
    hubs: Vec<Servers>,
    /// The deliver subjects that the hubs have named, and those of them that have a subscriber.
    named: BTreeSet<String>,
    subscribed: BTreeSet<String>,
    is_cut: bool,
    /// The requests that contain this text are lost.
    loses: Option<&'static str>,
    /// The number of messages that the edge has acknowledged.
    published: u64,
}

/// Restarts all servers from these disks.
fn restore(servers: &mut Servers, disks: &[MemoryDisk], is_declared: bool) {
    servers.stop_each(0..disks.len());
    for (at, disk) in disks.iter().enumerate() {
        servers.servers[at].disk = disk.clone();
        if is_declared {
            let declaration = DeclaredRestore::at(servers.now);
            servers.servers[at].disk.declare_restore(declaration);
        }
    }
    servers.start_each(0..disks.len());
}

fn disks(servers: &Servers) -> Vec<MemoryDisk> {
    servers.servers.iter().map(|server| server.disk.clone()).collect()
}

/// The subjects of a stream's messages.
fn subjects(servers: &mut Servers, stream: &str) -> Vec<String> {
    servers.await_stream_leader(stream);
    messages(servers, stream).iter().map(|one| one["subject"].as_str().unwrap().into()).collect()
}

fn numbered(numbers: impl IntoIterator<Item = u64>) -> Vec<String> {
    numbers.into_iter().map(|number| format!("o.{number}")).collect()
}

impl Sites {
    fn new(retention: &str) -> Self {
        let mut edge = Servers::serving(1);
        edge.listen("$JSC.R.*", "");
        edge.js_create(json!({ "name": "O", "subjects": ["o.>"], "retention": retention }));
        let (hubs, named, subscribed) = Default::default();
        Self { edge, hubs, named, subscribed, is_cut: false, loses: None, published: 0 }
    }

    /// Adds a hub whose stream copies `O` as its `mirror` or `sources`.
    fn add_hub(&mut self, field: &str, prepare: impl FnOnce(&mut Servers)) {
        let seed = 1000 * self.hubs.len() as u64;
        let mut hub = Servers::serving_with(3, |config, _| config.seed += seed + 10);
        hub.wait(Duration::from_secs(3 + seed));
        prepare(&mut hub);
        ["$JS.edge.API.>", "$JS.FC.>"].into_iter().for_each(|subject| hub.listen(subject, ""));
        let origin = json!({ "name": "O", "external": { "api": "$JS.edge.API" } });
        let origin = if field == "mirror" { origin } else { json!([origin]) };
        hub.js_create(json!({ "name": "S", field: origin, "num_replicas": 3 }));
        self.hubs.push(hub);
        self.run(10);
    }

    fn with_hub(retention: &str, field: &str) -> Self {
        let mut sites = Self::new(retention);
        sites.add_hub(field, |_| {});
        sites
    }

    /// Passes the messages and the subscriptions across, as a leaf connection does.
    fn exchange(&mut self) {
        for message in self.hubs.iter_mut().flat_map(|hub| hub.received("$JS.>")) {
            let (subject, payload) = (text(&message.subject), text(&message.payload));
            if self.is_cut || self.loses.is_some_and(|lost| subject.contains(lost)) {
                continue;
            }
            if subject.contains(".CREATE.") {
                self.named
                    .insert(json(&message)["config"]["deliver_subject"].as_str().unwrap().into());
            }
            let subject = subject.replace(API, "$JS.API.");
            self.edge.client_send(
                &subject,
                &text(&message.reply),
                &text(&message.header),
                &payload,
            );
        }
        for (to, message) in self.edge.received_on(|to| to.starts_with(b"$JS")) {
            let mut reply = text(&message.reply);
            if to != message.subject {
                reply = format!("{reply}@{}", text(&message.subject));
            }
            for hub in self.hubs.iter_mut().filter(|_| !self.is_cut) {
                hub.client_send(
                    &text(&to),
                    &reply,
                    &text(&message.header),
                    &text(&message.payload),
                );
            }
        }
        let mut wanted = self.named.clone();
        wanted.retain(|to| !self.is_cut && self.hubs.iter_mut().any(|hub| hub.subscribes_to(to)));
        self.subscribed.difference(&wanted).for_each(|to| self.edge.unlisten(to, ""));
        wanted.difference(&self.subscribed).for_each(|to| self.edge.listen(to, ""));
        self.subscribed = wanted;
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..seconds * 20 {
            self.exchange();
            self.hubs.iter_mut().chain([&mut self.edge]).for_each(|site| site.wait(STEP));
        }
    }

    /// Publishes messages whose subjects count from 1, in whichever history.
    fn publish(&mut self, count: u64) {
        self.edge.await_stream_leader("O");
        self.edge.wait(Duration::from_secs(1));
        for _ in 0..count {
            self.published += 1;
            publish(&mut self.edge, &self.published.to_string());
        }
    }

    /// Runs `meanwhile` while the connection is down, and then lets the hubs catch up.
    fn apart(&mut self, meanwhile: impl FnOnce(&mut Self)) {
        self.is_cut = true;
        self.run(7);
        meanwhile(self);
        self.is_cut = false;
        self.run(30);
    }

    fn copied(&mut self) -> Vec<String> {
        subjects(&mut self.hubs[0], "S")
    }

    fn mirror_error(&mut self) -> String {
        info(&mut self.hubs[0], "S")["mirror"]["error"]["description"].as_str().unwrap_or("").into()
    }

    fn consumers(&mut self) -> Value {
        self.edge.js("CONSUMER.NAMES.O", "")["consumers"].take()
    }
}

#[test]
fn a_reader_goes_back_with_its_origin_although_nobody_declared_the_restore() {
    for (field, retention) in
        [("mirror", "limits"), ("sources", "limits"), ("sources", "workqueue")]
    {
        // The origin ends before the reader's position, or after it.
        for new in [3, 60] {
            println!("{field} of {retention}, {new} new");
            let mut sites = Sites::with_hub(retention, field);
            sites.publish(40);
            sites.run(5);
            let snapshot = disks(&sites.edge);
            sites.publish(30);
            sites.run(5);
            sites.apart(|sites| {
                restore(&mut sites.edge, &snapshot, false);
                sites.publish(new);
                // A new leader knows only what is stored.
                sites.hubs[0].restart_as_they_are();
            });
            let kept = if field == "mirror" { 40 } else { 70 };
            assert_eq!(sites.copied(), numbered((1..=kept).chain(71..=70 + new)));
            assert!(sites.hubs[0].went_back > 0);
        }
    }
}

#[test]
fn a_reader_copies_what_a_second_restore_brings_back_into_a_skip() {
    for (field, retention) in
        [("mirror", "limits"), ("sources", "limits"), ("sources", "workqueue")]
    {
        println!("{field} of {retention}");
        let mut sites = Sites::with_hub(retention, field);
        sites.publish(3);
        sites.run(5);
        let (older, mut newer) = (disks(&sites.edge), Vec::new());
        sites.apart(|sites| {
            sites.publish(5);
            newer = disks(&sites.edge);
            restore(&mut sites.edge, &older, true);
            sites.publish(20);
        });
        assert_eq!(sites.copied(), numbered((1..=3).chain(9..=28)));
        sites.apart(|sites| {
            restore(&mut sites.edge, &newer, true);
            sites.publish(1);
        });
        let between = (9..=28).filter(|_| field == "sources");
        assert_eq!(sites.copied(), numbered((1..=3).chain(between).chain(4..=8).chain([29])));
    }
}

#[test]
fn a_message_that_the_origin_has_merely_removed_stops_no_link() {
    for field in ["mirror", "sources"] {
        for (subject, request) in [("STREAM.MSG.DELETE.O", r#"{"seq":5}"#), ("STREAM.PURGE.O", "")]
        {
            let mut sites = Sites::with_hub("limits", field);
            sites.publish(5);
            sites.run(5);
            sites.apart(|sites| _ = ok(sites.edge.js(subject, request)));
            assert_eq!(sites.mirror_error(), "");
            sites.apart(|sites| sites.publish(2));
            assert_eq!((sites.copied(), sites.hubs[0].went_back), (numbered(1..=7), 0));
        }
    }
}

#[test]
fn a_mirror_that_has_removed_its_own_last_messages_does_not_go_back() {
    let mut sites = Sites::with_hub("limits", "mirror");
    sites.publish(5);
    sites.run(5);
    sites.apart(|sites| {
        ok(sites.hubs[0].js("STREAM.MSG.DELETE.S", r#"{"seq":5}"#));
        sites.hubs[0].restart_as_they_are();
        sites.publish(1);
    });
    assert_eq!((sites.copied(), sites.hubs[0].went_back), (numbered([1, 2, 3, 4, 6]), 0));
}

#[test]
fn a_mirror_reports_an_origin_that_ends_early_or_has_nothing_in_common() {
    let mut sites = Sites::with_hub("limits", "mirror");
    let empty = disks(&sites.edge);
    sites.publish(50);
    sites.run(5);
    sites.apart(|sites| restore(&mut sites.edge, &empty, false));
    assert!(sites.mirror_error().contains("the origin ends before sequence 50"));
    sites.publish(60);
    for _ in 0..5 {
        sites.run(3);
        assert!(sites.mirror_error().contains("has started over"), "{}", sites.mirror_error());
    }
    assert_eq!((sites.copied(), sites.hubs[0].went_back), (numbered(1..=50), 1));
}

#[test]
fn a_mirror_acknowledges_no_job_at_a_sequence_that_it_has_used() {
    let mut sites = Sites::with_hub("workqueue", "mirror");
    sites.publish(3);
    sites.run(5);
    let snapshot = disks(&sites.edge);
    sites.publish(3);
    sites.run(5);
    sites.apart(|sites| {
        restore(&mut sites.edge, &snapshot, false);
        sites.publish(5);
    });
    assert!(sites.mirror_error().contains("has started over"));
    assert_eq!(subjects(&mut sites.edge, "O"), numbered(7..=11));
}

#[test]
fn a_reader_on_new_disks_takes_over_its_consumer_with_the_name_that_nats_server_gives_it() {
    for (field, name) in [("mirror", "JS_MIRROR_yOgWADAs"), ("sources", "JS_SRC_N6lXlrSF")] {
        let mut sites = Sites::with_hub("workqueue", field);
        sites.publish(2);
        sites.run(5);
        sites.hubs[0].stop_each(0..3);
        sites.add_hub(field, |_| {});
        sites.publish(2);
        sites.run(5);
        assert_eq!(sites.consumers(), json!([name]));
        assert_eq!(subjects(&mut sites.hubs[1], "S"), numbered(3..=4));
        assert_eq!(subjects(&mut sites.edge, "O"), [""; 0]);
    }
}

#[test]
fn a_second_reader_of_the_same_name_keeps_a_consumer_of_its_own_while_the_first_is_down() {
    let mut sites = Sites::with_hub("interest", "sources");
    sites.add_hub("sources", |_| {});
    sites.publish(2);
    sites.run(5);
    sites.hubs[0].stop_each(0..3);
    sites.hubs[1].restart_as_they_are();
    sites.run(10);
    sites.publish(2);
    sites.run(5);
    sites.hubs[0].start_each(0..3);
    sites.run(20);
    for hub in &mut sites.hubs {
        assert_eq!(subjects(hub, "S"), numbered(1..=4));
    }
    assert_eq!(sites.consumers().as_array().map(Vec::len), Some(2));
    assert_eq!(subjects(&mut sites.edge, "O"), [""; 0]);
}

/// A hub with one replica of release 0.4.0, and the name of its consumer. The edge has two jobs for it.
fn with_older_replica() -> (Sites, Value) {
    let mut sites = Sites::new("workqueue");
    sites.add_hub("sources", |hub| {
        hub.revisions.extend((0..3).map(|at| (at, 6)));
        hub.wait(Duration::from_secs(3));
    });
    sites.publish(2);
    sites.run(5);
    let names = sites.consumers();
    assert!(names[0] != "JS_SRC_N6lXlrSF" && names[1].is_null(), "{names}");
    sites.is_cut = true;
    sites.publish(2);
    sites.is_cut = false;
    sites.hubs[0].revisions.clear();
    (sites, names)
}

#[test]
fn a_link_replaces_the_consumer_of_the_previous_release_once_all_replicas_are_upgraded() {
    // The leader changes before each of the steps.
    for lost in [None, Some("JS_NONE"), Some("DELETE.O.JS_SRC")] {
        let (mut sites, _) = with_older_replica();
        sites.loses = lost;
        sites.run(15);
        sites.loses = None;
        ok(sites.hubs[0].js("STREAM.LEADER.STEPDOWN.S", ""));
        sites.run(20);
        assert_eq!(sites.consumers(), json!(["JS_SRC_N6lXlrSF"]), "{lost:?}");
        assert_eq!((sites.copied(), subjects(&mut sites.edge, "O")), (numbered(1..=4), vec![]));
    }
}

#[test]
fn a_link_that_may_not_delete_its_consumer_keeps_that_one() {
    let (mut sites, names) = with_older_replica();
    sites.loses = Some("CONSUMER.DELETE");
    sites.run(30);
    assert_eq!((sites.consumers(), sites.copied()), (names, numbered(1..=4)));
}

/// Plays publishes, cuts, restarts, and restores on either side. The edge goes back along its present history.
fn play(seed: u64) {
    let mut dice = Dice::new(seed);
    let kinds = [("mirror", "limits"), ("sources", "limits"), ("sources", "workqueue")];
    let (field, retention) = kinds[dice.place(kinds.len())];
    println!("seed {seed}: {field} of {retention}");
    let mut sites = Sites::with_hub(retention, field);
    sites.publish(1);
    sites.run(3);
    // The messages of the edge's present history, and those that the hub's present history must have.
    let (mut history, mut snapshots) = (numbered([1]), Vec::new());
    let (mut of_hub, mut has_restored) = (None, false);
    for _ in 0..14 {
        let (action, is_declared) = (dice.place(9), dice.chance(500_000));
        println!("action {action}, declared: {is_declared}");
        match action {
            0..=2 => {
                let count = 1 + dice.below(20);
                sites.publish(count);
                history.extend(numbered(sites.published + 1 - count..=sites.published));
            }
            3 => sites.is_cut ^= true,
            4 => snapshots.push((disks(&sites.edge), history.clone())),
            5 if !snapshots.is_empty() => {
                snapshots.truncate(1 + dice.place(snapshots.len()));
                let (snapshot, earlier) = snapshots.last().unwrap();
                restore(&mut sites.edge, snapshot, is_declared);
                (history, has_restored) = (earlier.clone(), true);
            }
            6 => sites.hubs[0].restart_as_they_are(),
            // A work queue has removed what a restored hub has lost.
            7 if retention == "limits" => of_hub = Some(disks(&sites.hubs[0])),
            8 => of_hub.iter().for_each(|disks| restore(&mut sites.hubs[0], disks, is_declared)),
            _ => {}
        }
        sites.run(dice.below(8) as u32);
    }
    sites.is_cut = false;
    sites.publish(1);
    history.extend(numbered([sites.published]));
    sites.run(60);
    let copied = sites.copied();
    let missing: Vec<_> = history.iter().filter(|subject| !copied.contains(subject)).collect();
    assert!(missing.is_empty(), "seed {seed}: {missing:?} are missing in {copied:?}");
    assert!(has_restored || copied == history, "seed {seed}: {copied:?}");
    assert!(sites.hubs[0].all_healthy() && sites.edge.all_healthy(), "seed {seed}");
}

#[test]
fn no_reader_passes_over_a_message_whichever_side_is_restored() {
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let first = number("JETWAKE_SEED", 0);
    (first..first + number("JETWAKE_SEEDS", 40)).for_each(play);
}
