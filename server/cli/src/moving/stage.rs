//! How far a stream's move has got, as its two copies show.

use anyhow::{Result, bail};

use super::Route;
use super::config::{FROM, TO};
use super::info::StreamInfo;

/// The stages of a move, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Only the origin has the stream.
    Settled,
    /// The target has a copy, and the origin takes the publishes.
    Mirrored,
    /// Neither side takes publishes.
    Paused,
    /// The target takes the publishes, and the consumers have yet to follow.
    Promoted,
    /// The target serves the stream, and the origin is sealed.
    Switched,
}

/// What one side has.
#[derive(Clone, Copy, PartialEq)]
enum Role {
    Absent,
    Serving,
    Incoming,
    Retired,
    Sealed,
}

fn role(stream: Option<&StreamInfo>, other_domain: &str) -> Result<Role> {
    let Some(stream) = stream else { return Ok(Role::Absent) };
    let (role, domain) = match (stream.metadata(FROM), stream.metadata(TO)) {
        (Some(domain), _) => (Role::Incoming, domain),
        (None, Some(domain)) if stream.is_sealed() => (Role::Sealed, domain),
        (None, Some(domain)) => (Role::Retired, domain),
        (None, None) => return Ok(Role::Serving),
    };
    if domain != other_domain {
        bail!("it takes part in a move with the domain {domain}");
    }
    Ok(role)
}

const fn stage(origin: Role, target: Role) -> Option<Stage> {
    match (origin, target) {
        (Role::Serving, Role::Absent) => Some(Stage::Settled),
        (Role::Serving, Role::Incoming) => Some(Stage::Mirrored),
        (Role::Retired, Role::Absent | Role::Incoming) => Some(Stage::Paused),
        (Role::Retired, Role::Serving) => Some(Stage::Promoted),
        (Role::Sealed, Role::Serving) => Some(Stage::Switched),
        _ => None,
    }
}

/// Returns the stage, with `route` or its reverse: the direction in which the stream has last moved.
pub(super) fn of<'a>(
    route: Route<'a>,
    on_origin: Option<&StreamInfo>,
    on_target: Option<&StreamInfo>,
) -> Result<(Route<'a>, Stage)> {
    let (one, other) = (&route.origin.domain, &route.target.domain);
    let (origin, target) = (role(on_origin, other)?, role(on_target, one)?);
    if let Some(stage) = stage(origin, target) {
        return Ok((route, stage));
    }
    if let Some(stage) = stage(target, origin) {
        return Ok((route.reversed(), stage));
    }
    match (origin, target) {
        (Role::Absent, Role::Absent) => bail!("neither {one} nor {other} has such a stream"),
        (Role::Serving, Role::Serving) => {
            bail!("both {one} and {other} serve a stream of this name: delete one of them")
        }
        _ => bail!(
            "only a move's copy of it is left, because the stream itself was deleted: delete the copy"
        ),
    }
}

/// Like [`of`], and asks both sides.
pub(super) async fn read(route: Route<'_>) -> Result<(Route<'_>, Stage)> {
    let on_origin = route.origin.stream_if_any(route.stream).await?;
    let on_target = route.target.stream_if_any(route.stream).await?;
    of(route, on_origin.as_ref(), on_target.as_ref())
}
