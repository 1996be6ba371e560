//! A replicated key-value store. Start three processes, each with its number:
//!
//!     cargo run --example kv -- 1 data 127.0.0.1:4201 127.0.0.1:4202 127.0.0.1:4203
//!
//! Type `put KEY VALUE` or `get KEY` into any of them. Each may be killed and started again.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;

use jetwake_tokio::embed::{Builder, HandleError, MachineHandle};
use jetwake_tokio::jetwake::ids::Index;
use jetwake_tokio::jetwake::machine::{RestoreError, StateMachine};
use jetwake_tokio::settings::ServerConfig;

#[derive(Default)]
struct Store(BTreeMap<String, String>);

impl StateMachine for Store {
    /// The key's previous value.
    type Output = Option<String>;

    fn apply(&mut self, _: Index, entry: &[u8]) -> Option<String> {
        let (key, value) = std::str::from_utf8(entry).ok()?.split_once(' ')?;
        self.0.insert(key.into(), value.into())
    }

    fn snapshot(&self) -> Vec<u8> {
        serde_json::to_vec(&self.0).expect("a map of strings is valid JSON")
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.0 = serde_json::from_slice(snapshot)?;
        Ok(())
    }
}

async fn execute(store: &MachineHandle<Store>, line: &str) -> Result<String, HandleError> {
    Ok(match line.split_once(' ') {
        Some(("put", pair)) if pair.contains(' ') => {
            format!("stored, was {:?}", store.propose(pair.to_owned()).await?)
        }
        Some(("get", key)) => {
            let key = key.to_owned();
            format!("{:?}", store.read(move |store| store.0.get(&key).cloned()).await?)
        }
        _ => "expected: put KEY VALUE, or get KEY".into(),
    })
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [number, dir, addresses @ ..] = &arguments[..] else {
        return Err("usage: kv NUMBER DIRECTORY ADDRESS...".into());
    };
    let name = format!("n{number}");
    let peers: BTreeMap<_, _> = (1..).map(|n| format!("n{n}")).zip(addresses.to_vec()).collect();
    let listen = peers.get(&name).ok_or("NUMBER must be the position of an ADDRESS, from 1")?;
    let mut config = ServerConfig::new(&name, listen, Path::new(dir).join(&name));
    config.peers = peers;
    config.insecure_plaintext = true;
    let mut builder = Builder::new(config);
    let store = builder.machine("kv", Store::default())?;
    let server = builder.start().await?;

    let watched = store.clone();
    tokio::spawn(async move {
        let Ok(mut leader) = watched.watch_leader().await else { return };
        while leader.changed().await.is_ok() {
            eprintln!("{:?}", *leader.borrow_and_update());
        }
    });

    // Reading the terminal blocks, so it has a thread of its own. The node stops at the input's end.
    let (typed, mut lines) = tokio::sync::mpsc::channel(1);
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(Result::ok).try_for_each(|l| typed.blocking_send(l))
    });
    let commands = tokio::spawn(async move {
        while let Some(line) = lines.recv().await {
            match execute(&store, &line).await {
                Ok(answer) => println!("{answer}"),
                Err(error) => println!("error: {error}"),
            }
        }
    });
    Ok(server.run(async { drop(commands.await) }).await?)
}
