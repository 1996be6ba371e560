//! A sharded lock service with fencing tokens, whose state is in a database. Start each server with its
//! settings file and an address for clients, and send one JSON call per line to any of them:
//!
//!     cargo run --example locks -- n1.toml 127.0.0.1:7001
//!
//!     {"Create": ["eu", 3]}
//!     {"OpenSession": "eu"}
//!     {"Order": ["eu", SESSION, 1, {"Take": {"lock": "door", "owner": "ann"}}]}
//!     {"Owner": ["eu", "door"]}
//!
//! An order names its shard, session and serial number. After any error the client may repeat it on
//! any server, also on one without a replica of the shard.

mod shard;

use jetwake_tokio::embed::{Builder, GroupPlacement, Groups};
use jetwake_tokio::jetwake::machine::{MachineError as Error, SessionId};
use jetwake_tokio::settings::ServerConfig;
use serde_json::{Value, json};
use shard::{Order, Shard};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

#[derive(serde::Deserialize)]
enum Call {
    Create(String, u8),
    MoveOff(String, String),
    Delete(String),
    OpenSession(String),
    Order(String, SessionId, u64, Order),
    Owner(String, String),
}

async fn perform(shards: &Groups<Shard>, line: &str) -> Result<Value, Error> {
    Ok(match serde_json::from_str(line)? {
        Call::Create(shard, n) => json!(shards.create(&shard, GroupPlacement::replicas(n)).await?),
        Call::MoveOff(shard, server) => json!(shards.move_off(&shard, &server).await?),
        Call::Delete(shard) => json!(shards.delete(&shard).await?),
        Call::OpenSession(shard) => json!(shards.group(&shard).open_session().await?),
        Call::Order(shard, session, serial, order) => {
            let entry = serde_json::to_vec(&order)?;
            json!(shards.group(&shard).propose_once(session, serial, entry).await?)
        }
        Call::Owner(shard, lock) => {
            serde_json::from_slice(&shards.group(&shard).query(lock).await?)?
        }
    })
}

async fn converse(shards: Groups<Shard>, socket: TcpStream) -> std::io::Result<()> {
    let mut lines = BufReader::new(socket).lines();
    while let Some(line) = lines.next_line().await? {
        let reply = perform(&shards, &line).await.map_err(|error| error.to_string());
        lines.get_mut().write_all(format!("{}\n", json!(reply)).as_bytes()).await?;
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let [_, file, address] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: locks SETTINGS_FILE CLIENT_ADDRESS".into());
    };
    let mut builder = Builder::new(ServerConfig::read(file.as_ref())?);
    let shards = builder.kind_on_threads("shard", |it| Shard::open(&it.directory()?))?;
    let listener = TcpListener::bind(address).await?;
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(converse(shards.clone(), socket));
        }
    });
    Ok(builder.start().await?.run(std::future::pending()).await?)
}
