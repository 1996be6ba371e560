//! Agreement on the configuration of a stream whose members each read it from their own settings.
//!
//! Invariant: the configuration in effect is the one in the log, and a leader proposes another only
//! while a majority of the members announces it. One member's mistake therefore changes nothing.
//!
//! A member announces its settings once at start, and then at every heartbeat for as long as they
//! differ from the log or it knows no leader. An announcement expires, so a member that is down
//! does not count, and a group in agreement sends nothing. The subject is
//! `$JSC.SETTINGS.<group digits>.<sender>` and the payload is a [`ConfigureStream`]. A member that
//! knows a leader replies to a non-member with an empty payload, which is how a server that was
//! down during its removal learns of it.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use serde_json::Value;

use super::group::{Group, StateMachine};
use crate::command::{Command, Destination, Report, SettingDifference};
use crate::ids::{PeerId, Term};
use crate::internal::context::Context;
use crate::internal::sorted::{SortedMap, SortedSet};
use crate::raft::Raft;
use crate::stream::{Stream, check_config, check_described};
use crate::subject::Subject;
use crate::time::{Duration, Time};
use crate::wire::{ConfigureStream, StreamConfig};

/// Heartbeats after which an announcement that was not repeated expires.
const LIFETIME_HEARTBEATS: u32 = 3;
/// Maximum characters of a value in a [`SettingDifference`].
const MAX_VALUE_CHARS: usize = 200;

/// This member's settings for a stream, and those that the other members announced.
#[derive(Debug)]
pub(super) struct MemberSettings {
    /// The subject of announcements, up to and including its last dot.
    prefix: String,
    own: StreamConfig,
    /// Settings of current members only, each with the time at which it expires.
    announced: SortedMap<PeerId, (StreamConfig, Time)>,
    /// The next announcement, or check for expired ones.
    deadline: Option<Time>,
    /// The inputs of the last review; none if a review is due regardless.
    reviewed: Option<Inputs>,
    started: bool,
    /// Whether a member replied that this server is not a member, and no leader was known since.
    removed: bool,
    differences: SortedSet<SettingDifference>,
}

/// The state that a review depends on, in a form that is cheap to compare after every event.
#[derive(Debug, PartialEq, Eq)]
struct Inputs {
    leadership: Option<Term>,
    has_leader: bool,
    is_member: bool,
    is_current: bool,
    configuration_changes: u64,
}

impl MemberSettings {
    pub(super) const fn deadline(&self) -> Option<Time> {
        self.deadline
    }

    pub(super) fn differences(&self) -> impl Iterator<Item = &SettingDifference> {
        self.differences.iter()
    }

    /// The sender of an announcement, if this is the subject of one.
    pub(super) fn sender(&self, subject: &Subject) -> Option<PeerId> {
        let sender = subject.as_bytes().strip_prefix(self.prefix.as_bytes())?;
        PeerId::from_wire(sender.try_into().ok()?)
    }

    fn send(&self, context: &mut Context<'_>, me: PeerId, to: Arc<[PeerId]>, payload: Bytes) {
        if !to.is_empty() {
            let (to, subject) = (Destination::Peers(to), format!("{}{me}", self.prefix).into());
            context.out.push(Command::Send { to, subject, reply: None, payload });
        }
    }

    /// The settings of every member that is known to have some, this one first.
    fn all<'a>(&'a self, raft: &Raft) -> impl Iterator<Item = (PeerId, &'a StreamConfig)> + Clone {
        let own = raft.members().contains(&raft.me()).then_some((raft.me(), &self.own));
        own.into_iter().chain(self.announced.iter().map(|(peer, (config, _))| (*peer, config)))
    }

    /// The settings that this leader should put into the log, if any.
    fn agreed(&self, raft: &Raft) -> Option<&StreamConfig> {
        let all = self.all(raft).map(|(_, config)| config);
        let votes = |config| all.clone().filter(|other| same(config, other)).count();
        all.clone().find(|config| votes(*config) >= raft.members().quorum())
    }

    /// Compares each member's settings with the log, or with this member's while the log has none.
    fn compare(&self, raft: &Raft, stream: &Stream) -> SortedSet<SettingDifference> {
        let logged = stream.logged_config();
        let base = logged.unwrap_or(&self.own);
        let mut differences = SortedSet::new();
        for (member, config) in self.all(raft).filter(|(_, config)| !same(config, base)) {
            let (values, base) = (fields(config), fields(base));
            for field in values.keys().chain(base.keys()) {
                let (value, other) = (values.get(field), base.get(field));
                if value != other && field != "num_replicas" {
                    differences.insert(SettingDifference {
                        field: field.clone(),
                        member,
                        value: display(field, value),
                        other_member: logged.is_none().then_some(raft.me()),
                        other_value: display(field, other),
                    });
                }
            }
        }
        differences
    }
}

impl Group {
    /// Prepares a configured group that is not [shared](crate::Setup::shared).
    pub(super) fn set_self_managed(&mut self, context: &mut Context<'_>) {
        self.member.raft.set_self_managed();
        self.configure_from_log();
        let StateMachine::Stream(stream) = &mut self.machine else { return };
        stream.take_first_sequence_from_log();
        let prefix =
            format!("$JSC.SETTINGS.{}.", PeerId::from_name(self.member.raft.name().as_str()));
        context.out.subscribe(self.id, format!("{prefix}*").into());
        self.settings = Some(Box::new(MemberSettings {
            prefix,
            own: stream.config().clone(),
            announced: SortedMap::new(),
            deadline: None,
            reviewed: None,
            started: false,
            removed: false,
            differences: SortedSet::new(),
        }));
    }

    /// Whether this is a self-managed stream of which this server is known not to be a member.
    pub(crate) fn is_outside(&self) -> bool {
        let outside = || !self.member.raft.members().contains(&self.member.raft.me());
        self.settings.as_ref().is_some_and(|settings| settings.removed || outside())
    }

    /// Handles an announcement, or the reply to one.
    pub(super) fn handle_announcement(
        &mut self,
        context: &mut Context<'_>,
        from: Option<PeerId>,
        sender: PeerId,
        payload: &Bytes,
    ) {
        let (Some(settings), raft) = (&mut self.settings, &self.member.raft) else { return };
        if sender == raft.me() || from.is_some_and(|from| from != sender) {
            return;
        }
        if payload.is_empty() {
            settings.removed = true;
            settings.reviewed = None;
        } else if raft.members().contains(&sender) {
            match decode(context, payload, &settings.own.name) {
                Ok(config) => {
                    let expires = context.now + context.timers.heartbeat * LIFETIME_HEARTBEATS;
                    settings.announced.insert(sender, (config, expires));
                    settings.reviewed = None;
                }
                Err(why) => {
                    let why = format!("announced stream settings: {why}");
                    context.out.report(self.id, Report::Refused { from: Some(sender), why });
                }
            }
        } else if raft.leader().is_some() && from.is_some() {
            // Through a NATS server, which does not name senders, all members would receive this.
            settings.send(context, raft.me(), Arc::from([sender]), Bytes::new());
        }
    }

    /// Brings the stream's configuration, the announcements and the reports up to date. Returns
    /// whether the stream may have a configuration to propose.
    pub(super) fn review_settings(&mut self, context: &mut Context<'_>) -> bool {
        let (Some(settings), StateMachine::Stream(stream), raft) =
            (&mut self.settings, &mut self.machine, &self.member.raft)
        else {
            return false;
        };
        let (now, members) = (context.now, raft.members());
        let inputs = Inputs {
            leadership: self.leading,
            has_leader: raft.leader().is_some(),
            is_member: members.contains(&raft.me()),
            is_current: stream.is_current(),
            configuration_changes: stream.configuration_changes(),
        };
        let due = settings.deadline.is_some_and(|deadline| deadline <= now);
        if !due && settings.reviewed.as_ref() == Some(&inputs) {
            return false;
        }
        settings.announced.retain(|peer, (_, expires)| *expires > now && members.contains(peer));
        settings.removed &= !inputs.has_leader;

        let logged = stream.logged_config();
        let differs = logged.is_none_or(|logged| !same(logged, &settings.own));
        let announces = inputs.is_member && (differs || !inputs.has_leader || !settings.started);
        if announces && (due || settings.deadline.is_none()) {
            let entry = ConfigureStream { config: settings.own.clone(), updates: 0 };
            settings.send(context, raft.me(), raft.others().clone(), entry.to_bytes());
            settings.started = true;
        }
        let pending = settings.deadline.filter(|_| !due);
        settings.deadline = (announces || !settings.announced.is_empty())
            .then(|| pending.unwrap_or(now + context.timers.heartbeat));

        let agreed = self.leading.and_then(|_| settings.agreed(raft));
        let change = agreed.filter(|agreed| logged.is_none_or(|logged| !same(logged, agreed)));
        let proposes = change.is_some();
        stream.follow_log(change);

        // A replica that is not current may still have an outdated configuration.
        if inputs.is_current {
            let differences = settings.compare(raft, stream);
            for new in differences.difference(&settings.differences) {
                context.out.report(self.id, Report::SettingDiffers(new.clone()));
            }
            if differences.is_empty() && !settings.differences.is_empty() {
                context.out.report(self.id, Report::SettingsAgree);
            }
            settings.differences = differences;
        }
        settings.reviewed = Some(inputs);
        proposes
    }
}

/// Decodes announced settings and checks them as this node checks its own.
fn decode(context: &Context<'_>, payload: &Bytes, name: &str) -> Result<StreamConfig, String> {
    let entry = ConfigureStream::decode(payload, context.limits);
    let config = entry.map_err(|error| error.to_string())?.config;
    check_config(&config).map_err(|error| error.to_string())?;
    check_described(&config, context.limits)?;
    if config.retention != crate::wire::RetentionPolicy::Limits {
        return Err("retention: expected limits".into());
    }
    match config.name == name {
        true => Ok(config),
        false => Err(format!("name: expected {name:?}")),
    }
}

/// Equality apart from `num_replicas`, which follows the members and not the settings.
fn same(one: &StreamConfig, other: &StreamConfig) -> bool {
    *one == StreamConfig { num_replicas: one.num_replicas, ..other.clone() }
}

fn fields(config: &StreamConfig) -> serde_json::Map<String, Value> {
    match serde_json::to_value(config) {
        Ok(Value::Object(fields)) => fields,
        _ => serde_json::Map::new(),
    }
}

fn display(field: &str, value: Option<&Value>) -> String {
    let Some(value) = value else { return "unset".into() };
    let durations = ["max_age", "duplicate_window", "subject_delete_marker_ttl"];
    if let Some(nanos) = value.as_u64().filter(|_| durations.contains(&field)) {
        return format!("{:?}", Duration::from_nanos(nanos));
    }
    let text: Vec<char> = value.to_string().chars().take(MAX_VALUE_CHARS + 1).collect();
    match text.split_at_checked(MAX_VALUE_CHARS) {
        Some((start, [_])) => start.iter().chain(&['.'; 3]).collect(),
        _ => text.iter().collect(),
    }
}
