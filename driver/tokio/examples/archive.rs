//! An archive of documents in a redb database, which may be far larger than the memory. Start each
//! server with its settings file:
//!
//!     cargo run --example archive -- n1.toml
//!
//! Type `put TEXT`, `get NUMBER` or `status` into any of them. A restart applies only the records that
//! the database does not hold.

use std::path::Path;

use jetwake_tokio::embed::{Builder, MachineHandle};
use jetwake_tokio::jetwake::bytes::Bytes;
use jetwake_tokio::jetwake::ids::Index;
use jetwake_tokio::jetwake::machine::{DurableMachine, ExportedParts, MachineError};
use jetwake_tokio::settings::ServerConfig;
use redb::{
    Database, Durability, ReadableDatabase, ReadableTable, ReadableTableMetadata, Table,
    TableDefinition,
};

type Result<T> = std::result::Result<T, MachineError>;

const DOCUMENTS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("documents");
/// The documents of a snapshot that is not complete yet.
const INCOMING: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("incoming");
/// The index of the last record in `DOCUMENTS`.
const APPLIED: TableDefinition<'_, (), u64> = TableDefinition::new("applied");
/// The bytes between two fsyncs. They only shorten a restart, because the log has every record.
const SYNC_AFTER: usize = 4 << 20;

struct Archive {
    database: Database,
    opened_at: Index,
    unsynced: usize,
    /// The documents that this process has taken from records, and from snapshots.
    applied: u64,
    imported: u64,
}

impl Archive {
    fn open(directory: &Path) -> Result<Self> {
        let database =
            Database::builder().set_cache_size(4 << 20).create(directory.join("redb"))?;
        let transaction = database.begin_write()?;
        transaction.open_table(DOCUMENTS)?;
        let index = transaction.open_table(APPLIED)?.get(())?.map_or(0, |index| index.value());
        transaction.commit()?;
        Ok(Self { database, opened_at: Index::new(index), unsynced: 0, applied: 0, imported: 0 })
    }

    /// Begins a transaction that writes about this many bytes.
    fn begin(&mut self, bytes: usize) -> Result<redb::WriteTransaction> {
        let mut transaction = self.database.begin_write()?;
        self.unsynced += bytes + 4096;
        if self.unsynced < SYNC_AFTER {
            transaction.set_durability(Durability::None)?;
        } else {
            transaction.set_quick_repair(true);
            self.unsynced = 0;
        }
        Ok(transaction)
    }

    fn get(&self, number: u64) -> Result<String> {
        let document = self.database.begin_read()?.open_table(DOCUMENTS)?.get_owned(number)?;
        Ok(String::from_utf8_lossy(document.ok_or("no such document")?.value()).into())
    }

    fn status(&self) -> Result<String> {
        let documents = self.database.begin_read()?.open_table(DOCUMENTS)?.len()?;
        Ok(format!("{documents} documents, {} applied, {} imported", self.applied, self.imported))
    }
}

fn append(table: &mut Table<'_, u64, &[u8]>, document: &[u8]) -> Result<u64> {
    let number = table.len()?;
    table.insert(number, document)?;
    Ok(number)
}

impl DurableMachine for Archive {
    /// The document's number.
    type Output = u64;

    fn durable_index(&self) -> Index {
        self.opened_at
    }

    fn apply_record(&mut self, index: Index, entries: &[Bytes]) -> Result<Vec<u64>> {
        let transaction = self.begin(entries.iter().map(Bytes::len).sum())?;
        let mut table = transaction.open_table(DOCUMENTS)?;
        let numbers = entries.iter().map(|it| append(&mut table, it)).collect::<Result<_>>()?;
        drop(table);
        transaction.open_table(APPLIED)?.insert((), index.get())?;
        transaction.commit()?;
        self.applied += entries.len() as u64;
        Ok(numbers)
    }

    fn export(&self) -> Result<ExportedParts> {
        // The range keeps its read transaction, which later records do not change.
        let documents = self.database.begin_read()?.open_table(DOCUMENTS)?.range_owned(0..)?;
        Ok(Box::new(documents.map(|item| {
            let (_, document) = item?;
            let length = u32::try_from(document.value().len())?;
            Ok([&length.to_le_bytes(), document.value()].concat().into())
        })))
    }

    fn import(
        &mut self,
        index: Index,
        buffer: &mut Vec<u8>,
        first: bool,
        last: bool,
    ) -> Result<()> {
        let transaction = self.begin(if last { SYNC_AFTER } else { buffer.len() })?;
        if first {
            transaction.delete_table(INCOMING)?;
        }
        let (mut table, mut rest) = (transaction.open_table(INCOMING)?, &buffer[..]);
        while let Some((length, after)) = rest.split_first_chunk()
            && let Some((document, after)) =
                after.split_at_checked(u32::from_le_bytes(*length) as _)
        {
            append(&mut table, document)?;
            (rest, self.imported) = (after, self.imported + 1);
        }
        drop(table);
        buffer.drain(..buffer.len() - rest.len());
        if last {
            if !buffer.is_empty() {
                return Err("the snapshot ends within a document".into());
            }
            transaction.delete_table(DOCUMENTS)?;
            transaction.rename_table(INCOMING, DOCUMENTS)?;
            transaction.open_table(APPLIED)?.insert((), index.get())?;
        }
        Ok(transaction.commit()?)
    }
}

async fn execute(archive: &MachineHandle<Archive>, line: &str) -> Result<String> {
    match line.split_once(' ').unwrap_or((line, "")) {
        ("put", text) => Ok(archive.propose(text.to_owned()).await?.to_string()),
        ("get", number) => {
            let number = number.parse()?;
            archive.read(move |archive| archive.get(number)).await?
        }
        ("status", "") => archive.read(Archive::status).await?,
        _ => Err("expected: put TEXT, get NUMBER, or status".into()),
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let file = std::env::args().nth(1).ok_or("usage: archive SETTINGS_FILE")?;
    let mut builder = Builder::new(ServerConfig::read(file.as_ref())?);
    let archive = builder.machine_on_thread("archive", |it| Archive::open(&it.directory()?))?;
    let server = builder.start().await?;

    // Reading the terminal blocks, so it has a thread of its own. The node stops at the input's end.
    let runtime = tokio::runtime::Handle::current();
    let commands = tokio::task::spawn_blocking(move || {
        for line in std::io::stdin().lines().map_while(std::result::Result::ok) {
            let answer = runtime.block_on(execute(&archive, &line));
            println!("{}", answer.unwrap_or_else(|error| format!("error: {error}")));
        }
    });
    Ok(server.run(async { drop(commands.await) }).await?)
}
