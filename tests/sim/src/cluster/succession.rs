//! A late phase of a run: a stream is deleted and created again while its only server is cut off.

use jetwake::event::Request;
use jetwake::ids::GroupId;
use jetwake::internals::cluster::StreamKey;
use jetwake::time::Duration;
use serde_json::json;

use super::Cluster;
use super::wait::PROGRESS;
use crate::client::{Told, told};
use crate::network::Machine;

const RULE: &str = "a deleted stream serves nothing beside its successor";
const NAME: &str = "leased";
/// The interval of the publishes, and their number. Together they outlast a lease.
const INTERVAL: Duration = Duration::from_millis(500);
const ATTEMPTS: usize = 60;

impl Cluster {
    /// Checks the lease of a linearizable stream, in a settled cluster with a meta group.
    pub(crate) fn check_succession(&mut self) {
        let is_due =
            self.recovers_groups() && self.jetstream.is_none() && self.violations.is_empty();
        if let Some(meta) =
            self.assigned.meta.filter(|it| is_due && self.members_of(*it).len() >= 3)
        {
            self.replace_stream(meta);
            self.mend();
        }
    }

    fn replace_stream(&mut self, meta: GroupId) -> Option<()> {
        let (host, old) = self.create_leased(meta, None)?;
        self.isolate(host);
        self.wait_for("the others have a meta leader", self.patience(), |it| {
            it.leader(meta).is_some_and(|leader| leader != host)
        });
        self.advance(self.now + INTERVAL * 2);
        self.call_api(meta, "DELETE", String::new());
        self.create_leased(meta, Some(old))?;
        self.coverage.count("successors of streams that were cut off");
        if self.is_served(host, old) {
            self.violate(RULE, format!("{host} acknowledges a message of {old}"));
        }
        Some(())
    }

    /// Creates the stream, and returns its server and group once it has acknowledged a message.
    /// The meta group may also find no server for it.
    fn create_leased(&mut self, meta: GroupId, old: Option<GroupId>) -> Option<(Machine, GroupId)> {
        let config = json!({ "name": NAME, "metadata": { "jetwake.linearizable": "true" } });
        self.call_api(meta, "CREATE", config.to_string());
        let leader = self.leader(meta)?;
        let key = StreamKey { account: "$G".into(), name: NAME.into() };
        let placed =
            &self.processes[leader.0].node.as_ref()?.assignments()?.stream(&key)?.assignment.group;
        let host = self
            .machine_of(*placed.peers.first()?)
            .filter(|it| !self.network.is_cut(leader, *it))?;
        let group = self
            .groups()
            .find(|it| self.numbers.name(*it).as_str() == placed.name && Some(*it) != old)?;
        for _ in 0..ATTEMPTS {
            if self.is_served(host, group) {
                return Some((host, group));
            }
            self.advance(self.now + INTERVAL).then_some(())?;
        }
        self.violate(PROGRESS, format!("{host} does not serve {group}\n{}", self.describe_stand()));
        None
    }

    fn call_api(&mut self, meta: GroupId, verb: &str, body: String) {
        let request = Request::Api {
            client: r#"{"acc":"$G","cluster":"C"}"#.into(),
            subject: format!("$JS.API.STREAM.{verb}.{NAME}").into(),
            payload: body.into(),
        };
        self.leader(meta).and_then(|leader| self.call(leader, meta, request, INTERVAL));
        // Each new group gets a client.
        self.stop_clients();
    }

    fn is_served(&mut self, host: Machine, group: GroupId) -> bool {
        let request =
            Request::Publish { subject: NAME.into(), header: "".into(), payload: "x".into() };
        self.call(host, group, request, INTERVAL)
            .is_some_and(|it| matches!(told(&it), Told::Acknowledged { .. }))
    }
}
