//! The former members of a rescued, configured stream, from their return until they are added again.

use jetwake::config::{GroupConfig, GroupKind};
use jetwake::event::Request;
use jetwake::ids::{GroupId, GroupName};
use jetwake::time::Duration;
use jetwake::wire::StreamConfig;

use crate::rescue::{names, rescue};
use crate::rig::{Servers, ok, published};

const CONFIGURED: GroupId = GroupId(1);

/// Server 0 has rescued a configured stream, stored a message and compacted its log. The others are down.
fn rescued_configured_stream() -> Servers {
    let mut servers = Servers::serving_with(3, |config, options| {
        options.clients = None;
        let stream = StreamConfig { num_replicas: 3, ..StreamConfig::new("S", ["S".into()]) };
        let (name, members) = (GroupName::new("S").unwrap(), config.groups[0].members.clone());
        config.groups.push(GroupConfig { name, members, kind: GroupKind::Stream(stream) });
    });
    servers.wait(Duration::from_secs(20));
    servers.stop_each([1, 2]);
    assert_eq!(names(&rescue(&mut servers, 0, true, None)), [".meta", "S"]);
    servers.wait(Duration::from_secs(20));
    ok(servers.call((0, CONFIGURED), published("S", "x")));
    ok(servers.call((0, CONFIGURED), Request::Snapshot));
    servers
}

fn members_after(servers: &mut Servers, seconds: u64) -> usize {
    servers.wait(Duration::from_secs(seconds));
    servers.node(0).status(CONFIGURED).unwrap().members.len()
}

#[test]
fn former_members_catch_up_at_the_same_time_and_resume_on_a_new_connection() {
    let mut servers = rescued_configured_stream();
    servers.loses_sync_replies.extend([1, 2]);
    servers.start_each([1, 2]);
    assert_eq!(members_after(&mut servers, 15), 1);
    let [leader, ends @ ..] = [0, 1, 2].map(|at| servers.node(at).status(CONFIGURED).unwrap().last);
    assert_eq!(ends, [leader; 2]);
    servers.loses_sync_replies.clear();
    (1..3).for_each(|at| servers.queue(at, jetwake::Event::Connected(servers.peer(0))));
    assert_eq!(members_after(&mut servers, 10), 3);
}

#[test]
fn a_former_member_asks_to_be_added_until_it_is_also_across_restarts() {
    let mut servers = rescued_configured_stream();
    servers.loses_sync_replies.extend([1, 2]);
    for _ in 0..2 {
        servers.start_each([1, 2]);
        assert_eq!(members_after(&mut servers, 15), 1);
        let info = servers.call((2, CONFIGURED), Request::Info)["jetwake"].take();
        assert!(info["rejoining"] == true && info["removed"].is_null(), "{info}");
        servers.stop_each([1, 2]);
    }
    servers.loses_sync_replies.clear();
    servers.start_each([1, 2]);
    assert_eq!(members_after(&mut servers, 30), 3);
    ok(servers.call((0, CONFIGURED), Request::RemovePeer { peer: servers.peer(2) }));
    servers.restart_each([2]);
    assert_eq!(members_after(&mut servers, 30), 2);
}

#[test]
fn a_former_member_with_every_message_does_not_wait_for_a_slower_one() {
    let mut servers = rescued_configured_stream();
    servers.loses_sync_replies.insert(1);
    servers.start(1);
    assert_eq!(members_after(&mut servers, 12), 1);
    servers.start(2);
    assert_eq!(members_after(&mut servers, 15), 2);
}

#[test]
fn a_second_rescue_continues_from_a_former_member_that_was_not_added_yet() {
    for returns_empty in [false, true] {
        let mut servers = rescued_configured_stream();
        servers.loses_additions = true;
        servers.start_each([1, 2]);
        servers.wait(Duration::from_secs(30));
        servers.stop(0);
        servers.loses_additions = false;
        if returns_empty {
            servers.lose_disk(0);
            servers.start(0);
        }
        let list = rescue(&mut servers, 1, true, None);

        assert!(names(&list).contains(&"S"), "{list}");
        servers.wait(Duration::from_secs(60));
        let info = servers.call((1, CONFIGURED), Request::Info);
        assert!(info["state"]["messages"] == 1 && info["jetwake"]["healthy"] == true, "{info}");
    }
}
