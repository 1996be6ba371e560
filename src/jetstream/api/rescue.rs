//! Serves `META.RESCUE`, which rescues every stuck group of the cluster.
//!
//! Upstream: `jsMetaRescueRequest` in `server/jetstream_api.go`, which lowers the meta group's quorum.

use alloc::string::String;

use serde::Deserialize;

use crate::cluster::api::read_required;
use crate::event::{ClientMessage, Request};
use crate::groups::Groups;
use crate::ids::GroupId;
use crate::jetstream::link::Link;
use crate::wire::{ApiError, ResponseType};

/// The request. A misspelt `dry_run` must not start a rescue, so unknown fields are refused.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RescueRequest {
    quorum_needed: i64,
    /// A jetwake extension: only list the groups.
    dry_run: bool,
    /// A jetwake extension: see [`Request::Rescue`].
    group: Option<String>,
}

pub(super) fn serve_rescue(
    groups: &mut Groups,
    link: &mut Link,
    id: GroupId,
    message: &ClientMessage,
) -> Result<(), ApiError> {
    let RescueRequest { quorum_needed, dry_run, group } =
        read_required(&message.payload, &groups.config.limits)?;
    let quorum = groups.meta_group().map_or(1, |meta| meta.raft.members().quorum());
    if !dry_run && !(1..=quorum as i64).contains(&quorum_needed) {
        let why = "raft: rescue quorum must be between 1 and current quorum";
        return Err(ApiError::CLUSTER_RESCUE.with(&[("err", &why)]));
    }
    let request = Request::Rescue { confirm: !dry_run, group };
    link.forward_to_group(groups, id, (message, ResponseType::MetaRescue), request);
    Ok(())
}
