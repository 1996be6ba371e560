//! The configuration of a node with one group.

use jetwake::{Config, GroupConfig, GroupKind, GroupName, Limits, Timers};

/// The node is the first member, and has the default limits and timers.
pub(super) fn config(members: &[&str], kind: GroupKind) -> Config {
    let name = GroupName::new("LONE").expect("letters are one token");
    let group =
        GroupConfig { name, members: members.iter().map(|&name| name.into()).collect(), kind };
    Config {
        name: members[0].into(),
        domain: String::new(),
        seed: 1,
        limits: Limits::default(),
        timers: Timers::default(),
        groups: vec![group],
    }
}
