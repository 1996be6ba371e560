//! The stored forms of sessions, and of their outputs.

use std::collections::BTreeMap;
use std::fmt::Debug;

use bytes::Bytes;
use jetwake::ids::Index;
use jetwake::machine::{DurableMachine, OutputCodec, RestoreError, StateMachine};
use jetwake::machine::{SessionId, SessionOutput, SessionTable, Sessions};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::adapter::Lines;

fn apply<M: DurableMachine>(machine: &mut M, entries: &[Bytes]) -> Vec<M::Output> {
    machine.apply_record(Index::new(1), entries).unwrap()
}

fn export(machine: &impl DurableMachine) -> Vec<u8> {
    machine.export().unwrap().flat_map(Result::unwrap).collect()
}

/// Imports a snapshot one byte at a time.
fn import<M: DurableMachine>(mut machine: M, snapshot: &[u8]) -> M {
    let mut buffer = Vec::new();
    for (at, byte) in snapshot.iter().enumerate() {
        buffer.push(*byte);
        machine.import(Index::new(1), &mut buffer, at == 0, at + 1 == snapshot.len()).unwrap();
    }
    machine
}

/// An opening as a leader logs it.
fn opening(capacity: u8) -> Bytes {
    [&b"\xffsession1"[..], &[0; 8], &[capacity], &[0; 7], b"\xffopen2", &[7; 8]].concat().into()
}

#[test]
fn the_entries_and_snapshots_of_release_0_2_0_keep_their_results() {
    use SessionOutput::{Applied, Expired, Opened};
    /// That release wrote this after the entries below.
    const SNAPSHOT: &[u8] =
        b"\xffsession1\n\0\0\0\0\0\0\0\x06\x02\x01\x06\x01\x05\x01\x04\x04\0x\n";
    let (open, entry) = (|| SessionId::OPEN, |id, serial| SessionId(id).entry(serial, b"x"));
    let mut replayed = Sessions::new(Lines::default(), 2);
    let outputs =
        apply(&mut replayed, &[open(), open(), entry(1, 5), open(), entry(2, 1), entry(1, 5)]);
    let [one, two, four] = [1, 2, 4].map(|id| Opened(SessionId(id)));
    assert_eq!(outputs, [one, two, Applied(1), four, Expired, Applied(1)]);

    let mut restored = import(Sessions::new(Lines::default(), 9), SNAPSHOT);
    assert_eq!(restored, replayed);
    // From the first logged capacity on, the replicas' own have no effect.
    let later = [opening(3), entry(1, 5), open(), entry(4, 1)];
    let outputs = apply(&mut restored, &later);
    assert_eq!(outputs, apply(&mut replayed, &later));
    assert!(
        matches!(
            outputs[..],
            [Opened(_), Applied(1), Opened(SessionId(3789057388221292)), Expired]
        ),
        "{outputs:?}"
    );
    assert_eq!(import(Sessions::new(Lines::default(), 1), &export(&restored)), replayed);
}

/// Returns one output, and then panics.
struct Once<O>(Option<O>);

impl<O> StateMachine for Once<O> {
    type Output = O;

    fn apply(&mut self, _: Index, _: &[u8]) -> O {
        self.0.take().expect("the entry is applied once")
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _: &[u8]) -> Result<(), RestoreError> {
        Ok(())
    }
}

fn repeated_after_a_snapshot<O: Clone + Serialize + DeserializeOwned>(
    output: &O,
) -> [SessionOutput<O>; 2] {
    [SessionId::OPEN, opening(1)].map(|open| {
        let mut sessions = Sessions::new(Once(Some(output.clone())), 1);
        apply(&mut sessions, &[open]);
        let entry = [sessions.sessions().next().unwrap().entry(1, b"")];
        apply(&mut sessions, &entry);
        apply(&mut import(Sessions::new(Once(None), 1), &export(&sessions)), &entry).remove(0)
    })
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Unit,
    Newtype(Option<Option<()>>),
    Tuple(char, f32),
    Struct {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        skipped: Option<u8>,
        id: SessionId,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Outer {
    Flat {
        #[serde(flatten)]
        rest: BTreeMap<String, Shape>,
    },
    #[serde(untagged)]
    Bare((Shape, std::net::IpAddr)),
}

#[test]
fn a_snapshot_keeps_any_output() {
    fn check<O: Clone + Debug + PartialEq + Serialize + DeserializeOwned>(output: O) {
        assert_eq!(
            repeated_after_a_snapshot(&output),
            [(); 2].map(|()| SessionOutput::Applied(output.clone()))
        );
    }
    check(json!({ "a": [1, -2, 0.5, null, true, "text"] }));
    check((u128::MAX, i128::MIN, f64::INFINITY, Bytes::from("\0"), BTreeMap::from([((1, 2), ())])));
    let id = SessionId(0);
    for shape in [
        Shape::Unit,
        Shape::Newtype(Some(None)),
        Shape::Tuple('é', 0.1),
        Shape::Struct { skipped: None, id },
    ] {
        check(Outer::Bare((shape.clone(), [127, 0, 0, 1].into())));
        check(Outer::Flat { rest: [("key".into(), shape.clone())].into() });
        check(shape);
    }
    let deep = (0..300).fold(Value::Null, |inner, _| json!([inner]));
    assert_eq!(repeated_after_a_snapshot(&deep), [SessionOutput::Expired, SessionOutput::Expired]);
}

#[test]
fn an_output_keeps_its_bytes_and_no_prefix_of_them_decodes() {
    let codec = OutputCodec::serde();
    let bytes = codec.encode(&Shape::Struct { skipped: Some(1), id: SessionId(2) }).unwrap();
    assert_eq!(
        bytes,
        b"\x0f\x09\x06Struct\x0f\x09\x07skipped\x0c\x02\x01\x09\x02id\x0d\x02\x02\x10\x10"
    );
    assert!((0..bytes.len()).all(|end| codec.decode(&bytes[..end]).is_err()));
}

#[test]
fn the_changed_rows_restore_a_table_after_each_record() {
    let (mut table, mut rows, mut dice) =
        (SessionTable::new(), BTreeMap::new(), jetwake_sim::Dice::new(1));
    for index in 1..200 {
        let entries = [(); 3].map(|()| match table.sessions().nth(dice.place(4)) {
            Some(session) => session.entry(index / 3, b""),
            None => opening(dice.below(5) as u8),
        });
        table.apply_record(Index::new(index), &entries, |_| Ok(index)).unwrap();
        rows.extend(table.changes());
        let stored = rows.iter().filter_map(|(key, row)| Some((*key, row.as_ref()?)));
        assert_eq!(SessionTable::from_rows(stored).unwrap(), table);
    }
    assert!(
        SessionTable::<u64>::from_rows([(7, [3, 0, 0, 0, 0])])
            .unwrap_err()
            .to_string()
            .contains("row 7")
    );
}
