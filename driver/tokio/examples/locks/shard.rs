//! The locks of one shard in a redb database. One transaction holds a record's effects, the sessions'
//! changes and the record's index.

use std::path::Path;

use jetwake_tokio::jetwake::bytes::Bytes;
use jetwake_tokio::jetwake::ids::Index;
use jetwake_tokio::jetwake::machine::{DurableMachine, ExportedParts, MachineError, OutputCodec};
use jetwake_tokio::jetwake::machine::{SessionCapacity, SessionOutput, SessionTable};
use redb::{Database, ReadableDatabase, ReadableTable, Table, TableDefinition, WriteTransaction};
use serde::{Deserialize, Serialize};

type Result<T> = std::result::Result<T, MachineError>;

const OWNERS: TableDefinition<'_, &str, &str> = TableDefinition::new("owners");
const SESSIONS: TableDefinition<'_, u64, Vec<u8>> = TableDefinition::new("sessions");
/// The index of the last record, and the number of grants.
const COUNTERS: TableDefinition<'_, (), (u64, u64)> = TableDefinition::new("counters");

#[derive(Serialize, Deserialize)]
pub(crate) enum Order {
    Take { lock: String, owner: String },
    Release { lock: String, owner: String },
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// The fencing token, which grows with each grant.
    Granted(u64),
    HeldBy(String),
    Released,
    Invalid,
}

pub(crate) struct Shard {
    database: Database,
    opened_at: Index,
    grants: u64,
    sessions: SessionTable<Answer>,
}

impl Shard {
    pub(crate) fn open(directory: &Path) -> Result<Self> {
        let database = Database::create(directory.join("redb"))?;
        let (transaction, mut rows) = (database.begin_write()?, Vec::new());
        transaction.open_table(OWNERS)?;
        let (index, grants) =
            transaction.open_table(COUNTERS)?.get(())?.map_or((0, 0), |it| it.value());
        for row in transaction.open_table(SESSIONS)?.iter()? {
            rows.push(row.map(|(key, value)| (key.value(), value.value()))?);
        }
        transaction.commit()?;
        Ok(Self {
            database,
            opened_at: Index::new(index),
            grants,
            sessions: SessionTable::from_rows(rows)?,
        })
    }

    fn commit(
        &self,
        transaction: WriteTransaction,
        index: Index,
        changes: impl Iterator<Item = (u64, Option<Vec<u8>>)>,
    ) -> Result<()> {
        let mut sessions = transaction.open_table(SESSIONS)?;
        for (key, row) in changes {
            match row {
                Some(row) => sessions.insert(key, row)?,
                None => sessions.remove(key)?,
            };
        }
        drop(sessions);
        transaction.open_table(COUNTERS)?.insert((), (index.get(), self.grants))?;
        Ok(transaction.commit()?)
    }
}

fn apply(owners: &mut Table<'_, &str, &str>, grants: &mut u64, entry: &[u8]) -> Result<Answer> {
    let Ok(order) = serde_json::from_slice(entry) else { return Ok(Answer::Invalid) };
    let (Order::Take { lock, owner } | Order::Release { lock, owner }) = &order;
    if let Some(other) = owners.get(&**lock)?.filter(|it| it.value() != owner) {
        return Ok(Answer::HeldBy(other.value().into()));
    }
    if matches!(order, Order::Release { .. }) {
        return Ok(owners.remove(&**lock)?.map_or(Answer::Invalid, |_| Answer::Released));
    }
    owners.insert(&**lock, &**owner)?;
    *grants += 1;
    Ok(Answer::Granted(*grants))
}

impl DurableMachine for Shard {
    type Output = SessionOutput<Answer>;

    fn durable_index(&self) -> Index {
        self.opened_at
    }

    fn apply_record(&mut self, index: Index, entries: &[Bytes]) -> Result<Vec<Self::Output>> {
        let transaction = self.database.begin_write()?;
        let (mut owners, grants) = (transaction.open_table(OWNERS)?, &mut self.grants);
        let outputs =
            self.sessions.apply_record(index, entries, move |it| apply(&mut owners, grants, it))?;
        self.commit(transaction, index, self.sessions.changes()).map(|()| outputs)
    }

    fn export(&self) -> Result<ExportedParts> {
        let mut owners = Vec::new();
        for row in self.database.begin_read()?.open_table(OWNERS)?.iter()? {
            owners.push(row.map(|(lock, owner)| [lock, owner].map(|it| it.value().to_owned()))?);
        }
        let snapshot = serde_json::to_vec(&(self.grants, &self.sessions, owners))?;
        Ok(Box::new([Ok(snapshot.into())].into_iter()))
    }

    fn import(&mut self, index: Index, buffer: &mut Vec<u8>, _: bool, last: bool) -> Result<()> {
        if !last {
            return Ok(());
        }
        let owners: Vec<[String; 2]>;
        (self.grants, self.sessions, owners) = serde_json::from_slice(buffer)?;
        let transaction = self.database.begin_write()?;
        transaction.delete_table(SESSIONS)?;
        transaction.delete_table(OWNERS)?;
        let mut table = transaction.open_table(OWNERS)?;
        owners
            .iter()
            .try_for_each(move |[lock, owner]| table.insert(&**lock, &**owner).map(drop))?;
        self.commit(transaction, index, self.sessions.rows().map(|(key, row)| (key, Some(row))))
    }

    fn session_capacity(&self) -> Option<SessionCapacity> {
        Some(SessionCapacity::new(10_000))
    }

    fn output_codec() -> Option<OutputCodec<Self::Output>> {
        Some(OutputCodec::serde())
    }

    /// Returns the owner of a lock, as JSON.
    fn answer_query(&self, lock: &[u8]) -> Result<Vec<u8>> {
        let owner =
            self.database.begin_read()?.open_table(OWNERS)?.get_owned(str::from_utf8(lock)?)?;
        Ok(serde_json::to_vec(&owner.as_ref().map(|it| it.value()))?)
    }
}
