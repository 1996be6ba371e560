//! Checks of generated events and commands.

use std::collections::BTreeSet;

use arbitrary::{Result, Unstructured};
use jetwake::config::MetaConfig;
use jetwake::memory::MemoryDisk;
use jetwake::time::Duration;
use jetwake::wire::{ConsumerConfig, StreamConfig};
use jetwake::{
    Command, Config, Event, GroupConfig, GroupId, GroupKind, GroupName, Node, RequestId, Setup,
    Time,
};

/// Events and commands survive postcard, the format of traces.
pub(super) fn interface(u: &mut Unstructured<'_>) -> Result<()> {
    let values: (Event, Command) = u.arbitrary()?;
    let bytes = postcard::to_vec(&values).expect("events and commands can be encoded");
    assert_eq!(postcard::from_bytes(&bytes), Ok(values));
    Ok(())
}

/// No sequence of events makes a node panic or give a request two outcomes, even if the events break
/// the contract. A correct disk works beside them, so that the group gets somewhere.
pub(super) fn node_events(u: &mut Unstructured<'_>) -> Result<()> {
    let shape = u.choose_index(12)?;
    let kind = match shape % 4 {
        0 => GroupKind::Plain,
        1 => GroupKind::Stream(StreamConfig::new("S", ["a".into(), "a.*".into()])),
        2 => GroupKind::Consumer(ConsumerConfig::default()),
        _ => GroupKind::Meta(MetaConfig { cluster: "C".into(), ..MetaConfig::default() }),
    };
    let members = &["n1", "n2", "n3"][..*u.choose(&[1, 1, 3])?];
    let members = members.iter().map(|&name| name.into()).collect();
    let group = GroupConfig { name: GroupName::new("LONE").expect("one token"), members, kind };
    let (name, domain, groups) = ("n1".into(), String::new(), vec![group]);
    let (limits, timers) = Default::default();
    let config = Config { name, domain, seed: 1, limits, timers, groups };
    let (mut disk, mut now, mut pending) = (MemoryDisk::new(), Time::ZERO, BTreeSet::new());
    let mut setup = Setup::default();
    setup.disk.generations = shape >= 8;
    if shape < 4 {
        setup.disk = jetwake::DiskFeatures::NONE;
        setup.shared.push(jetwake::node::SharedGroup { group: GroupId(0), sync: None });
    }
    let mut node = Node::start(now, config.clone(), &setup).expect("the configuration is valid");
    node.handle(now, Event::Generations(disk.generations()));
    if u.ratio(1, 4)? {
        node.handle(now, Event::Opened { group: GroupId(0), disk: u.arbitrary()? });
    } else {
        disk.start(&config);
    }
    while !u.is_empty() {
        let mut event = match u.choose_index(4)? {
            0 => Event::DeadlineReached,
            1 => {
                let id = RequestId::new(u.int_in_range(0..=255)?);
                Event::Submit { id, group: GroupId(0), request: u.arbitrary()? }
            }
            _ => u.arbitrary()?,
        };
        now = now + Duration::from_millis(u.int_in_range(0..=5_000)?);
        loop {
            if let (Event::Submit { id, .. }, Ok(())) = (&event, node.check_event(&event)) {
                pending.insert(*id);
            }
            node.handle(now, event);
            while let Some(command) = node.poll() {
                if let Some(Command::Outcome { id, .. }) = disk.perform(command) {
                    assert!(pending.remove(&id), "request {id} is not pending");
                }
            }
            let Some(next) = disk.poll() else { break };
            event = next;
        }
    }
    Ok(())
}
