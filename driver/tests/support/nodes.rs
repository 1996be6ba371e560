//! Settings for nodes in the test's own process, and ways to query any node.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};

use jetwake::config::{Config, GroupConfig};
use jetwake::event::{Event, Opened};
use jetwake::ids::GroupName;
use jetwake::limits::{Limits, Timers};
use jetwake_net::internals::Security;
use jetwake_net::internals::client::{Access, Client};
use jetwake_net::internals::{Bounds, TransportSettings};
use jetwake_tokio::disk::Disk;
use jetwake_tokio::internals::DEFAULT_CLUSTER;
use jetwake_tokio::transport::PeerTransport;

/// The name of a jetwake node, counted from 0.
pub(crate) fn node_name(node: usize) -> String {
    format!("n{}", node + 1)
}

/// The configuration of a core with default limits and timers.
pub(crate) fn core_config(name: &str, groups: Vec<GroupConfig>) -> Config {
    let (limits, timers) = (Limits::default(), Timers::default());
    Config { name: name.into(), domain: String::new(), seed: 1, limits, timers, groups }
}

/// Opens a data directory. Returns the disk, its events, and the contents of these groups.
pub(crate) fn open_disk(dir: &Path, groups: &[GroupName]) -> (Disk, Receiver<Event>, Vec<Opened>) {
    let (sender, events) = channel();
    let opened = Disk::open(dir, groups, move |event| drop(sender.send(event)));
    let (disk, opened) = opened.expect("the directory opens");
    (disk, events, opened)
}

/// A plaintext transport of the cluster `test` on a free port. Each peer is a name and an address.
pub(crate) fn transport_settings(name: &str, peers: &[(&str, &str)]) -> TransportSettings {
    TransportSettings {
        name: name.into(),
        cluster: "test".into(),
        listen: "127.0.0.1:0".into(),
        peers: peers.iter().map(|(name, address)| ((*name).into(), (*address).into())).collect(),
        way: PeerTransport::Direct,
        security: Security::Plaintext,
        bounds: Bounds::default(),
        seed: 1,
    }
}

/// The settings of a plaintext client of the cluster `test`.
pub(crate) fn test_access() -> Access {
    Access { name: "test".into(), cluster: "test".into(), security: Security::Plaintext }
}

/// Connects to a plaintext node of the default cluster, which may be too busy to respond at once.
pub(crate) async fn connect_to_node(address: &str) -> Client {
    let access = Access { cluster: DEFAULT_CLUSTER.into(), ..test_access() };
    let node = address.parse().expect("an address");
    super::eventually("a connection", async || Client::connect(&node, &access).await).await
}

/// The status and body of the response to a GET request.
pub(crate) fn http_get(address: &str, path: &str) -> (u16, String) {
    let mut socket = TcpStream::connect(address).expect("the node listens");
    let request = format!("GET {path} HTTP/1.1\r\nHost: test\r\n\r\n");
    socket.write_all(request.as_bytes()).expect("the node reads");
    let mut response = String::new();
    socket.read_to_string(&mut response).expect("a response");
    let (head, body) = response.split_once("\r\n\r\n").expect(&response);
    (head[9..12].parse().expect(head), body.to_owned())
}
