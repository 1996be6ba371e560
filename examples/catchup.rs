//! An empty replica catches up with a stream, without a node or Raft. The network loses a message.

use std::collections::BTreeMap;

use jetwake::bytes::Bytes;
use jetwake::catchup::{Config, Follower, Leader, Snapshot, Status};
use jetwake::command::StoreChange;
use jetwake::event::{Opened, StoredMessage};
use jetwake::ids::{ByteCount, Index, PeerId, Sequence, Term};
use jetwake::wire::{StreamMessageView, StreamState};
use jetwake::{Command, Event, GroupName, Time};

type Store = BTreeMap<Sequence, Bytes>;

/// Performs a disk command, and returns its completion.
fn perform(store: &mut Store, command: Command) -> Option<Event> {
    match command {
        Command::Read { id, first, last, messages, .. } => {
            let mut found = store
                .range(first..=last)
                .map(|(&sequence, record)| StoredMessage { sequence, record: record.clone() });
            let messages = found.by_ref().take(messages).collect();
            Some(Event::Read { load: id, messages, next: found.next().map(|it| it.sequence) })
        }
        // A store that survives a restart performs every kind of change, as `memory::Store` does.
        Command::Store { id, change, .. } => {
            if let StoreChange::Messages { block, places } = change {
                for place in places {
                    let record = &block[place.offset as usize..][..place.length as usize];
                    store.insert(place.sequence, block.slice_ref(record));
                }
            }
            Some(Event::Stored { through: id })
        }
        Command::SyncStore { group, through } => Some(Event::StoreSynced { group, through }),
        _ => None,
    }
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (mut original, mut replica) = (Store::new(), Store::new());
    let order = StreamMessageView { subject: b"orders", timestamp: 1, ..Default::default() };
    for sequence in (1..=1000).map(Sequence::new) {
        original.insert(sequence, StreamMessageView { sequence, ..order }.to_bytes()?);
    }
    let sizes = original.iter().map(|(at, record)| (*at, ByteCount::new(record.len() as u64)));
    let state = StreamState::of_messages(sizes, Sequence::new(1000))?;
    let snapshot = Snapshot::new(Index::new(7), Term::new(1), state);

    let (name, [n1, n2]) = (GroupName::new("ORDERS")?, ["n1", "n2"].map(PeerId::from_name));
    let (mut now, mut sent, empty) = (Time::ZERO, 0, Opened::default());
    let mut follower = Follower::new(now, Config::new(&name, n2, &[n1], 2), &empty, &snapshot)?;
    let mut leader = Leader::new(Config::new(&name, n1, &[n2], 1), snapshot)?;
    follower.set_leader(now, Some(n1));

    while follower.status() == Status::CatchingUp {
        if let Some(command) = follower.poll() {
            if let Command::Send { subject, reply, payload, .. } = command {
                leader.handle(now, Event::Received { from: Some(n2), subject, reply, payload });
            } else if let Some(event) = perform(&mut replica, command) {
                follower.handle(now, event);
            }
        } else if let Some(command) = leader.poll() {
            if let Command::Send { subject, reply, payload, .. } = command {
                let event = Event::Received { from: Some(n1), subject, reply, payload };
                sent += 1;
                if sent != 600 {
                    follower.handle(now, event);
                }
            } else if let Some(event) = perform(&mut original, command) {
                leader.handle(now, event);
            }
        } else {
            // A real driver sleeps until then, or until a message or a completion arrives.
            let deadlines = follower.deadline().into_iter().chain(leader.deadline());
            now = now.max(deadlines.min().expect("the follower retries"));
            follower.handle(now, Event::DeadlineReached);
            leader.handle(now, Event::DeadlineReached);
        }
    }
    assert_eq!(follower.status(), Status::Done);
    assert!(replica == original, "the replica has the same messages");
    println!("the replica has {} messages, for which the leader sent {sent}", replica.len());
    Ok(())
}
