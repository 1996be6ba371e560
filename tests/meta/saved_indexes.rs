//! A start with a saved index leads to the same stream as one without it, and reads less.

use std::collections::BTreeMap;

use jetwake::command::{Answer, PageOperation};
use jetwake::config::GroupKind;
use jetwake::event::Request;
use jetwake::ids::Sequence;
use jetwake::internals::Random;
use jetwake::time::{Duration, Time};
use jetwake::{Command, Event, GroupId};
use jetwake_disk::internals::simulation::SimulatedDisk;
use serde_json::{Value, json};

use crate::cluster::{Cluster, Hooks};

const SECOND: Duration = Duration::from_secs(1);
const GROUP: GroupId = GroupId(0);
const RESIDENT: u64 = 3000;

type Files = BTreeMap<String, Vec<u8>>;
type Single = Cluster<OnEngine>;

/// The real engine, and the lowest sequence whose summary the node has read from it.
#[derive(Default)]
struct OnEngine {
    engine: Option<SimulatedDisk>,
    read_from: Option<u64>,
    corrupts_pages: bool,
    page_arrives: Time,
}

impl Hooks for OnEngine {
    const BATCHES: bool = true;

    fn intercept(single: &mut Single, at: usize, command: Command) -> Option<Command> {
        match command {
            Command::Answer { .. } => return Some(command),
            Command::ReadSummaries { first, .. } => {
                single.read_from = single.read_from.into_iter().chain([first.get()]).min();
            }
            Command::Page { operation: PageOperation::Save(_), .. } => {
                assert!(single.page_arrives <= single.now, "a page is on its way")
            }
            _ => {}
        }
        let engine = single.engine.as_mut()?;
        engine.execute(command);
        engine.commit();
        for mut event in engine.events() {
            let Event::PageRead { page, .. } = &mut event else {
                single.queue(at, event);
                continue;
            };
            if single.corrupts_pages {
                page.clear();
            }
            single.page_arrives = single.now + SECOND / 50;
            single.queue_after(SECOND / 50, at, event);
        }
        None
    }
}

fn start(settings: &Value, files: &Files, now: Time) -> Single {
    let mut config =
        json!({"name": "S", "subjects": ["s.*"], "storage": "file", "allow_msg_ttl": true});
    config.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
    let kind = GroupKind::Stream(serde_json::from_str(&config.to_string()).unwrap());
    let mut single = Single::stopped(1, [("S".into(), kind)]);
    single.servers[0].setup.options.resident_messages = RESIDENT;
    // The engine alone keeps none.
    single.servers[0].setup.disk.generations = false;
    let name = single.servers[0].config.groups[0].name.clone();
    let (engine, mut opened) =
        SimulatedDisk::start(files, 1 << 17, 1, jetwake::ids::PeerId::from_name("n1"), &[name])
            .unwrap();
    (single.engine, single.now) = (Some(engine), now);
    single.create_node(0);
    single.queue(0, Event::Opened { group: GROUP, disk: opened.remove(0) });
    single.wait(SECOND * 10);
    single
}

fn stop(mut single: Single) -> (Files, Time) {
    call(&mut single, Request::Snapshot);
    (single.engine.take().unwrap().stop(), single.now)
}

fn call(single: &mut Single, request: Request) -> Value {
    let id = single.ask(0, GROUP, request);
    assert!(single.wait_within(SECOND * 5, |it| it.answers.contains_key(&id)));
    let Answer::Json(json) = &single.answers[&id] else { panic!("no JSON") };
    serde_json::from_slice(json).unwrap()
}

fn publish(subject: &str, field: &str, length: usize) -> Request {
    let header =
        if field.is_empty() { String::new() } else { format!("NATS/1.0\r\n{field}\r\n\r\n") };
    let subject = format!("s.{subject}").into();
    Request::Publish { subject, header: header.into(), payload: vec![0; length].into() }
}

fn purge(filter: &'static str, before: u64) -> Request {
    Request::Purge { filter: filter.into(), before: Sequence::new(before), keep: 0 }
}

fn delete(sequence: u64, no_erase: bool) -> Request {
    Request::Delete { sequence: Sequence::new(sequence), no_erase }
}

/// A stream with 20,000 messages, of which number 9,000 has a header field and its own subject.
fn filled(settings: &Value, field: &str) -> Single {
    let now = Time::from_nanos(1_767_225_600_000_000_000);
    let (mut single, mut random) = (start(settings, &Files::new(), now), Random::new(1));
    for number in 1..=20_000 {
        let request = match number {
            9000 => publish("secret", field, 1),
            _ => publish(&random.below(40).to_string(), "", random.below(9)),
        };
        single.queue_request(0, GROUP, request);
        if number % 500 == 0 {
            single.wait(SECOND / 2);
        }
    }
    single
}

/// Starts on the files with and without their saved index, and compares what clients see. Returns the
/// sequence from which the first start has read.
fn compare(settings: &Value, (files, now): (Files, Time)) -> u64 {
    let mut without = files.clone();
    without.retain(|name, _| !name.ends_with(".saved"));
    let [with, without] = [files, without].map(|files| {
        let (mut single, mut seen) = (start(settings, &files, now), Vec::new());
        for request in [
            publish("1", "Nats-Expected-Last-Msg-Id: none", 1),
            publish("1", "Nats-Msg-Id: 1", 1),
            publish("2", "Nats-Expected-Last-Subject-Sequence: 1", 1),
            publish("new", "", 1),
            purge("s.3", 0),
            purge("*.4", 15_000),
            purge("", 19_000),
        ] {
            seen.extend([
                call(&mut single, request),
                call(&mut single, Request::Info)["state"].take(),
            ]);
            single.wait(SECOND * 30);
        }
        assert!(seen[1]["messages"].as_u64() > Some(100), "{}", seen[1]);
        seen.iter_mut()
            .for_each(|it| it.as_object_mut().unwrap().retain(|key, _| !key.ends_with("_ts")));
        (seen, single.read_from.unwrap())
    });
    assert_eq!(with.0, without.0);
    with.1
}

#[test]
fn a_start_reads_only_the_messages_after_the_saved_index_and_those_with_ids_or_ttls() {
    let recent = 20_000 - RESIDENT..=20_000;
    for (settings, field, last_request, read_from) in [
        (json!({}), "", Request::Info, recent.clone()),
        (json!({}), "", purge("s.7", 0), recent.clone()),
        (json!({}), "", delete(9000, true), recent.clone()),
        (json!({}), "", delete(20_000, true), recent.clone()),
        (json!({"max_msgs": 15_000}), "", Request::Info, recent.clone()),
        (json!({"max_msgs_per_subject": 300}), "", Request::Info, recent.clone()),
        (json!({"max_age": 140_000_000_000_u64}), "", Request::Info, recent),
        (json!({}), "Nats-Msg-Id: 1", Request::Info, 9000..=9000),
        (json!({}), "Nats-TTL: 60", Request::Info, 9000..=9000),
        (json!({"max_age": 140_000_000_000_u64}), "Nats-TTL: never", Request::Info, 9000..=9000),
        (json!({"allow_msg_schedules": true}), "", Request::Info, 1..=1),
    ] {
        let case = format!("{settings} {field} {last_request:?}");
        let mut single = filled(&settings, field);
        assert!(call(&mut single, last_request)["error"].is_null(), "{case}");
        let first = compare(&settings, stop(single));
        assert!(read_from.contains(&first), "{case}: read from {first}");
    }
}

#[test]
fn a_start_does_without_files_that_are_damaged_or_of_another_store() {
    let settings = json!({});
    let [(files, now), (other, _)] = ["", "Other: 1"].map(|it| stop(filled(&settings, it)));
    let damages: [&dyn Fn(&mut Files); 6] = [
        &|files| files.get_mut("0.saved").unwrap()[100] ^= 1,
        &|files| files.get_mut("0.saved").unwrap()[15] ^= 1,
        &|files| files.get_mut("0.pages").unwrap()[100] ^= 1,
        &|files| drop(files.remove("0.pages")),
        &|files| files.extend(other.clone().into_iter().filter(|it| it.0.starts_with("0."))),
        &|files| files.retain(|name, _| !name.starts_with("0000000002")),
    ];
    for damage in damages {
        let mut files = files.clone();
        damage(&mut files);
        assert_eq!(compare(&settings, (files, now)), 1);
    }
}

#[test]
fn a_start_takes_the_removed_messages_from_the_saved_index_in_steps() {
    let mut single = filled(&json!({}), "");
    call(&mut single, purge("", 4000));
    single.wait(SECOND * 2);
    call(&mut single, purge("", 6500));
    let (files, now) = stop(single);
    let (_, removed) = start(&json!({}), &files, now).most_work;
    assert!((500..=1024).contains(&removed), "{removed}");
}

#[test]
fn a_save_waits_for_the_pages_that_are_being_read() {
    for before in [4500, 6500, 8500] {
        let mut single = filled(&json!({}), "");
        single.wait(SECOND * 2);
        call(&mut single, purge("", before));
        single.wait(SECOND * 2);
        assert_eq!(compare(&json!({}), stop(single)), 20_000);
    }
}

#[test]
fn a_page_that_halts_the_stream_is_not_loaded_again() {
    let mut single = filled(&json!({}), "");
    single.corrupts_pages = true;
    single.ask(0, GROUP, delete(9000, true));
    single.wait(SECOND);
    assert_eq!(compare(&json!({}), stop(single)), 1);
}

#[test]
fn an_erased_subject_leaves_the_saved_index() {
    let settings = json!({});
    let has_secret =
        |files: &Files| Some(files.get("0.saved")?.windows(6).any(|it| it == b"secret"));
    let (files, now) = stop(filled(&settings, ""));
    assert_eq!(has_secret(&files), Some(true));
    for (request, seconds, expected) in [
        (delete(9000, false), 1, None),
        (delete(9000, false), 70, Some(false)),
        (purge("", 0), 70, None),
    ] {
        let mut single = start(&settings, &files, now);
        call(&mut single, request);
        single.wait(SECOND * seconds);
        assert_eq!(has_secret(&stop(single).0), expected);
    }
}
