//! openraft, with the least storage and network that it needs.
//!
//! The log stays in memory and is never compacted. In a process, a thread also writes it to a file that
//! is already allocated, with one fsync for all waiting entries, and appends are pipelined over TCP. In
//! memory, the nodes call each other without encoding anything.

use std::collections::BTreeMap;
use std::fmt::{self, Debug, Display};
use std::io;
use std::ops::{Bound, RangeBounds};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use openraft::alias::{EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse};
use openraft::raft::{StreamAppendResult, VoteRequest, VoteResponse};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::{BasicNode, Config, EntryPayload, LogState, RaftLogReader, RaftNetworkFactory};
use openraft::{RaftNetworkV2, ServerState, SnapshotPolicy};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use crate::Process;

/// The size of the log's file, which is overwritten in a circle.
const FILE: usize = 64 << 20;
/// Maximum appends in flight to one follower.
const PIPELINE: usize = 64;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Data(Bytes);

impl Display for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

openraft::declare_raft_types!(C: D = Data, R = u64);
type Raft = openraft::Raft<C, Total>;

/// The nodes of this process.
static NODES: [OnceLock<Raft>; 3] = [const { OnceLock::new() }; 3];

type VoteAndEntries = (Option<VoteOf<C>>, Vec<EntryOf<C>>);

#[derive(Clone, Default)]
struct Log {
    state: Arc<Mutex<VoteAndEntries>>,
    writer: Option<mpsc::Sender<(Vec<u8>, IOFlushed<C>)>>,
}

impl Log {
    fn on_disk(dir: &std::path::Path) -> Self {
        std::fs::create_dir_all(dir).unwrap();
        let file = std::fs::File::create(dir.join("log")).unwrap();
        (0..FILE as u64).step_by(4096).for_each(|at| file.write_all_at(&[0; 4096], at).unwrap());
        file.sync_all().unwrap();
        let (writer, queue) = mpsc::channel::<(Vec<u8>, IOFlushed<C>)>();
        std::thread::spawn(move || {
            let mut offset = 0;
            while let Ok(first) = queue.recv() {
                let (parts, callbacks): (Vec<_>, Vec<_>) =
                    [first].into_iter().chain(queue.try_iter()).unzip();
                let bytes = parts.concat();
                file.write_all_at(&bytes, offset as u64).and_then(|()| file.sync_data()).unwrap();
                offset = (offset + bytes.len()) % FILE;
                callbacks.into_iter().for_each(|callback| callback.io_completed(Ok(())));
            }
        });
        Self { writer: Some(writer), ..Self::default() }
    }
}

impl RaftLogReader<C> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<C>>> {
        let first = match range.start_bound() {
            Bound::Included(first) => *first,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let state = self.state.lock().unwrap();
        let entries = state.1.iter().skip(first as usize);
        Ok(entries.take_while(|entry| range.contains(&entry.log_id.index)).cloned().collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<C>>> {
        Ok(self.state.lock().unwrap().0)
    }
}

impl RaftLogStorage<C> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let last_log_id = self.state.lock().unwrap().1.last().map(|entry| entry.log_id);
        Ok(LogState { last_purged_log_id: None, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> io::Result<()> {
        self.state.lock().unwrap().0 = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<C>, IntoIter: Send> + Send,
    {
        let log = &mut self.state.lock().unwrap().1;
        let first = log.len();
        log.extend(entries);
        match &self.writer {
            None => callback.io_completed(Ok(())),
            Some(writer) => _ = writer.send((postcard::to_vec(&log[first..]).unwrap(), callback)),
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<C>>) -> io::Result<()> {
        self.state.lock().unwrap().1.truncate(last.map_or(0, |last| last.index as usize + 1));
        Ok(())
    }

    async fn purge(&mut self, _: LogIdOf<C>) -> io::Result<()> {
        unreachable!("there are no snapshots")
    }
}

/// The number of bytes applied.
struct Total(u64);

impl RaftStateMachine<C> for Total {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<C>>, StoredMembershipOf<C>)> {
        // It is called only at the start.
        Ok(Default::default())
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<C>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            if let EntryPayload::Normal(Data(bytes)) = entry.payload {
                self.0 += bytes.len() as u64;
            }
            responder.into_iter().for_each(|responder| responder.send(self.0));
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        unreachable!("there are no snapshots")
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<C>, (): ()) -> io::Result<()> {
        unreachable!("there are no snapshots")
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<C, ()>>> {
        Ok(None)
    }
}

impl openraft::RaftSnapshotBuilder<C> for Total {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<C, ()>> {
        unreachable!("there are no snapshots")
    }
}

#[derive(Serialize, Deserialize)]
enum Request {
    Append(AppendEntriesRequest<C>),
    Vote(VoteRequest<C>),
}

#[derive(Serialize, Deserialize)]
enum Response {
    Append(StreamAppendResult<C>),
    Vote(VoteResponse<C>),
}

async fn respond(raft: &Raft, request: Request) -> Response {
    match request {
        Request::Append(it) => {
            Response::Append(raft.append_entries(it).await.unwrap().map_err(Into::into))
        }
        Request::Vote(it) => Response::Vote(raft.vote(it).await.unwrap()),
    }
}

fn read_frames<T: DeserializeOwned>(socket: OwnedReadHalf) -> impl Stream<Item = T> {
    stream::unfold(BufReader::with_capacity(1 << 16, socket), |mut socket| async {
        let mut frame = vec![0; socket.read_u32_le().await.ok()? as usize];
        socket.read_exact(&mut frame).await.ok()?;
        Some((postcard::from_bytes(&frame).unwrap(), socket))
    })
}

/// Writes all ready messages with one system call.
async fn write_frames(mut socket: OwnedWriteHalf, messages: impl Stream<Item: Serialize>) {
    socket.as_ref().set_nodelay(true).unwrap();
    let mut ready = std::pin::pin!(messages.ready_chunks(PIPELINE));
    while let Some(messages) = ready.next().await {
        let mut bytes = Vec::new();
        for frame in messages.into_iter().map(|message| postcard::to_vec(&message).unwrap()) {
            bytes.extend((frame.len() as u32).to_le_bytes());
            bytes.extend_from_slice(&frame);
        }
        if socket.write_all(&bytes).await.is_err() {
            return;
        }
    }
}

enum Peer {
    Local(&'static Raft),
    Remote(UnboundedSender<(Request, oneshot::Sender<Response>)>),
}

impl Peer {
    async fn connect(address: &str) -> Self {
        let (reader, writer) = loop {
            match TcpStream::connect(address).await {
                Ok(socket) => break socket.into_split(),
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        };
        let (calls, mut queue) = unbounded_channel::<(Request, oneshot::Sender<Response>)>();
        let (sent, waiting) = mpsc::channel();
        let requests =
            stream::poll_fn(move |cx| queue.poll_recv(cx)).map(move |(request, done)| {
                let _ = sent.send(done);
                request
            });
        tokio::spawn(write_frames(writer, requests));
        tokio::spawn(read_frames(reader).for_each(move |response| {
            let _ = waiting.recv().unwrap().send(response);
            async {}
        }));
        Self::Remote(calls)
    }

    async fn call(&self, request: Request) -> Result<Response, RPCError<C>> {
        match self {
            Self::Local(raft) => Ok(respond(raft, request).await),
            Self::Remote(calls) => {
                let (done, response) = oneshot::channel();
                let _ = calls.send((request, done));
                response.await.map_err(|error| Unreachable::new(&error).into())
            }
        }
    }

    async fn append(
        &self,
        request: AppendEntriesRequest<C>,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        let Response::Append(it) = self.call(Request::Append(request)).await? else {
            unreachable!()
        };
        Ok(it.map_err(Into::into))
    }
}

impl RaftNetworkV2<C> for Peer {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<C>,
        _: RPCOption,
    ) -> Result<AppendResult<C>, RPCError<C>> {
        self.append(request).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<C>, RPCError<C>>>, RPCError<C>>>
    where
        S: Stream<Item = AppendEntriesRequest<C>> + Send + Unpin + 'static,
    {
        let responses = match &*self {
            Self::Local(raft) => raft.stream_append(requests).map(|it| Ok(it.unwrap())).boxed(),
            peer => requests.map(|request| peer.append(request)).buffered(PIPELINE).boxed(),
        };
        Box::pin(async { Ok(responses) })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<C>,
        _: RPCOption,
    ) -> Result<VoteResponse<C>, RPCError<C>> {
        let Response::Vote(it) = self.call(Request::Vote(request)).await? else { unreachable!() };
        Ok(it)
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<C>,
        _: SnapshotOf<C, ()>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        unreachable!("there are no snapshots")
    }
}

struct Peers;

impl RaftNetworkFactory<C> for Peers {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        match NODES[target as usize].get() {
            Some(raft) => Peer::Local(raft),
            None => Peer::connect(&node.addr).await,
        }
    }
}

async fn start(number: usize, log: Log) -> &'static Raft {
    // jetwake's default timers.
    let config = Config {
        heartbeat_interval: 1000,
        election_timeout_min: 4000,
        election_timeout_max: 9000,
        snapshot_policy: SnapshotPolicy::Never,
        ..Config::default()
    };
    let config = Arc::new(config.validate().unwrap());
    let raft = Raft::new(number as u64, config, Peers, log, Total(0)).await.unwrap();
    NODES[number].get_or_init(|| raft)
}

async fn listen(listener: TcpListener, raft: &'static Raft) {
    while let Ok((socket, _)) = listener.accept().await {
        let (reader, writer) = socket.into_split();
        let responses = read_frames(reader).map(|request| respond(raft, request));
        tokio::spawn(write_frames(writer, responses.buffered(PIPELINE)));
    }
}

/// Measures one process, or three nodes in memory. It returns only where a node leads.
pub(crate) async fn run(process: Option<Process>, clients: usize) -> f64 {
    let mut addresses = vec![String::new(); 3];
    if let Some(process) = process {
        addresses = process.addresses;
        let raft = start(process.number, Log::on_disk(&process.dir)).await;
        tokio::spawn(listen(TcpListener::bind(&addresses[process.number]).await.unwrap(), raft));
    } else {
        for number in 0..3 {
            start(number, Log::default()).await;
        }
    }
    let Some(leader) = NODES[0].get() else { return std::future::pending().await };
    let members: BTreeMap<u64, _> = (0..).zip(addresses.iter().map(BasicNode::new)).collect();
    leader.initialize(members).await.unwrap();
    leader.wait(None).state(ServerState::Leader, "the first node leads").await.unwrap();
    // A new leader refuses writes until a quorum has responded to it.
    while leader.write_blank().await.is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    crate::load(
        clients,
        move |entry| async move { _ = leader.client_write(Data(entry)).await.unwrap() },
    )
    .await
}
