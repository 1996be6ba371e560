//! Follows the meta group's committed log, to know which groups of streams and consumers exist and
//! which members each started with.

use std::collections::BTreeMap;

use jetwake::config::GroupKind;
use jetwake::ids::{GroupName, Index, PeerId};
use jetwake::internals::cluster::{Assignments, StreamKey};
use jetwake::limits::Limits;
use jetwake::wire::{MetaOp, RaftGroup};

use crate::records::AppendEntry;

/// The group of a stream or a consumer.
#[derive(Clone, Debug)]
pub(crate) struct Asset {
    pub name: GroupName,
    /// The initial members.
    pub founders: Vec<PeerId>,
    pub kind: GroupKind,
    /// The name of the stream, or of the consumer's stream.
    pub stream: String,
}

/// The existing groups.
#[derive(Clone, Debug, Default)]
pub(crate) struct Assets {
    applied: Index,
    assigned: Assignments,
    /// The group of each stream, and those of its consumers.
    streams: BTreeMap<StreamKey, (GroupName, BTreeMap<String, GroupName>)>,
}

/// The changes that one record makes.
#[derive(Clone, Debug, Default)]
pub(crate) struct News {
    pub new: Vec<Asset>,
    pub gone: Vec<GroupName>,
    /// The groups whose former members must erase their replicas.
    pub let_go: Vec<GroupName>,
}

fn operations(record: &AppendEntry) -> impl Iterator<Item = MetaOp> {
    let normal = record.entries.iter().filter(|(kind, _)| *kind == 0);
    normal.filter_map(|(_, data)| MetaOp::decode(data, &Limits::default()).ok())
}

/// The groups of the streams that a record deletes.
pub(crate) fn deleted_streams(record: &AppendEntry) -> Vec<GroupName> {
    let deleted = |op| match op {
        MetaOp::RemoveStream(stream) => name_of(&stream.group),
        _ => None,
    };
    operations(record).filter_map(deleted).collect()
}

impl Assets {
    pub(crate) const fn applied(&self) -> Index {
        self.applied
    }

    /// Applies the next record of the meta group's log.
    pub(crate) fn apply(&mut self, record: &AppendEntry) -> News {
        let mut news = News::default();
        self.applied = self.applied.next();
        for op in operations(record) {
            news.let_go.extend(self.assign(op.clone()));
            self.apply_op(op, &mut news);
        }
        news
    }

    /// Updates the assignments. Returns the group that an operation finishes resizing, if any.
    fn assign(&mut self, op: MetaOp) -> Option<GroupName> {
        match op {
            MetaOp::AssignStream(stream) => drop(self.assigned.assign_stream(*stream)),
            MetaOp::UpdateStream(stream) => drop(self.assigned.update_stream(*stream)),
            MetaOp::RemoveStream(stream) => {
                drop(self.assigned.remove_stream(&StreamKey::of_stream(&stream)));
            }
            MetaOp::AssignConsumer(consumer) => drop(self.assigned.assign_consumer(*consumer)),
            MetaOp::RemoveConsumer(consumer) => drop(self.assigned.remove_consumer(&consumer)),
            MetaOp::StreamResized(stream) => {
                return self.assigned.resize_stream(&stream).and_then(|_| name_of(&stream.group));
            }
            MetaOp::ConsumerResized(consumer) => {
                let resized = self.assigned.resize_consumer(&consumer);
                return resized.and_then(|_| name_of(&consumer.group));
            }
            _ => {}
        }
        None
    }

    fn apply_op(&mut self, op: MetaOp, news: &mut News) {
        match op {
            MetaOp::AssignStream(stream) => {
                let Some(name) = name_of(&stream.group) else { return };
                let key = StreamKey::of_stream(&stream);
                let before = self.streams.get(&key).map(|(before, _)| before.clone());
                if before.as_ref() == Some(&name) {
                    return;
                }
                news.gone.extend(before);
                self.streams.entry(key).or_insert_with(|| (name.clone(), BTreeMap::new())).0 =
                    name.clone();
                let (founders, stream_name) = (stream.group.peers, stream.config.name.clone());
                let is_plain = stream_name.contains('/');
                let kind =
                    if is_plain { GroupKind::Plain } else { GroupKind::Stream(stream.config) };
                news.new.push(Asset { name, founders, kind, stream: stream_name });
            }
            MetaOp::RemoveStream(stream) => {
                if let Some((group, consumers)) =
                    self.streams.remove(&StreamKey::of_stream(&stream))
                {
                    news.gone.push(group);
                    news.gone.extend(consumers.into_values());
                }
            }
            MetaOp::AssignConsumer(consumer) => {
                let Some(name) = name_of(&consumer.group) else { return };
                let key = StreamKey::of_consumer(&consumer);
                let Some((_, consumers)) = self.streams.get_mut(&key) else { return };
                let before = consumers.insert(consumer.name.clone(), name.clone());
                if before.as_ref() == Some(&name) {
                    return;
                }
                news.gone.extend(before);
                let kind = GroupKind::Consumer(consumer.config);
                let founders = consumer.group.peers;
                news.new.push(Asset { name, founders, kind, stream: key.name });
            }
            MetaOp::RemoveConsumer(consumer) => {
                let Some((_, consumers)) = self.streams.get_mut(&StreamKey::of_consumer(&consumer))
                else {
                    return;
                };
                let name = name_of(&consumer.group);
                if consumers.get(&consumer.name) == name.as_ref() {
                    news.gone.extend(consumers.remove(&consumer.name));
                }
            }
            // Other operations create or remove no group.
            _ => {}
        }
    }
}

/// The groups of all assignments.
pub(crate) fn all(assigned: &Assignments) -> Vec<Asset> {
    let (mut assets, mut news) = (Assets::default(), News::default());
    for (_, stream) in assigned.streams() {
        assets.apply_op(MetaOp::AssignStream(Box::new(stream.assignment.clone())), &mut news);
        for consumer in stream.consumers() {
            assets
                .apply_op(MetaOp::AssignConsumer(Box::new(consumer.assignment.clone())), &mut news);
        }
    }
    news.new
}

fn name_of(group: &RaftGroup) -> Option<GroupName> {
    GroupName::new(group.name.clone()).ok()
}
