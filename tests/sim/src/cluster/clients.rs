//! Carries requests and responses between clients and nodes, with delays and losses, and records
//! the responses.

use jetwake::command::Message;
use jetwake::event::Request;
use jetwake::ids::{GroupId, RequestId, Sequence};
use jetwake::time::Duration;

use super::losses::Harm;
use super::{Cluster, Due, Requester};
use crate::administration::Outcome;
use crate::checkers::{batches_whole, refused_for_cause};
use crate::client::{Client, ClientPlan, Task, Told};
use crate::deliveries::Step;
use crate::dice::PerMillion;
use crate::history::History;
use crate::network::Machine;
use crate::record::Kind;
use crate::records;
use crate::story::Detail;

/// The maximum pause between two messages of a batch.
const WITHIN_BATCH: Duration = Duration::from_millis(4);
/// The chance that a request goes to a random node: for a message of a batch, and for any other.
const RANDOM_NODE: [PerMillion; 2] = [5_000, 50_000];
/// The error codes after which a batch may succeed if it is sent again: no leader is available, or
/// the batch is being stored. Any other error would recur.
const RETRYABLE: [u64; 4] = [10_008, 10_009, 10_023, 10_158];

impl Cluster {
    /// Starts a client, and returns its number.
    pub fn add_client(&mut self, mut plan: ClientPlan) -> usize {
        plan.interval = plan.interval.max(self.setup.client_interval);
        let number = self.clients.len();
        let dice = self.dice.fork();
        self.clients.push(Client::new(number, plan, dice));
        self.agenda.put(self.now, Due::ClientActs(number));
        number
    }

    /// Returns a client, for example to change its plan.
    pub fn client_mut(&mut self, client: usize) -> &mut Client {
        &mut self.clients[client]
    }

    /// Whether no client has an outstanding request.
    pub fn clients_are_done(&self) -> bool {
        self.clients.iter().all(|client| client.unfinished() == 0)
    }

    pub(super) fn client_acts(&mut self, number: usize) {
        let client = &mut self.clients[number];
        let group = client.plan.group.0 as usize;
        let interval = client.plan.interval;
        if let Some(task) = client.next_task(&mut self.histories[group]) {
            client.hurried += u32::from(matches!(task, Task::Member { .. }));
            self.client_asks(number, task);
        }
        let client = &mut self.clients[number];
        if !client.stopped {
            let rest = if client.is_gathering() {
                interval.min(WITHIN_BATCH)
            } else {
                // The messages of a batch count towards the client's rate.
                interval + self.setup.client_interval * core::mem::take(&mut client.hurried)
            };
            self.agenda.put(self.now + rest, Due::ClientActs(number));
        }
    }

    /// Stops a client from starting requests. It still completes the outstanding ones.
    pub fn stop_client(&mut self, client: usize) {
        self.clients[client].stopped = true;
    }

    /// Stops every client.
    pub fn stop_clients(&mut self) {
        (0..self.clients.len()).for_each(|client| self.stop_client(client));
    }

    fn client_asks(&mut self, number: usize, task: Task) {
        let id = self.next_request();
        let machine = self.choose_node(number, task);
        let client = &mut self.clients[number];
        let group = client.plan.group;
        let request = client.request(task, &self.histories[group.0 as usize]);
        client.asked(id, task);
        let losses = client.plan.losses;
        let travels = travel(client);
        let lost = client.dice().chance(losses);
        self.agenda
            .put(self.now + self.clients[number].plan.timeout, Due::ClientGivesUp(number, id));
        if matches!(task, Task::Publish(_)) {
            self.coverage.count("publishes sent");
        }
        if !lost {
            self.agenda.put(self.now + travels, Due::Request { machine, id, group, request });
        }
    }

    /// Chooses the node for a request: usually the leader, and sometimes a random one.
    fn choose_node(&mut self, number: usize, task: Task) -> Machine {
        let group = self.clients[number].plan.group;
        let anywhere = matches!(task, Task::Read(_) | Task::Forward(_));
        let leader = self.leader(group).filter(|_| !anywhere);
        let machines = self.setup.machines;
        let dice = self.clients[number].dice();
        let random_node = Machine(dice.place(machines));
        let strays = RANDOM_NODE[usize::from(!matches!(task, Task::Member { .. }))];
        if dice.chance(strays) { random_node } else { leader.unwrap_or(random_node) }
    }

    pub(super) fn request_arrives(
        &mut self,
        machine: Machine,
        id: RequestId,
        group: GroupId,
        request: Request,
    ) {
        // A request arrives even if its client has timed out.
        let Some(client) = self.clients.iter().position(|client| client.has_asked(id)) else {
            return;
        };
        if self.is_up(machine) {
            self.hand_request(machine, id, group, request, Requester::Client(client));
        } else {
            let travels = travel(&mut self.clients[client]);
            self.agenda.put(self.now + travels, Due::ClientGivesUp(client, id));
        }
    }

    pub(super) fn send_response(&mut self, number: usize, id: RequestId, told: Told) {
        let client = &mut self.clients[number];
        let losses = client.plan.losses;
        let travels = travel(client);
        if !client.dice().chance(losses) {
            self.agenda.put(self.now + travels, Due::ClientReceives(number, id, told));
        }
    }

    pub(super) fn client_gives_up(&mut self, number: usize, id: RequestId) {
        if let Some(task) = self.clients[number].give_up(id) {
            self.coverage.count("requests given up");
            self.ask_again(number, task, None);
        }
    }

    /// Retries a publish after a backoff. Deletes and reads are not retried.
    fn ask_again(&mut self, number: usize, task: Task, code: Option<u64>) {
        if let Task::Wish(request) = task {
            // A request that timed out or found no leader may still take effect.
            let outcome = match code {
                None | Some(10_008) => Outcome::Unknown,
                Some(_) => Outcome::Refused,
            };
            let group = self.clients[number].plan.group.0 as usize;
            let what = self.histories[group].administration.hear(request, outcome);
            return self.coverage.count(what);
        }
        if let Task::Member { batch, commits, .. } = task {
            let client = &mut self.clients[number];
            client.leaves(batch);
            let is_retryable =
                code.is_none_or(|code| RETRYABLE.contains(&code) && client.bears_refusal(batch));
            if commits && is_retryable {
                client.sends_again(batch);
            }
        }
        let for_good = code.is_some_and(refused_for_cause::is_for_good);
        if matches!(task, Task::Publish(_)) && !for_good {
            let client = &mut self.clients[number];
            client.rests();
            let backoff = client.plan.backoff;
            let rest = backoff + client.dice().duration(&(Duration::ZERO..backoff));
            self.agenda.put(self.now + rest, Due::ClientRetries(number, task));
        }
    }

    pub(super) fn client_retries(&mut self, number: usize, task: Task) {
        let client = &mut self.clients[number];
        if client.unfinished() == 0 {
            // Its group was removed.
            return;
        }
        client.rested();
        let history = &self.histories[client.plan.group.0 as usize];
        // A late response has made the retry unnecessary, and retries can overload a slow group.
        if !matches!(task, Task::Publish(message) if history.is_stored(message)) {
            self.client_asks(number, task);
        }
    }

    pub(super) fn client_receives(&mut self, number: usize, id: RequestId, told: Told) {
        let Some((task, waited)) = self.clients[number].hear(id) else { return };
        let group = self.clients[number].plan.group;
        if let Told::Refused { code, text } = &told {
            self.coverage.count("requests refused");
            self.operator.has_refused_ids |= self.healed && text.contains("no room for more ids");
            self.log_at(Detail::Messages, None, Some(group), |_| {
                Kind::Client(format!("client {number} is refused: {code} {text}"))
            });
            if let Task::Step(step) = task {
                self.histories[group.0 as usize].deliveries.refused(step, *code);
            }
            if waited {
                self.ask_again(number, task, Some(*code));
            }
            return;
        }
        if matches!(task, Task::Wish(_)) && !waited {
            // Later requests may have changed the stream since.
            return;
        }
        if let Task::Member { batch, .. } = task {
            self.clients[number].goes_on(batch);
        }
        match self.learn(group, task, told) {
            Ok(what) => self.coverage.count(what),
            // Any replica answers a read, also one of another history.
            Err(_) if self.harm(group) == Harm::Forgotten && matches!(task, Task::Read(_)) => {}
            Err(_) if self.is_lossy(group) && matches!(task, Task::Step(_)) => {}
            Err(what) => self.violate("responses are consistent", what),
        }
    }

    /// Records a response in the history, and returns the state that it reaches.
    fn learn(&mut self, group: GroupId, task: Task, told: Told) -> Result<&'static str, String> {
        let history = &mut self.histories[group.0 as usize];
        match (task, told) {
            (Task::Publish(number), Told::Acknowledged { sequence, duplicate }) => {
                let first = history.acknowledge(number, sequence)?;
                Ok(match (duplicate, first) {
                    (true, _) => "publishes acknowledged as duplicates",
                    (false, true) => "publishes acknowledged",
                    (false, false) => "publishes acknowledged again",
                })
            }
            (Task::Publish(number), Told::Committed(_)) => {
                let first = history.commit(number);
                Ok(if first { "publishes acknowledged" } else { "publishes acknowledged again" })
            }
            (Task::Step(Step::Deliver(asked)), Told::Delivered(delivery)) => {
                history.deliveries.delivered(asked, delivery)?;
                Ok(if delivery.count == 1 { "deliveries" } else { "deliveries of the same again" })
            }
            (Task::Step(Step::Acknowledge(sequence, _)), Told::Done) => {
                history.deliveries.acknowledged(sequence);
                Ok("deliveries acknowledged")
            }
            (Task::Step(Step::Skip(_)), Told::Done) => Ok("messages passed over"),
            (Task::Wish(request), Told::Done) => {
                Ok(history.administration.hear(request, Outcome::Granted))
            }
            (Task::Forward(_), Told::Done) => Ok("proposals forwarded"),
            (Task::Delete(sequence), Told::Done) => {
                history.deleted(sequence);
                Ok("deletes acknowledged")
            }
            (Task::Purge(number), Told::Done) => {
                history.purged(number);
                Ok("purges acknowledged")
            }
            (Task::Member { commits: false, .. }, Told::Kept) => Ok("messages of batches kept"),
            (Task::Member { batch, commits: true, .. }, Told::Acknowledged { sequence, .. }) => {
                history.acknowledge_batch(batch, sequence)?;
                Ok("batches acknowledged")
            }
            (Task::Read(first), Told::Messages { messages, next }) => {
                // A falsified message can be read until scrubbing finds it.
                let falsified =
                    |at| self.disks.iter().any(|disk| disk.was_falsified(group, at, at));
                check_messages(history, first, (&messages, next), falsified)?;
                Ok("reads")
            }
            (task, told) => Err(format!("{task:?} is answered by {told:?}")),
        }
    }
}

/// Checks that every message of a read was published, and has its acknowledged sequence. A
/// falsified message may have another payload.
fn check_messages(
    history: &History,
    first: Sequence,
    (messages, next): (&[Message], Option<Sequence>),
    falsified: impl Fn(Sequence) -> bool,
) -> Result<(), String> {
    let mut before = first.previous();
    let mut ids = batches_whole::Ids::new();
    for message in messages {
        let sequence = message.sequence;
        if sequence <= before {
            return Err(format!("a read gives {sequence} after {before}"));
        }
        before = sequence;
        if history.leaves_markers() && records::is_marker(&message.header) {
            continue;
        }
        let id = records::message_id(&message.header);
        let Some((number, publication)) = id.as_ref().and_then(|id| history.by_id(id)) else {
            return Err(format!("a read gives {sequence}, which was never published"));
        };
        let whole = (publication.payload == message.payload || falsified(sequence))
            && publication.subject == message.subject
            && publication.header == message.header;
        if !whole || !history.may_be_at(number, sequence) {
            let id = publication.id.escape_ascii();
            return Err(format!("a read gives {id} as {sequence}, changed or moved"));
        }
        ids.insert(sequence, publication.id.clone());
    }
    // The read shows which messages exist up to `next`, or to the end if there is none.
    let last = next.map_or(Sequence::MAX, Sequence::previous);
    batches_whole::check(&ids, &(first..=last), |at, id| history.may_lack(at, id))
        .map_err(|what| format!("a read gives a part of a batch: {what}"))
}

fn travel(client: &mut Client) -> Duration {
    client.dice().duration(&(Duration::from_micros(100)..Duration::from_millis(3)))
}
