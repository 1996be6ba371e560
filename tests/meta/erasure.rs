//! An erasing delete reaches a replica that was down.

use jetwake::command::StoreChange::EraseRanges;
use jetwake::event::Request;
use jetwake::ids::Sequence;
use jetwake::time::Duration;
use serde_json::json;

use crate::rig::{Servers, ok};

#[test]
fn an_erasure_reaches_a_replica_through_a_snapshot() {
    let last = Sequence::new(3);
    for (no_erase, is_applied, expected) in [
        (true, true, None),
        (false, true, Some(EraseRanges(vec![(last, last)]))),
        (false, false, Some(EraseRanges(vec![]))),
    ] {
        let mut servers = Servers::serving(3);
        servers.js_create(json!({"name": "S", "subjects": ["S.a"], "num_replicas": 3}));
        let away = servers.follower("S");
        servers.fill("S", 1);
        servers.write_times.extend((!is_applied).then_some((away, Duration::from_secs(1))));
        servers.fill("S", 2);
        // The second snapshot holds no erasure that the replica has missed.
        for (sequence, no_erase, expected) in [(3, no_erase, expected), (2, true, None)] {
            servers.stop(away);
            servers.write_times.clear();
            let sequence = Sequence::new(sequence);
            ok(servers.ask_stream("S", Request::Delete { sequence, no_erase }));
            servers.restart_each(servers.others(away));
            servers.fill("S", 1);
            servers.compact("S");
            servers.start(away);
            servers.common_state("S", Duration::from_secs(5));
            let erasures = servers.erasures.remove(&away).unwrap_or_default();
            assert_eq!(erasures.first(), expected.as_ref());
        }
    }
}
