//! JSON fields of a newer server pass through an older reader, in every object.

use crate::{formats, golden};
use std::collections::BTreeSet;

use bytes::Bytes;
use jetwake::limits::Limits;
use jetwake::wire::{ConsumerAssignment, MetaSnapshot, MetaStream, StreamAssignment, s2};

const NEWER: &str = r#""new":{"a":[1, "\u003c"]},"newer":null"#;

/// Objects whose keys are data, and no fields.
const MAPS: [&str; 4] = ["metadata", "subjects", "pending", "redelivered"];

/// Where each object of a document ends, and the last text before it: its name, if it has one.
fn objects(document: &str) -> Vec<(usize, &str)> {
    let (mut objects, mut open) = (Vec::new(), Vec::new());
    let (mut text, mut begun, mut escaped) = ("", None, false);
    for (place, byte) in document.bytes().enumerate() {
        match (begun, byte) {
            _ if escaped => escaped = false,
            (Some(_), b'\\') => escaped = true,
            (Some(start), b'"') => (text, begun) = (&document[start..place], None),
            (None, b'"') => begun = Some(place + 1),
            (None, b'{') => open.push(text),
            (None, b'}') => objects.extend(open.pop().map(|name| (place, name))),
            _ => {}
        }
    }
    objects
}

/// The names of the objects that lose newer fields when the document is read and written `again`.
fn losing(document: &str, again: impl Fn(&Bytes) -> Bytes) -> Vec<&str> {
    let loses = |end: usize| {
        let (before, rest) = document.split_at(end);
        let comma = if before.ends_with('{') { "" } else { "," };
        let newer = Bytes::from([before, comma, NEWER, rest].concat());
        again(&newer) != newer
    };
    let objects = objects(document).into_iter().filter(|(_, name)| !MAPS.contains(name));
    objects.filter(|(end, _)| loses(*end)).map(|(_, name)| name).collect()
}

#[test]
fn every_object_of_every_message_keeps_them() {
    let vectors = golden::FILES.iter().chain(&["json"]).flat_map(|file| golden::vectors(file));
    let vectors = vectors.map(|vector| (formats::of(&vector), vector.bytes));
    let others = formats::others().into_iter().map(|(name, bytes)| (formats::named(name), bytes));
    let (limits, mut tried, mut lost) = (Limits::default(), BTreeSet::new(), BTreeSet::new());
    for (format, bytes) in vectors.chain(others) {
        // Servers send configurations within other messages only; that op is our own.
        if ["stream_config", "consumer_config", "stream_op"].contains(&format.name) {
            continue;
        }
        let Ok(once) = (format.again)(&bytes, &limits) else { continue };
        let document = str::from_utf8(&once).unwrap_or_default();
        if document.trim_start_matches(|op: char| op < ' ').starts_with(['{', '[']) {
            let again = |bytes: &Bytes| (format.again)(bytes, &limits).expect(format.name);
            lost.extend(
                losing(document, again).iter().map(|name| format!("{}: {name}", format.name)),
            );
            tried.insert(format.name);
        }
    }
    assert!(lost.is_empty(), "{lost:#?}");
    assert_eq!(tried.len(), 16, "{tried:?}");
}

#[test]
fn a_snapshot_of_the_meta_group_keeps_them_except_in_client_info() {
    let (vectors, limits) = (golden::vectors("json"), Limits::default());
    let mut messages = vectors.iter().map(|vector| &vector.bytes);
    let stream = messages.find_map(|bytes| StreamAssignment::decode(bytes, &limits).ok());
    let consumers = messages.filter_map(|bytes| ConsumerAssignment::decode(bytes, &limits).ok());
    let consumers: Vec<_> = consumers.filter(|consumer| consumer.state.is_some()).take(1).collect();
    assert_eq!(consumers.len(), 1);
    let stream = MetaStream { stream: stream.expect("a vector"), consumers };
    let document = MetaSnapshot { streams: vec![stream] }.document();
    let lost = losing(str::from_utf8(&document).expect("JSON"), |document| {
        let block = s2::encode_block(document).expect("it fits").into();
        MetaSnapshot::decode(&block, &limits).expect("a snapshot").document().freeze()
    });
    // Of a client nats-server's snapshots have three fields, and no others, which may be credentials.
    assert_eq!(lost, ["client", "client"]);
}
