//! Relays some of the clients' requests, as the handles of the tokio driver do.

use jetwake::command::{Answer, Relayed, RequestError, Success};
use jetwake::config::GroupKind;
use jetwake::event::Request;
use jetwake::ids::{GroupId, RequestId};
use jetwake::wire::ApiError;
use serde_json::json;

use super::Cluster;
use crate::bounds;
use crate::network::Machine;

impl Cluster {
    /// Whether a client's request is relayed: half of the single publishes that miss the leader.
    pub(super) fn relays(
        &self,
        machine: Machine,
        id: RequestId,
        group: GroupId,
        request: &Request,
    ) -> bool {
        // The model of a bounded stream judges a refusal by the state of the node that responds.
        let is_unbounded = matches!(
            self.setup.groups.get(group.0 as usize),
            Some(GroupKind::Stream(config)) if !bounds::is_bounded(config)
        );
        let is_single = |header: &[u8]| !header.windows(10).any(|it| it == b"Nats-Batch");
        is_unbounded
            && self.recovers_groups()
            && id.get().is_multiple_of(2)
            && self.leader(group) != Some(machine)
            && matches!(request, Request::Publish { header, .. } if is_single(header))
    }

    /// Performs [`Command::Relayed`](jetwake::command::Command::Relayed).
    pub(super) fn relayed(
        &mut self,
        machine: Machine,
        id: RequestId,
        result: Result<Relayed, RequestError>,
    ) {
        let refusal = |error: ApiError| json!({ "error": error }).to_string().into();
        let json = match result {
            Ok(Relayed::Done(Success::Stored { ack, .. })) => {
                self.coverage.count("publishes relayed");
                ack
            }
            Ok(other) => format!("{other:?}").into(),
            Err(RequestError::NotLeader { .. }) => refusal(ApiError::CLUSTER_NOT_LEADER),
            Err(RequestError::Refused(error)) => refusal(error),
            Err(_) => refusal(ApiError::CLUSTER_NOT_AVAIL),
        };
        self.answer(machine, id, Answer::Json(json));
    }
}
