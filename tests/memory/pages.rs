//! The memory of a node whose stream has ten times the messages that its index keeps resident.

use allocation_counter::measure;
use jetwake::command::{Command, StoreChange};
use jetwake::config::{GroupKind, MetaConfig};
use jetwake::event::{Event, Request};
use jetwake::ids::GroupId;
use jetwake::internals::Random;
use jetwake::time::Duration;
use serde_json::{Value, json};

use crate::cluster::{Cluster, Hooks};

/// A store that only notes its last sequence.
#[derive(Default)]
struct Forgetful(u64);

impl Hooks for Forgetful {
    fn intercept(cluster: &mut Cluster<Self>, _: usize, mut command: Command) -> Option<Command> {
        if let Command::Store { change, mark, .. } = &mut command {
            (*change, cluster.0) = (StoreChange::Mark, mark.last.get());
        }
        Some(command)
    }
}

/// The bytes of a node after `count` publishes of random sizes to random subjects.
fn bytes_after(config: &Value, resident: u64, subjects: u64, count: u64) -> i64 {
    let groups = [(
        "_meta_".into(),
        GroupKind::Meta(MetaConfig { cluster: "C".into(), ..MetaConfig::default() }),
    )];
    let (mut cluster, mut random) = (Cluster::<Forgetful>::stopped(1, groups), Random::new(1));
    cluster.servers[0].setup.options.resident_messages = resident;
    cluster.start_empty(0);
    cluster.wait(Duration::from_secs(10));
    let (client, subject) = (r#"{"acc":"$G"}"#.into(), "$JS.API.STREAM.CREATE.S".into());
    cluster.ask(
        0,
        GroupId(0),
        Request::Api { client, subject, payload: config.to_string().into() },
    );
    cluster.wait(Duration::from_secs(10));
    let group = cluster.node(0).groups().last().expect("the stream");
    for number in 1..=count {
        let subject = format!("s.{}", random.below(subjects as usize)).into();
        let payload = [0; 64][..random.below(64)].to_vec().into();
        let request = Request::Publish { subject, header: "".into(), payload };
        let (id, now) = (cluster.next_request(), cluster.now);
        cluster.node_mut(0).handle(now, Event::Request { id, group, request });
        if number % 100 == 0 {
            cluster.poll(0);
            cluster.wait(Duration::from_millis(5));
            cluster.answers.clear();
        }
    }
    cluster.wait(Duration::from_secs(2));
    cluster.ask(0, group, Request::Snapshot);
    cluster.wait(Duration::from_secs(2));
    assert_eq!(cluster.0, count);
    let node = cluster.servers[0].node.take();
    drop(cluster);
    -measure(|| drop(node)).bytes_current
}

#[test]
fn ten_times_the_messages_take_at_most_twice_the_memory() {
    let resident = std::env::var("JETWAKE_RESIDENT_MESSAGES").map(|it| it.parse().unwrap());
    let resident = resident.unwrap_or(50_000);
    let cases = [("work queue", "workqueue", -1, 100), ("bucket", "limits", 64, resident / 5)];
    let sizes = cases.map(|(what, retention, history, subjects)| {
        let config = json!({
            "name": "S", "subjects": ["s.*"], "retention": retention, "max_msgs_per_subject": history,
        });
        let sizes = [1, 10].map(|times| bytes_after(&config, resident, subjects, times * resident));
        println!("{what}: {sizes:?} bytes after {resident} messages, and ten times as many");
        sizes
    });
    assert!(sizes.iter().all(|[small, large]| *large <= 2 * small), "{sizes:?}");
}
