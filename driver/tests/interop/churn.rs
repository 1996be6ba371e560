//! Creates, scales and deletes streams under publishing, while servers are killed.
//!
//! `JETWAKE_ROUNDS` sets the number of rounds, and `JETWAKE_SEED` the choice of faults.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_nats::Client;
use jetwake::ids::GroupName;
use jetwake::internals::Random;
use jetwake_tokio::disk::Disk;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::bed::{api, granted};
use super::rig::{Layout, Rig};
use crate::support::{ensure, env_number, eventually, json_lines, node_name, tree};

const NODES: usize = 5;
const REPLICAS: [usize; 3] = [1, 3, 5];

/// A stream, and a publisher that keeps its own record of the acknowledgements.
struct Stream {
    name: String,
    replicas: usize,
    /// The payload of each acknowledged sequence, in the order of the acks.
    acked: Arc<Mutex<Vec<(u64, String)>>>,
    publisher: JoinHandle<()>,
}

impl Stream {
    /// Starts publishing to a stream that does not exist yet. Names are reused.
    fn new(client: &Client, round: usize, replicas: usize) -> Self {
        let (name, acked) = (format!("S{}", round % 3), Arc::<Mutex<Vec<_>>>::default());
        let (client, subject, record) = (client.clone(), format!("{name}.a"), Arc::clone(&acked));
        let publisher = tokio::spawn(async move {
            for number in 0..u64::MAX {
                let payload = format!("{round}-{number}-{}", "x".repeat(200));
                let request = client.request(subject.clone(), payload.clone().into());
                if let Ok(Ok(ack)) = timeout(Duration::from_millis(500), request).await
                    && let Ok(ack) = serde_json::from_slice::<Value>(&ack.payload)
                    && let (Some(sequence), Value::Null) = (ack["seq"].as_u64(), &ack["error"])
                {
                    record.lock().unwrap().push((sequence, payload));
                }
                sleep(Duration::from_millis(5)).await;
            }
        });
        Self { name, replicas, acked, publisher }
    }

    /// Creates or updates the stream.
    async fn configure(&self, client: &Client, verb: &str) {
        let Self { name, replicas, .. } = self;
        let config =
            json!({ "name": name, "subjects": [format!("{name}.>")], "num_replicas": replicas });
        granted(client, &format!("STREAM.{verb}.{name}"), &config).await;
    }

    async fn delete(self, client: &Client) {
        self.publisher.abort();
        let subject = format!("STREAM.DELETE.{}", self.name);
        eventually(&subject, async || match api(client, &subject, &json!({})).await {
            // The answer to an earlier attempt may have been lost.
            Err(error) if error["err_code"] != 10059 => Err(error),
            _ => Ok(()),
        })
        .await;
    }

    /// Waits until the stream takes messages and exactly its replicas exist. Then checks that each
    /// of them holds every acknowledged message. Returns the number of those.
    async fn verify(&self, rig: &Rig) -> usize {
        let count = || self.acked.lock().unwrap().len();
        let before = count();
        eventually("more acks", async || ensure(count() > before + 10, &self.name)).await;
        let acked = self.acked.lock().unwrap().clone();
        let nodes = Vec::from_iter(0..NODES);
        let holders = eventually("the wanted replicas", async || {
            let lines = rig.jetwake(&["info", &self.name, "--json", "--check"], &nodes).await?;
            let infos: Vec<_> = json_lines(&lines).iter().map(|it| it["jetwake"].clone()).collect();
            let settled = infos.iter().all(|own| own["cluster_size"] == self.replicas);
            if settled && infos.len() == self.replicas { Ok(infos) } else { Err(lines) }
        })
        .await;
        for node in (0..NODES).filter(|at| holders.iter().any(|own| own["node"] == node_name(*at)))
        {
            eventually("every acknowledged message", async || {
                let text = rig.jetwake(&["get", &self.name, "1", "--count", "0"], &[node]).await?;
                let stored: BTreeSet<&str> = text.lines().collect();
                let line = |(sequence, payload): &(u64, _)| {
                    format!("{sequence} {}.a {payload}", self.name)
                };
                let missing = acked.iter().map(line).find(|line| !stored.contains(line.as_str()));
                missing.map_or(Ok(()), |line| Err(format!("node {node} is missing {line}")))
            })
            .await;
        }
        acked.len()
    }
}

/// Checks that a stopped node has no data of any stream that it ever opened.
fn assert_no_orphans(rig: &Rig, node: usize) {
    let log = rig.log(node);
    let words = log.split_whitespace().filter_map(|word| word.strip_prefix("id="));
    let groups: BTreeSet<_> = words.map(|group| GroupName::new(group).expect(group)).collect();
    for path in tree(&rig.dir(node)) {
        let text = path.display().to_string();
        assert!(!groups.iter().any(|group| text.contains(group.as_str())), "{text} is left");
    }
    let groups = Vec::from_iter(groups);
    let (_disk, opened) = Disk::open(&rig.dir(node), &groups, drop).expect("an intact directory");
    let left: BTreeMap<_, _> =
        (groups.iter().zip(opened)).filter(|(_, disk)| !disk.is_blank()).collect();
    assert!(!groups.is_empty() && left.is_empty(), "node {node}, of {groups:?}: {left:?}");
}

#[tokio::test]
async fn streams_come_scale_and_go_through_kills_without_loss_or_orphans() {
    let mut random = Random::new(env_number("JETWAKE_SEED", 1) as u64);
    // Small logs, so that new members and restarted nodes need snapshots and catchups.
    let layout =
        Layout { flags: &["--limit", "log_before_snapshot=4KiB"], ..Layout::jetwake(NODES) };
    let Some(mut rig) = Rig::start(layout).await else { return };
    let client = rig.client(0).await;
    let mut streams = VecDeque::from([Stream::new(&client, 0, 5), Stream::new(&client, 1, 1)]);
    for stream in &streams {
        stream.configure(&client, "CREATE").await;
        stream.verify(&rig).await;
    }
    let metrics: String = (0..NODES).map(|node| rig.http_get(node, "/metrics").1).collect();
    let mut commits = metrics.lines().filter(|line| line.contains("commit_latency_seconds_count"));
    assert!(commits.any(|line| line.contains("S1") && !line.ends_with(" 0")), "{metrics}");
    let mut verified = 0;
    for round in 2..2 + env_number("JETWAKE_ROUNDS", 2) {
        let oldest = streams.pop_front().expect("two streams");
        let others: Vec<_> = REPLICAS.into_iter().filter(|it| *it != streams[0].replicas).collect();
        streams[0].replicas = others[random.below(others.len())];
        streams.push_back(Stream::new(&client, round, REPLICAS[random.below(REPLICAS.len())]));
        // The client loses its own server, and usually another.
        let own = (0..NODES).find(|node| node_name(*node) == client.server_info().server_name);
        let victims = BTreeSet::from([own.expect("the client's server"), random.below(NODES)]);
        let delay = Duration::from_millis(random.below(60) as u64);
        let outage = Duration::from_millis(random.below(1500) as u64);
        eprintln!("round {round}: killing nodes {victims:?} after {delay:?}, for {outage:?}");
        let faults = async {
            sleep(delay).await;
            victims.iter().for_each(|node| rig.kill(*node));
            sleep(outage).await;
            victims.iter().for_each(|node| rig.run(*node));
        };
        let (scale, create) =
            (streams[0].configure(&client, "UPDATE"), streams[1].configure(&client, "CREATE"));
        tokio::join!(faults, oldest.delete(&client), scale, create);
        for stream in &streams {
            verified += stream.verify(&rig).await;
        }
    }
    for stream in streams {
        stream.delete(&client).await;
    }
    for node in 0..NODES {
        eventually("only the meta group is left", async || {
            let table = rig.jetwake(&["info", "--check"], &[node]).await?;
            ensure(table.lines().count() == 2, table)
        })
        .await;
    }
    (0..NODES).for_each(|node| rig.stop(node));
    (0..NODES).for_each(|node| assert_no_orphans(&rig, node));
    eprintln!("{verified} acknowledged messages were found on all their replicas");
}
