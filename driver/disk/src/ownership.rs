//! Refuses a server whose start would make a data directory unusable for the server that has written it.

use std::path::Path;

use jetwake::ids::{GroupName, PeerId};
use jetwake::wire::PeerState;

use crate::engine::Engine;
use crate::failure::into_error;
use crate::state::{Group, META_GROUP};
use crate::{DiskError, placement, unclaimed};

/// The groups whose readable data names their members.
fn memberships(
    engine: &Engine,
    is_meant: impl Fn(&Group) -> bool,
) -> Result<Vec<(&Group, PeerState)>, DiskError> {
    let mut reader = engine.new_reader();
    let mut found = Vec::new();
    for group in engine.state().groups.values().filter(|group| is_meant(group)) {
        let members = placement::peer_state(&mut reader, group).map_err(into_error)?;
        found.extend(members.map(|members| (group, members)));
    }
    Ok(found)
}

/// Checks a name before a directory records it for good. The formats 2 and 3 have none.
pub(crate) fn check_first_name(dir: &Path, engine: &Engine, name: &str) -> Result<(), DiskError> {
    let (me, groups) = (PeerId::from_name(name), memberships(engine, |group| !group.assigned)?);
    if groups.is_empty() || groups.iter().any(|(_, members)| members.peers.contains(&me)) {
        return Ok(());
    }
    let why = format!(
        "{name:?} is no member of its groups: give the name that the node had. If that node was \
         removed from its cluster, write its name into the file `server`"
    );
    Err(DiskError::Unfit { folder: dir.into(), why })
}

/// Checks a server without peers that opens these groups. If it founded a meta group of its own, it could no longer
/// convert its streams together with their other members.
pub(crate) fn check_alone(
    dir: &Path,
    engine: &Engine,
    opened: &[GroupName],
) -> Result<(), DiskError> {
    let is_opened = |name: &str| opened.iter().any(|group| group.as_str() == name);
    let has_meta_log = engine.state().groups.values().any(|it| it.is_meta() && it.last() > 0);
    if !is_opened(META_GROUP) || has_meta_log {
        return Ok(());
    }
    let awaits_conversion = |group: &Group| group.is_configured_stream() && !is_opened(&group.name);
    for (group, members) in memberships(engine, awaits_conversion)? {
        let size = members.peers.len().max(members.cluster_size as usize);
        if size > 1 {
            let stream = unclaimed::describe(group, None);
            let why = format!("{stream} has {size} replicas: give the routes to their servers");
            return Err(DiskError::Unfit { folder: dir.into(), why });
        }
    }
    Ok(())
}
