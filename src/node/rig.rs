//! A single server with a meta group, for unit tests.
#![cfg(test)]

use alloc::format;
use alloc::string::ToString;

use super::names::Names;
use super::{Node, Setup};
use crate::command::Command;
use crate::config::{Config, GroupConfig, GroupKind, MetaConfig};
use crate::event::{Event, Request};
use crate::ids::{GroupId, GroupName, RequestId};
use crate::memory::MemoryDisk;
use crate::time::{Duration, Time};

pub(super) struct Rig {
    pub(super) node: Node,
    pub(super) names: Names,
    pub(super) now: Time,
    /// Whether the disk completes `OpenGroup`.
    pub(super) opens_groups: bool,
    pub(super) disk: MemoryDisk,
    requests: u64,
}

impl Rig {
    pub(super) fn new() -> Self {
        let (unique_tag, consumers, domain, limits, timers) = Default::default();
        let meta = MetaConfig { cluster: "C".into(), unique_tag, max_ha_assets: 0, consumers };
        let (name, members) = (GroupName::new("_meta_").unwrap(), ["n1".into()].into());
        let groups = [GroupConfig { name, members, kind: GroupKind::Meta(meta) }].into();
        let config = Config { name: "n1".into(), domain, seed: 1, limits, timers, groups };
        let (mut disk, now) = (MemoryDisk::new(), Time::from_nanos(1 << 60));
        disk.start(&config);
        let node = Node::start(now, config, &Setup::default()).unwrap();
        let names = Names::new(&node);
        let mut rig = Self { node, names, now, opens_groups: true, disk, requests: 0 };
        rig.settle();
        rig
    }

    /// A server that runs the stream `S`.
    pub(super) fn with_stream() -> Self {
        let mut rig = Self::new();
        rig.api("STREAM.CREATE.S", r#"{"name":"S"}"#);
        rig.settle();
        rig
    }

    fn settle(&mut self) {
        for _ in 0..200 {
            self.now = self.now + Duration::from_millis(100);
            self.handle(Event::DeadlineReached);
        }
    }

    pub(super) fn api(&mut self, subject: &str, body: &str) {
        let (subject, payload) = (format!("$JS.API.{subject}").into(), body.to_string().into());
        let request = Request::Api { client: "".into(), subject, payload };
        self.requests += 1;
        self.handle(Event::Request {
            id: RequestId::new(self.requests),
            group: GroupId(0),
            request,
        });
    }

    pub(super) fn handle(&mut self, event: Event) {
        self.node.handle(self.now, event);
        while let Some(command) = self.node.poll() {
            match &command {
                Command::OpenGroup { group, name, .. } => {
                    self.names.opened(&self.node, *group, name)
                }
                Command::CloseGroup(group) => _ = self.names.closed(*group),
                _ => {}
            }
            if self.opens_groups || !matches!(command, Command::OpenGroup { .. }) {
                self.disk.perform(command);
            }
        }
        if let Some(event) = self.disk.poll() {
            self.handle(event);
        }
    }
}
