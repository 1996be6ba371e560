//! Validation of a node's configuration.

use alloc::format;
use alloc::string::String;

use crate::config::{Config, ConfigError, GroupKind, check_nonzero};
use crate::ids::{ByteCount, PeerId};
use crate::internal::sorted::SortedSet;
use crate::limits::Limits;
use crate::raft::APPEND_ENTRY_OVERHEAD;
use crate::stream;

impl Config {
    /// Makes the checks of [`Node::start`](super::Node::start), so that a driver can refuse invalid
    /// settings before it opens its disk.
    ///
    /// # Errors
    /// [`ConfigError`] names the first invalid field.
    pub fn validate(&self) -> Result<(), ConfigError> {
        check(self)
    }
}

fn check(config: &Config) -> Result<(), ConfigError> {
    let error = |field: String, why: String| Err(ConfigError { field, why });
    if config.name.is_empty() {
        return error("name".into(), "found nothing, expected a server name".into());
    }
    check_nonzero(&config.limits, &config.timers)?;
    let (mut names, mut meta) = (SortedSet::new(), false);
    for (index, group) in config.groups.iter().enumerate() {
        if !names.insert(&group.name) {
            let why = format!("duplicate group name {}", group.name);
            return error(format!("groups[{index}].name"), why);
        }
        if group.members.len() > config.limits.members {
            let why = format!(
                "found {}, expected at most {}",
                group.members.len(),
                config.limits.members
            );
            return error(format!("groups[{index}].members"), why);
        }
        if matches!(group.kind, GroupKind::Meta(_)) && core::mem::replace(&mut meta, true) {
            let why = "a node can have only one meta group".into();
            return error(format!("groups[{index}].kind"), why);
        }
        if let GroupKind::Meta(meta) = &group.kind
            && meta.cluster.is_empty()
        {
            let why = "found nothing, expected the name of a cluster".into();
            return error(format!("groups[{index}].kind.cluster"), why);
        }
        if matches!(group.kind, GroupKind::Stream(_) | GroupKind::Meta(_)) {
            check_message(&config.limits)?;
        }
        if let GroupKind::Stream(stream) = &group.kind {
            stream::check_config(stream).map_err(|found| ConfigError {
                field: format!("groups[{index}].kind.{}", found.field),
                why: found.why,
            })?;
            if stream.retention != crate::wire::RetentionPolicy::Limits {
                let why = "needs consumers, which only a stream of the meta group can have".into();
                return error(format!("groups[{index}].kind.retention"), why);
            }
            stream::check_described(stream, &config.limits)
                .map_err(|why| ConfigError { field: format!("groups[{index}].kind"), why })?;
        }
        let peers: SortedSet<_> =
            group.members.iter().map(|name| PeerId::from_name(name)).collect();
        if peers.len() != group.members.len() {
            let why = "two members have the same name or peer id".into();
            return error(format!("groups[{index}].members"), why);
        }
    }
    Ok(())
}

impl Limits {
    /// The other limits on a message, each with the highest `message` that it allows.
    pub(crate) fn message_ceilings(&self) -> [(&'static str, ByteCount); 2] {
        // The subject is sent with the message.
        let overhead = u64::from(u16::MAX) + APPEND_ENTRY_OVERHEAD;
        [("peer_message", self.peer_message), ("decompressed", self.decompressed)]
            .map(|(name, limit)| (name, ByteCount::new(limit.get().saturating_sub(overhead))))
    }
}

/// Checks that every message that a stream accepts can be sent to its replicas and decompressed.
fn check_message(limits: &Limits) -> Result<(), ConfigError> {
    let found = limits.message;
    for (name, max) in limits.message_ceilings() {
        if found > max {
            let why = format!("found {found}, expected at most {max}, by limits.{name}");
            return Err(ConfigError { field: "limits.message".into(), why });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::GroupConfig;
    use crate::ids::GroupName;
    use crate::limits::Timers;
    use crate::wire::StreamConfig;

    fn with_stream(config: StreamConfig, limits: Limits) -> Result<(), String> {
        let name = GroupName::new("S-R1F-abcdefgh").expect("valid");
        let kind = GroupKind::Stream(config);
        let groups = [GroupConfig { name, members: ["n1".into()].into(), kind }].into();
        let (name, domain, timers) = ("n1".into(), String::new(), Timers::default());
        let config = Config { name, domain, seed: 1, limits, timers, groups };
        check(&config).map_err(|error| format!("{error}"))
    }

    /// Red when a stream takes messages that stop its replicas: they would be compressed, and unpacked by nobody.
    #[test]
    fn each_message_can_be_unpacked() {
        let with = |message: u64, decompressed: u64| {
            let (message, decompressed) = (ByteCount::new(message), ByteCount::new(decompressed));
            let limits = Limits { message, decompressed, ..Limits::default() };
            with_stream(StreamConfig::new("S", ["s".into()]), limits)
        };
        let overhead = u64::from(u16::MAX) + APPEND_ENTRY_OVERHEAD;
        assert_eq!(with(1 << 20, (1 << 20) + overhead), Ok(()));
        let why = with(1 << 20, (1 << 20) + overhead - 1).expect_err("one byte too much");
        assert!(why.contains("limits.message") && why.contains("limits.decompressed"), "{why}");
    }

    /// Red when a node begins that waits for ever.
    #[test]
    fn bounds_that_let_nothing_through_are_refused() {
        type Change = fn(&mut Limits);
        let cases: [(&str, Change); 7] = [
            ("peer_message", |limits| limits.peer_message = ByteCount::ZERO),
            ("append_entries_in_flight", |limits| limits.append_entries_in_flight = 0),
            ("read_messages", |limits| limits.read_messages = 0),
            ("store_in_flight", |limits| limits.store_in_flight = ByteCount::ZERO),
            ("stream_catchup_messages", |limits| limits.stream_catchup_messages = 0),
            ("stream_catchup_acks", |limits| limits.stream_catchup_acks = 0),
            ("publishes_in_flight", |limits| limits.publishes_in_flight = 0),
        ];
        for (name, change) in cases {
            let mut limits = Limits::default();
            change(&mut limits);
            let why = with_stream(StreamConfig::new("S", ["s".into()]), limits);
            assert_eq!(why, Err(format!("limits.{name}: found 0, expected at least 1")));
        }
    }

    /// Red when a leader proposes a configuration that stops its replicas, or cannot be sent to them.
    #[test]
    fn each_configuration_can_be_read() {
        let with = |limits: Limits| {
            // Each is written as six bytes.
            let description = "&".repeat(100_000);
            let config = StreamConfig::new("S", ["s".into()]);
            with_stream(StreamConfig { description, ..config }, limits)
        };
        assert_eq!(with(Limits::default()), Ok(()));
        let json = with(Limits { json: ByteCount::new(600_000), ..Limits::default() });
        let (message, peer_message) = (ByteCount::new(1), ByteCount::new(600_000));
        let sent = with(Limits { message, peer_message, ..Limits::default() });
        for (found, limit) in [(json, "limits.json"), (sent, "limits.peer_message")] {
            let why = found.expect_err("too long");
            assert!(why.contains("groups[0].kind") && why.contains(limit), "{why}");
        }
    }
}
