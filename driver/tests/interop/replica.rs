//! A [`Replica`] without a node takes the place of a real server in a stream's group.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use async_nats::Client;
use bytes::Bytes;
use futures_util::StreamExt;
use jetwake::event::RecoveryStatus;
use jetwake::ids::{GroupName, PeerId};
use jetwake::limits::Limits;
use jetwake::replica::{Config, Input, MemoryStorage, Output, Replica};
use jetwake::subject::Subject;
use jetwake::wire::StreamMessage;
use jetwake_tokio::internals::Clock;

use super::bed::{Bed, ELECTION_MAX, HEARTBEAT, Plan, Release, name, orders, store};
use crate::support::{ensure, eventually};

with_both_releases!(a_replica_catches_up_with_real_servers_and_completes_their_quorum);

/// The server that has no groups.
const ROUTER: usize = 3;

/// The replica, with all that its driver keeps.
struct Driver {
    replica: Replica,
    storage: MemoryStorage,
    clock: Clock,
    interest: BTreeSet<Subject>,
    /// The payloads of the applied messages.
    applied: Vec<Bytes>,
}

impl Driver {
    fn start(group: &str, server: usize) -> Self {
        let members = [0, 1, 2].map(|at| PeerId::from_name(&name(at)));
        let mut config = Config::new(GroupName::new(group).unwrap(), members[server], &members, 1);
        config.has_nats_servers = true;
        config.timers.heartbeat = HEARTBEAT;
        // It has no stream with which it could lead, so it leaves the elections to the servers.
        (config.timers.election_min, config.timers.election_max) =
            (ELECTION_MAX * 100, ELECTION_MAX * 200);
        let (mut storage, clock) = (MemoryStorage::default(), Clock::start());
        let replica = Replica::start(clock.now(), config, storage.open()).unwrap();
        Self { replica, storage, clock, interest: BTreeSet::new(), applied: Vec::new() }
    }

    /// Handles an input, and returns the messages to send.
    fn handle(&mut self, input: Input) -> Vec<(Subject, Option<Subject>, Bytes)> {
        let (mut next, mut sent) = (Some(input), Vec::new());
        while let Some(input) = next {
            self.replica.handle(self.clock.now(), input);
            while let Some(output) = self.replica.poll() {
                match self.storage.perform(output) {
                    Some(Output::Send { subject, reply, payload, .. }) => {
                        sent.push((subject, reply, payload));
                    }
                    Some(Output::Subscribe(subject)) => _ = self.interest.insert(subject),
                    Some(Output::Unsubscribe(subject)) => _ = self.interest.remove(&subject),
                    Some(Output::Apply { entries, .. }) => {
                        let decode = |entry| StreamMessage::decode(entry, &Limits::default()).ok();
                        let messages = entries.iter().filter_map(decode);
                        self.applied.extend(messages.map(|one| one.payload().to_vec().into()));
                    }
                    _ => {}
                }
            }
            next = self.storage.poll().or_else(|| self.storage.sync());
        }
        sent
    }
}

/// Connects a driver to the system account.
async fn run(driver: Arc<Mutex<Driver>>, client: Client) {
    let mut messages = client.subscribe("$NRG.>").await.expect("a subscription");
    loop {
        let input = match tokio::time::timeout(HEARTBEAT / 4, messages.next()).await {
            Ok(None) => return,
            Ok(Some(message)) => {
                let subject = Subject::from(message.subject.to_string());
                let reply = message.reply.map(|reply| Subject::from(reply.to_string()));
                let interest = &driver.lock().unwrap().interest;
                let is_wanted = interest.contains(&subject)
                    || subject.with_last_wildcard().is_some_and(|all| interest.contains(&all));
                match is_wanted {
                    true => {
                        Input::Received { from: None, subject, reply, payload: message.payload }
                    }
                    false => Input::DeadlineReached,
                }
            }
            Err(_) => Input::DeadlineReached,
        };
        let sent = driver.lock().unwrap().handle(input);
        for (subject, reply, payload) in sent {
            let subject = subject.to_string();
            let sent = match reply {
                Some(to) => client.publish_with_reply(subject, to.to_string(), payload).await,
                None => client.publish(subject, payload).await,
            };
            sent.expect("a valid message");
        }
    }
}

async fn a_replica_catches_up_with_real_servers_and_completes_their_quorum(release: Release) {
    let Some(mut bed) = Bed::start(&Plan::with_router(release, 3)).await else { return };
    let client = bed.client(ROUTER).await;
    let group = bed.create(&client, orders()).await;
    let payloads: Vec<_> = (0..30).map(|number| format!("order {number}")).collect();
    let publish = async |some: &[String]| {
        for payload in some {
            store(&client, "orders.new", payload.clone()).await;
        }
    };
    publish(&payloads[..10]).await;
    bed.settled(&group).await;
    let down = (bed.leader(&group).await + 1) % 3;
    bed.kill(down);

    let driver = Arc::new(Mutex::new(Driver::start(&group, down)));
    let task = tokio::spawn(run(Arc::clone(&driver), bed.system(ROUTER).await));
    publish(&payloads[10..20]).await;
    eventually("the replica's recovery", async || {
        let status = driver.lock().unwrap().replica.status();
        ensure(status.standing == RecoveryStatus::Whole, status)
    })
    .await;

    // From here on, the leader commits only with the replica's acknowledgements.
    let leader = bed.leader(&group).await;
    bed.kill(3 - leader - down);
    publish(&payloads[20..]).await;
    eventually("every message, in order", async || {
        let applied = driver.lock().unwrap().applied.clone();
        ensure(applied == payloads, applied)
    })
    .await;
    task.abort();
}
