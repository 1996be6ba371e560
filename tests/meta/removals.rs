//! Streams that were removed while a server was away: whatever happens to it when it comes back, nothing of them
//! stays on its disk.

use jetwake::config::MetaConfig;
use jetwake::ids::{Index, PeerId};
use jetwake::internals::cluster::Meta;
use jetwake::limits::Limits;
use jetwake::time::{Duration, Time};
use jetwake::wire::{StorageType, StreamAssignment};

use crate::group;
use crate::rig::{META, Servers, api, stream_config};

/// Servers with one stream on all of them.
fn started(count: usize) -> Servers {
    let mut servers = Servers::led(count);
    servers.create_stream("S", &stream_config("S", count, ""));
    assert_eq!(servers.publish("S", "S.a", "x")["seq"], 1);
    servers.wait(Duration::from_secs(2));
    servers
}

/// Fails if a snapshot takes the place of what names a copy before the copy is erased.
#[test]
fn a_crash_during_a_removal_by_snapshot_leaves_nothing() {
    for runs in [false, true] {
        for commands in 0.. {
            let mut servers = started(3);
            let away = servers.follower("S");
            match runs {
                true => servers.cut_off(away, true),
                false => servers.stop(away),
            }
            assert_eq!(servers.api("STREAM.DELETE.S", "")["success"], true);
            servers.snapshot_meta(servers.others(away));
            servers.dies = Some((away, commands));
            match runs {
                true => servers.cut_off(away, false),
                false => servers.start(away),
            }
            for _ in 0..200 {
                if servers.dies.is_none() || servers.on_disk(away).is_empty() {
                    break;
                }
                servers.wait(Duration::from_millis(100));
            }
            let died = servers.dies.take().is_none();
            if died {
                servers.start(away);
                servers.wait(Duration::from_secs(15));
            }
            let left = servers.on_disk(away);
            assert!(left.is_empty(), "{left:?} is left where it died after {commands} commands");
            if !died {
                break;
            }
        }
    }
}

/// It loses its leader before it has all that others have, goes on with what it knows, and shortens its log.
///
/// Fails if nothing is gone before all is known that the leader has, and the log is shortened all the same.
#[test]
fn a_server_that_lost_its_leader_keeps_what_names_its_copies() {
    for commands in 0.. {
        let mut servers = started(3);
        let away = servers.follower("S");
        servers.stop(away);
        assert_eq!(servers.api("STREAM.DELETE.S", "")["success"], true);
        let leads = servers.meta_leader();
        let other = (0..3).find(|at| ![away, leads].contains(at)).expect("one of three");
        servers.stop(other);
        servers.ask(leads, META, api("STREAM.CREATE.T", r#"{"name":"T"}"#));
        servers.dies = Some((leads, commands));
        servers.start(away);
        servers.wait(Duration::from_secs(5));
        if servers.dies.take().is_some() {
            break;
        }
        servers.wait(Duration::from_secs(15));
        servers.snapshot_meta([away]);
        servers.stop(away);
        servers.start_each([away, leads, other]);
        servers.wait(Duration::from_secs(20));
        let mut left = servers.on_disk(away);
        left.retain(|name| !servers.open_groups(away).contains(name));
        assert!(
            left.is_empty(),
            "{left:?} is left where the leader died after {commands} commands"
        );
    }
}

/// Fails if it is said to be gone before all was applied that the disk had, or if a snapshot does not wait for that.
#[test]
fn removals_are_known_once_the_whole_log_on_disk_is_applied() {
    let me = PeerId::from_name("n1");
    let on_me = |name: &str| StreamAssignment {
        group: group(name, &["n1"]),
        ..crate::stream(name, StorageType::File)
    };
    let log = [
        on_me("GONE").encode_assign(),
        on_me("GONE").encode_remove(),
        on_me("KEPT").encode_assign(),
    ];
    let (mut meta, limits) = (Meta::new(me, MetaConfig::default()), Limits::default());
    meta.open(Time::ZERO);
    for (index, entry) in (1..).map(Index::new).zip(&log) {
        meta.found(index, entry, &limits);
    }
    for (index, entry) in (1..).map(Index::new).zip(log) {
        assert_eq!(meta.take_changes(), None);
        meta.apply(index, [entry].into_iter(), false, &limits).expect("it can be applied");
        if index > Index::new(1) {
            meta.settle(Time::ZERO, false);
            assert_eq!(meta.snapshot(), None);
        }
    }
    let changes = meta.take_changes().expect("there are some");
    assert_eq!((changes.changes.len(), &changes.gone[..]), (1, &["GONE".to_string()][..]));
    assert!(meta.snapshot().is_some());
}
