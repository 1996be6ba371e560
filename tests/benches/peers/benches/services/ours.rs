//! jetwake's handles with the default settings. In memory, they run on channels and a `MemoryDisk`.

use std::future::pending;

use bytes::Bytes;
use jetwake::ids::Index;
use jetwake::machine::{RestoreError, StateMachine};
use jetwake::memory::MemoryDisk;
use jetwake::{Command, Event};
use jetwake_tokio::embed::{Builder, MachineHandle, Network};
use jetwake_tokio::runtime::Storage;
use jetwake_tokio::settings::ServerConfig;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use crate::Process;

const NAMES: [&str; 3] = ["n0", "n1", "n2"];

/// The number of bytes applied.
struct Total(u64);

impl StateMachine for Total {
    type Output = u64;

    fn apply(&mut self, _: Index, entry: &[u8]) -> u64 {
        self.0 += entry.len() as u64;
        self.0
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0.to_le_bytes().into()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.0 = u64::from_le_bytes(snapshot.try_into()?);
        Ok(())
    }
}

struct Channels(&'static str, [UnboundedSender<(&'static str, Bytes)>; 3]);

impl Network for Channels {
    fn send(&mut self, to: &str, message: Bytes) {
        let to = NAMES.iter().position(|name| *name == to).unwrap();
        let _ = self.1[to].send((self.0, message));
    }
}

struct Memory(MemoryDisk, UnboundedSender<Event>);

impl Storage for Memory {
    fn features(&self) -> jetwake::DiskFeatures {
        jetwake::DiskFeatures::NONE
    }

    fn perform(&mut self, command: Command) {
        self.0.perform(command);
        std::iter::from_fn(|| self.0.poll()).for_each(|event| drop(self.1.send(event)));
    }
}

fn builder(Process { number, dir, addresses }: Process) -> (Builder, MachineHandle<Total>) {
    let mut config = ServerConfig::new(NAMES[number], &addresses[number], dir);
    config.peers = NAMES.into_iter().map(String::from).zip(addresses).collect();
    config.insecure_plaintext = true;
    let mut builder = Builder::new(config);
    let total = builder.machine("total", Total(0)).unwrap();
    (builder, total)
}

async fn start_in_memory() -> Vec<MachineHandle<Total>> {
    let channels = [(); 3].map(|()| unbounded_channel());
    let (senders, mut handles) =
        (channels.each_ref().map(|(sender, _)| sender.clone()), Vec::new());
    for (number, (_, mut inbox)) in channels.into_iter().enumerate() {
        // Neither the directory nor the addresses are used.
        let addresses = (1..=3).map(|port| format!("127.0.0.1:{port}")).collect();
        let (mut builder, total) = builder(Process { number, dir: "unused".into(), addresses });
        let input = builder.network(Channels(NAMES[number], senders.clone()));
        let (report, events) = unbounded_channel();
        let server = builder.start_with_storage(Memory(MemoryDisk::new(), report), events).await;
        tokio::spawn(server.unwrap().run(pending()));
        tokio::spawn(async move {
            while let Some((from, message)) = inbox.recv().await {
                let _ = input.receive(from, message).await;
            }
        });
        handles.push(total);
    }
    handles
}

/// Measures one process, or three nodes in memory. It returns only where a node leads.
pub(crate) async fn run(process: Option<Process>, clients: usize) -> f64 {
    let handles = match process.map(builder) {
        None => start_in_memory().await,
        Some((builder, total)) => {
            tokio::spawn(builder.start().await.unwrap().run(pending()));
            vec![total]
        }
    };
    let leads = handles.into_iter().map(|total| {
        Box::pin(async move {
            total.watch_leader().await.unwrap().wait_for(|it| it.takes_proposals).await.unwrap();
            total
        })
    });
    let leader = &*Box::leak(Box::new(futures_util::future::select_all(leads).await.0));
    crate::load(clients, move |entry| async move { _ = leader.propose(entry).await.unwrap() }).await
}
