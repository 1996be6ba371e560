//! A ledger whose shards are created at run time. Start each server with its settings file and an
//! address for clients, and send one JSON call per line to any of them:
//!
//!     cargo run --example ledger -- n1.toml 127.0.0.1:7001
//!
//!     {"Create": ["eu", 3]}
//!     {"OpenSession": "eu"}
//!     {"Write": ["eu", SESSION, 1, {"Deposit": {"account": "ann", "amount": 5}}]}
//!     {"Read": "eu"}
//!
//! A write names its shard, session and serial number. After any error the client may repeat it on
//! any server. A read needs a server with a replica of the shard.

mod accounts;

use accounts::{Accounts, Operation};
use jetwake_tokio::embed::{Builder, ClusterHandle, GroupPlacement, Groups};
use jetwake_tokio::jetwake::machine::{MachineError as Error, SessionId, Sessions};
use jetwake_tokio::settings::ServerConfig;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

type Handles = (Groups<Sessions<Accounts>>, ClusterHandle);

#[derive(serde::Deserialize)]
enum Call {
    Create(String, u8),
    Delete(String),
    OpenSession(String),
    Write(String, SessionId, u64, Operation),
    Read(String),
    AddServer(String, String),
    RemoveServer(String),
}

async fn perform((shards, cluster): &Handles, line: &str) -> Result<Value, Error> {
    Ok(match serde_json::from_str(line)? {
        Call::Create(shard, n) => json!(shards.create(&shard, GroupPlacement::replicas(n)).await?),
        Call::Delete(shard) => json!(shards.delete(&shard).await?),
        Call::OpenSession(shard) => json!(shards.group(&shard).open_session().await?),
        Call::Write(shard, session, serial, operation) => {
            let entry = serde_json::to_vec(&operation)?;
            json!(shards.group(&shard).propose_once(session, serial, entry).await?)
        }
        Call::Read(shard) => shards.get(&shard).await?.read(|state| json!(**state)).await?,
        Call::AddServer(name, address) => json!(cluster.add_server(&name, &address).await?),
        Call::RemoveServer(name) => json!(cluster.remove_server(&name).await?),
    })
}

async fn converse(handles: Handles, socket: TcpStream) -> std::io::Result<()> {
    let mut lines = BufReader::new(socket).lines();
    while let Some(line) = lines.next_line().await? {
        let reply = perform(&handles, &line).await.map_err(|error| error.to_string());
        lines.get_mut().write_all(format!("{}\n", json!(reply)).as_bytes()).await?;
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let [_, file, address] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: ledger SETTINGS_FILE CLIENT_ADDRESS".into());
    };
    let mut builder = Builder::new(ServerConfig::read(file.as_ref())?);
    let shards = builder.kind("shard", |_| Ok(Sessions::new(Accounts::default(), 10_000)))?;
    let (handles, listener) = ((shards, builder.cluster()?), TcpListener::bind(address).await?);
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(converse(handles.clone(), socket));
        }
    });
    Ok(builder.start().await?.run(std::future::pending()).await?)
}
