//! Plain groups that the meta group places.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::event::GroupPlacement;
use crate::ids::{GroupId, GroupName};

/// The account that holds the assignments of plain groups.
pub const ACCOUNT: &str = "$GROUPS";

/// A plain group that was created with [`Routed::Manage`](crate::event::Routed::Manage).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlacedGroup {
    /// The kind of its state machine.
    pub kind: String,
    /// Its name among the groups of that kind.
    pub name: String,
    /// Its name on the disk and the network. A group that is deleted and created again gets another.
    pub id: GroupName,
    /// The servers that it needs.
    pub placement: GroupPlacement,
    /// The names of its servers, sorted. During a move or a resize they include those that leave.
    pub servers: Vec<String>,
    /// This node's replica, if it has one.
    pub local: Option<GroupId>,
}

/// The tag with which a server offers to run a kind of state machine. It belongs in
/// [`ServerOptions::tags`](crate::options::ServerOptions::tags).
pub fn kind_tag(kind: &str) -> String {
    format!("kind:{kind}")
}

/// Checks the name of a kind, or of a group of a kind.
///
/// # Errors
/// A description, unless the name has 1 to 100 ASCII letters, digits, `-`, `_` and `:`.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_:".contains(&byte);
    if (1..=100).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    let shown: String = name.chars().take(101).collect();
    Err(format!("found the name {shown:?}, expected 1 to 100 letters, digits, '-', '_' or ':'"))
}
