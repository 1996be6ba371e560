//! Three nodes with configured streams, which reach their peers and clients through a [`Bed`].
//! The example `server` runs them.

use async_nats::Client;

use super::bed::Bed;
use super::embedded::server;
use crate::support::{Processes, Run, deref_to_processes, node_name};

const SETTINGS: &str = r#"listen = "127.0.0.1:0"
insecure_plaintext = true
peers = { n1 = "", n2 = "", n3 = "" }
transport = "nats"
stream = [
    { name = "ORDERS", subjects = ["orders.>"] },
    { name = "BILLS", subjects = ["bills", "dues.*"] },
]
[timers]
election_min = "400ms"
election_max = "900ms"
heartbeat = "100ms"
lost_quorum = "1s"
catchup_retry = "400ms"
"#;

/// The login of the account that has the streams.
pub(crate) const APP: &str = "user = 'app'\npassword = 'app'";

pub(crate) struct Nodes {
    nodes: Processes,
}

deref_to_processes!(Nodes, nodes);

impl Nodes {
    /// Starts the nodes, and waits until both streams have a leader. Also returns a client.
    pub(crate) async fn start(bed: &Bed) -> (Self, Client) {
        let (nodes, client) = (Self::stopped(bed, APP, "").run_all(), bed.client_of_all().await);
        for stream in ["ORDERS", "BILLS"] {
            nodes.leader(&client, stream).await;
        }
        (nodes, client)
    }

    /// Writes the settings. `login` is TOML for both connections, and `more` for the clients' one.
    pub(crate) fn stopped(bed: &Bed, login: &str, more: &str) -> Self {
        let nodes = Processes::new(node_name);
        let access = format!("servers = {:?}\n{login}", bed.urls());
        for node in 0..3 {
            let name = node_name(node);
            let text = format!(
                "name = '{name}'\ndir = '{name}'\n{SETTINGS}\
                 [nats]\n{access}\nprefix = 'peers'\n[nats_clients]\n{access}\n{more}"
            );
            std::fs::write(nodes.file(node, "toml"), text).expect("a writable directory");
        }
        Self { nodes }
    }

    pub(crate) fn run(&mut self, node: usize) {
        let mut command = server(&self.file(node, "toml"));
        self.launch(node, &mut command).listening();
    }

    pub(crate) fn run_all(mut self) -> Self {
        (0..3).for_each(|node| self.run(node));
        self
    }

    /// Checks that a node does not start, for this reason. Returns its error output.
    #[track_caller]
    pub(crate) fn refuse_to_start(&self, reason: &str) -> String {
        server(&self.file(0, "toml")).run().fails(1, reason)
    }
}
