//! Situations of nats-server's own tests, played by a stream's replicas: each test has the name of
//! nats-server's in snake case, and says what is different here. `docs/parity.md` lists them.

mod batch_records;
mod batch_rules;
mod batches;
mod catchups;
mod counters;
mod dedupe;
mod expectations;
mod lifetimes;
mod limits;
mod markers;
mod removals;
mod schedules;

use jetwake::wire::StorageType;

/// Both kinds of storage, in which nats-server plays most of its tests.
const STORAGES: [StorageType; 2] = [StorageType::File, StorageType::Memory];
