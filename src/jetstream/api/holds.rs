//! Has the requests for a leader in a [succession](crate::groups::succession) wait for its successor.
//!
//! The servers of the clients hold them, so that each arrives once and in order. A new leader releases
//! them after it has subscribed. A nats-server cannot hold: a stream's leader then unsubscribes, and
//! publishers get "no responders".

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::route::SUBJECTS;
use crate::command::ClientCommand;
use crate::exchange::{MetaStatus, ToCoordinator};
use crate::groups::Groups;
use crate::groups::group::Group;
use crate::groups::succession::{Stage, Succession};
use crate::ids::GroupId;
use crate::internal::client_link::{API, Route};
use crate::internal::outbox::Outbox;
use crate::internal::sorted::SortedMap;

/// The groups whose successions an account's clients know of.
#[derive(Debug, Default)]
pub(super) struct Holds {
    /// Each with the name of its hold, if the servers can hold.
    announced: SortedMap<GroupId, Option<String>>,
}

/// The subjects on which clients reach the leader of a stream or consumer.
fn subjects(out: &Outbox, group: &Group) -> Vec<Bytes> {
    let stream = &group.info.topic.stream;
    let (route, calls) = match &group.info.topic.consumer {
        Some(name) => {
            (Route::Consumer(group.id), Vec::from([format!("CONSUMER.INFO.{stream}.{name}")]))
        }
        None => {
            let calls = ["INFO", "PURGE", "SNAPSHOT", "MSG.*"];
            (Route::Publish(group.id), calls.map(|call| format!("STREAM.{call}.{stream}")).into())
        }
    };
    let calls = calls.into_iter().map(|call| format!("{API}{call}").into());
    out.clients.subjects_of(route).chain(calls).collect()
}

/// Ends any hold for a group whose leader serves on this node.
pub(super) fn release(out: &mut Outbox, name: &str) {
    if out.can_hold {
        out.push_for_clients(ClientCommand::Release(name.into()));
    }
}

/// Handles [`ClientEvent::Held`](crate::event::ClientEvent::Held).
pub(crate) fn note_held(groups: &mut Groups, name: &str) {
    if groups.view.meta.as_ref().is_none_or(|meta| meta.name.as_str() != name) {
        if let Some(id) = groups.names.get(name).copied() {
            groups.with(id, |group, _| Succession::reach(group, Stage::Draining));
        }
    } else if groups.siblings.is_home() && groups.out.clients.number == 0 {
        groups.tell(ToCoordinator::Held);
    }
}

impl Holds {
    /// Whether a stream must unsubscribe, because its publishes cannot be held.
    pub(super) fn refuses_publishes(&self, id: GroupId) -> bool {
        self.announced.get(&id) == Some(&None)
    }

    /// Announces a succession that has begun, and withdraws one that has ended without a successor.
    pub(super) fn review(&mut self, groups: &mut Groups, id: GroupId) {
        let Some(meta) = groups.view.meta.as_ref().filter(|meta| meta.id == id) else {
            return match groups.group_at(id) {
                Some(group) if group.succession.is_none() => {
                    let stays = group.leading.is_some();
                    self.withdraw(&mut groups.out, id, stays);
                }
                None => self.withdraw(&mut groups.out, id, true),
                Some(_) if self.announced.contains_key(&id) => {}
                Some(group) if groups.out.can_hold => {
                    let (name, subjects) =
                        (group.member.raft.name().as_str().into(), subjects(&groups.out, group));
                    self.hold(&mut groups.out, id, name, subjects);
                    groups.with(id, |group, _| {
                        group.succession.iter_mut().for_each(|it| it.is_held = true)
                    });
                }
                Some(group) => {
                    let stage =
                        if group.stream().is_some() { Stage::Draining } else { Stage::Drained };
                    self.announced.insert(id, None);
                    groups.with(id, |group, _| Succession::reach(group, stage));
                }
            };
        };
        let MetaStatus { name, leading, has_succession, .. } = meta;
        if !has_succession {
            let stays = leading.is_some();
            return self.withdraw(&mut groups.out, id, stays);
        }
        if self.announced.contains_key(&id) || !groups.siblings.is_home() {
            return;
        }
        let name = String::from(name.as_str());
        if groups.out.can_hold {
            let subjects = SUBJECTS.map(|subject| format!("{API}{subject}").into());
            self.hold(&mut groups.out, id, name, subjects.into());
        } else {
            self.announced.insert(id, None);
            note_held(groups, &name);
        }
    }

    fn hold(&mut self, out: &mut Outbox, id: GroupId, name: String, subjects: Vec<Bytes>) {
        self.announced.insert(id, Some(name.clone()));
        out.push_for_clients(ClientCommand::Hold { name, subjects });
    }

    /// Forgets a succession. A successor releases the requests, unless the group `stays` without one.
    fn withdraw(&mut self, out: &mut Outbox, id: GroupId, stays: bool) {
        if let Some(name) = self.announced.remove(&id).flatten().filter(|_| stays) {
            release(out, &name);
        }
    }
}
