//! The formats of state machines: outputs, and the entries, rows and snapshots of sessions.

use bytes::Bytes;
use jetwake::ids::Index;
use jetwake::internals::addresses::Addresses;
use jetwake::machine::{Directory, DurableMachine, OutputCodec};
use jetwake::machine::{SessionId, SessionOutput, SessionTable, Sessions};
use serde_json::Value;

type Machine = Sessions<Directory>;

/// Takes the input as an output, as addresses and as a snapshot, and its lines as rows and as entries.
/// Whatever is accepted must be the same after it is written and read again.
pub fn state_machine(input: &[u8]) {
    let codec = OutputCodec::<SessionOutput<Value>>::serde();
    if let Ok(output) = codec.decode(input) {
        let encoded = codec.encode(&output).expect("a decoded value can be encoded");
        assert_eq!(codec.decode(&encoded).ok(), Some(output));
    }

    let passed_on = |copy: &[u8]| {
        let mut addresses = Addresses::default();
        addresses.follow(&Directory::default());
        addresses.receive(copy).then(|| addresses.copy())?
    };
    if let Some(copy) = passed_on(input) {
        assert_eq!(passed_on(&copy), Some(copy));
    }

    let lines: Vec<_> = input.split(|byte| *byte == b'\n').map(Bytes::copy_from_slice).collect();
    if let Ok(table) = SessionTable::<Value>::from_rows((0..).zip(&lines)) {
        assert_eq!(SessionTable::from_rows(table.rows()).ok(), Some(table));
    }

    let restored = import(input, usize::MAX);
    assert_eq!(import(input, 1 + input.len() % 7), restored, "the parts' size matters");
    let mut machine = restored.unwrap_or_else(|| Sessions::new(Directory::default(), 2));
    for entries in [&lines[..], &[SessionId::OPEN]] {
        let outputs = machine.apply_record(Index::new(1), entries).expect("no entry halts it");
        assert_eq!(outputs.len(), entries.len());
        let parts: Result<Vec<_>, _> = machine.export().and_then(Iterator::collect);
        let snapshot = parts.expect("a state in memory can be exported").concat();
        assert_eq!(import(&snapshot, usize::MAX).as_ref(), Some(&machine));
    }
}

/// Restores a snapshot that arrives in parts of this size.
fn import(snapshot: &[u8], size: usize) -> Option<Machine> {
    let (mut machine, mut buffer) = (Sessions::new(Directory::default(), 2), Vec::new());
    let count = snapshot.chunks(size).len();
    for (at, part) in snapshot.chunks(size).enumerate() {
        buffer.extend_from_slice(part);
        machine.import(Index::ZERO, &mut buffer, at == 0, at + 1 == count).ok()?;
    }
    Some(machine)
}
