//! Connects the nodes to the NATS server of a JetStream run, and disturbs those connections.

use jetwake::command::ClientCommand;
use jetwake::event::{ClientEvent, ClientMessage, Event};
use jetwake::ids::{ByteCount, GroupId};
use jetwake::options::ServerOptions;
use jetwake::time::{Duration, Time};
use jetwake::wire::ClientInfo;

use super::driver::Driver;
use super::perform::CONTRACT;
use super::promises::Promises;
use super::quota::Quota;
use super::{Cluster, Due};
use crate::dice::Dice;
use crate::faults::Fault;
use crate::jetstream::backups::Backups;
use crate::jetstream::clients::Clients;
use crate::jetstream::plan::Plan;
use crate::jetstream::rights;
use crate::jetstream::routers::{Routers, Segment};
use crate::jetstream::server::{Connection, Frame, Server};
use crate::jetstream::watcher::Watcher;
use crate::network::Machine;
use crate::numbers::Member;
use crate::record::Kind;
use crate::setup::Setup;
use crate::story::Detail;

/// The interval at which a node tries to connect.
const RECONNECT: Duration = Duration::from_millis(20);

/// The time within which every pull expires, on a clock that is slow.
const LONGEST_PULL: Duration = Duration::from_secs(1);

/// Everything that a JetStream run adds to a cluster.
#[derive(Debug)]
pub(super) struct JetStream {
    dice: Dice,
    pub(super) server: Server,
    pub(super) clients: Clients,
    pub(super) promises: Promises,
    pub(super) quota: Option<Quota>,
    /// Whether the workers have stopped pulling.
    stopped: bool,
}

/// A scheduled step of a JetStream run.
#[derive(Debug)]
pub(super) enum Step {
    Arrival(Connection, Frame),
    /// A process notices that it has lost its connection, and cannot connect before a time.
    Notice {
        machine: Machine,
        incarnation: u32,
        until: Time,
    },
    Connect {
        machine: Machine,
        incarnation: u32,
        until: Time,
    },
    ClientsAct,
    Publish(ClientMessage),
    Route(Segment),
    RaiseQuota,
}

impl Cluster {
    /// A cluster whose only configured group is the meta group, and whose nodes serve JetStream
    /// clients: through their own routers if it `is_routed`, and otherwise through a NATS server.
    pub(crate) fn with_jetstream(
        mut setup: Setup,
        mut driver: Driver,
        is_routed: bool,
        dice: &mut Dice,
    ) -> Self {
        driver.serve_clients();
        let mut server = Server::new(setup.machines, dice.fork());
        server.routers = is_routed.then(|| Routers::new(dice.fork()));
        let mut plan = Plan::draw(setup.machines, dice);
        if driver.recovers() {
            plan.use_memory(&mut driver.dice);
        }
        let mut clients = Clients::new(plan, setup.client_interval * 4, &mut server, dice.fork());
        // A watch is in memory too. The consumers of other streams are on all their servers.
        let mut own_dice = Dice::new(dice.clone().bits().rotate_left(17));
        let may_watch = is_routed && driver.recovers();
        if may_watch && clients.plan.streams[0]["retention"] == "limits" && own_dice.chance(600_000)
        {
            clients.watcher = Some(Watcher::new(own_dice, &mut server));
        }
        let mut own_dice = Dice::new(dice.clone().bits().rotate_left(29));
        if own_dice.chance(300_000) {
            // A backup then takes many reads, between which the stream changes.
            setup.limits.read_messages = setup.limits.read_messages.min(4);
            clients.backups = Some(Backups::new(own_dice, &mut server));
        }
        let promises = Promises::default();
        let quota = Quota::draw(Dice::new(!dice.clone().bits())).filter(|_| is_routed);
        let jetstream = Box::new(JetStream {
            dice: dice.fork(),
            server,
            clients,
            promises,
            quota,
            stopped: false,
        });
        let mut cluster = Self::create(dice.bits(), setup, Some(jetstream), driver);
        cluster.schedule(Time::ZERO, Step::ClientsAct);
        cluster
    }

    pub(super) fn schedule(&mut self, at: Time, step: Step) {
        self.agenda.put(at, Due::JetStream(Box::new(step)));
    }

    /// Schedules what the server and the clients have sent.
    fn flush_jetstream(&mut self) {
        self.flush_routers();
        let backups = self.jetstream.as_mut().and_then(|it| it.clients.backups.as_mut());
        for backup in backups.map(|it| std::mem::take(&mut it.complete)).unwrap_or_default() {
            self.check_backup(&backup);
        }
        let Some(JetStream { server, clients, .. }) = self.jetstream.as_deref_mut() else { return };
        clients.reached.drain(..).for_each(|state| self.coverage.count(state));
        let frames = server.sent.drain(..).map(|(at, on, frame)| (at, Step::Arrival(on, frame)));
        let messages = clients.outbox.drain(..);
        let messages = messages.map(|(delay, message)| (self.now + delay, Step::Publish(message)));
        for (at, step) in frames.chain(messages) {
            self.agenda.put(at, Due::JetStream(Box::new(step)));
        }
    }

    /// Passes the routers' output to the clients, and schedules the rest.
    fn flush_routers(&mut self) {
        let Some(JetStream { server, clients, .. }) = self.jetstream.as_deref_mut() else { return };
        let Some(routers) = &mut server.routers else { return };
        let (events, error) = (routers.flush(self.now), routers.errors.pop());
        let leak = routers.leaks.pop();
        routers
            .received
            .drain(..)
            .for_each(|(to, message)| clients.receive(self.now, to, &message));
        for (at, segment) in routers.sent.drain(..) {
            self.agenda.put(at, Due::JetStream(Box::new(Step::Route(segment))));
        }
        events.into_iter().for_each(|(to, event)| server.send(self.now, to, Frame::ToNode(event)));
        if let Some(error) = error {
            self.violate(CONTRACT, format!("a router reports {error}"));
        }
        if let Some(leak) = leak {
            self.violate(rights::ENDED, leak);
        }
    }

    /// Lets a new process connect to the NATS server.
    pub(super) fn start_leaf(&mut self, machine: Machine) {
        let Some(jetstream) = &mut self.jetstream else { return };
        jetstream.server.close(machine);
        jetstream.server.routers.iter_mut().for_each(|routers| routers.stop(self.now, machine));
        let (incarnation, until) = (self.incarnations[machine.0], self.now);
        self.schedule(self.now + RECONNECT, Step::Connect { machine, incarnation, until });
        self.start_quota(machine);
    }

    /// Closes the connection of a process that has died. Its last output may still arrive.
    pub(super) fn end_leaf(&mut self, machine: Machine) {
        let Some(JetStream { server, dice, .. }) = self.jetstream.as_deref_mut() else { return };
        if let Some(routers) = &mut server.routers {
            routers.stop(self.now, machine);
            server.close(machine);
        } else if dice.chance(500_000) {
            server.send(self.now, machine, Frame::Close)
        } else {
            server.close(machine);
        }
        self.flush_jetstream();
    }

    pub(super) fn send_on_leaf(&mut self, machine: Machine, node: &Member, command: ClientCommand) {
        self.check_client_command(machine, node, &command);
        if let ClientCommand::Publish(message) | ClientCommand::Deliver { message, .. } = &command {
            self.log_at(Detail::Messages, Some(machine), None, |_| {
                Kind::Reported(format!("sends to clients: {}", describe(message)))
            });
        }
        let Some(jetstream) = &mut self.jetstream else { return };
        match &mut jetstream.server.routers {
            Some(routers) => routers.perform(self.now, machine, &command),
            None => jetstream.server.send(self.now, machine, Frame::ToServer(command)),
        }
        self.flush_jetstream();
    }

    pub(super) fn step_jetstream(&mut self, step: Step) {
        let Some(jetstream) = self.jetstream.as_deref_mut() else { return };
        let (now, JetStream { server, clients, promises, stopped, .. }) = (self.now, jetstream);
        match step {
            Step::Arrival(connection, _) if !server.is_open(connection) => {}
            Step::Arrival(Connection { machine, .. }, Frame::Close) => drop(server.close(machine)),
            Step::Arrival(Connection { machine, .. }, Frame::ToNode(event)) => {
                if let ClientEvent::Message(message) = &event {
                    self.log_at(Detail::Messages, Some(machine), None, |_| {
                        Kind::Asked(describe(message))
                    });
                }
                self.deliver(machine, Event::Client(event));
            }
            Step::Arrival(Connection { machine, .. }, Frame::ToServer(command)) => {
                match server.perform(machine, command) {
                    Ok(all) => {
                        all.iter().for_each(|(to, message)| clients.receive(now, *to, message))
                    }
                    Err(what) => self.violate(CONTRACT, what),
                }
            }
            Step::Notice { machine, incarnation, .. }
            | Step::Connect { machine, incarnation, .. }
                if self.incarnations[machine.0] != incarnation => {}
            Step::Notice { machine, incarnation, until } => {
                self.deliver(machine, Event::Client(ClientEvent::Disconnected));
                self.schedule(now + RECONNECT, Step::Connect { machine, incarnation, until });
            }
            Step::Connect { machine, until, .. }
                if now < until || self.processes[machine.0].paused =>
            {
                self.schedule(now + RECONNECT, step);
            }
            Step::Connect { machine, .. } => {
                server.connect(now, machine);
                let budget = self.driver.budget_of(machine);
                server.routers.iter_mut().for_each(|routers| routers.start(machine, budget));
                let can_hold = server.routers.is_some();
                self.log(machine, None, |_| Kind::Reported("connects to the NATS server".into()));
                if can_hold {
                    self.deliver(machine, Event::Client(ClientEvent::CanHold));
                    self.deliver(machine, Event::Client(ClientEvent::DeferCommits));
                }
                self.deliver(
                    machine,
                    Event::Client(ClientEvent::Connected { max_payload: 1 << 20 }),
                );
            }
            Step::Route(segment) => {
                if let Some(routers) = &mut server.routers {
                    routers.arrive(now, segment);
                }
            }
            Step::RaiseQuota => self.raise_quota(),
            Step::ClientsAct if *stopped => {}
            Step::ClientsAct => {
                clients.draining = self.healed;
                if let Some(routers) = &mut server.routers {
                    routers.review_rights(now, clients.numbered);
                    routers.reconnect(now);
                }
                let pause = clients.act(now, server);
                self.schedule(now + pause, Step::ClientsAct);
            }
            Step::Publish(message) => {
                promises.client_publishes(&message);
                server.publish(now, &message);
            }
        }
        self.flush_jetstream();
    }

    /// Stops the workers, and waits until their last pulls have expired.
    pub(super) fn stop_workers(&mut self) {
        if self.jetstream.as_mut().is_some_and(|it| !std::mem::replace(&mut it.stopped, true)) {
            self.advance(self.now + LONGEST_PULL);
        }
    }

    /// Whether a delivery, a reload, or a client's message other than a pull, is on its way.
    pub(super) fn has_client_traffic(&self) -> bool {
        self.agenda.any(|due| match due {
            Due::JetStream(step) => match &**step {
                Step::Publish(message)
                | Step::Arrival(_, Frame::ToNode(ClientEvent::Message(message))) => {
                    !message.subject.starts_with(b"$JS.API.CONSUMER.MSG.NEXT.")
                }
                Step::Arrival(_, Frame::ToServer(ClientCommand::Deliver { .. }))
                | Step::RaiseQuota
                | Step::Route(_) => true,
                _ => false,
            },
            _ => false,
        })
    }

    /// Takes the right to pull from a worker for the duration of some faults.
    fn deny_pulls(&mut self, until: Time) {
        if let Some(JetStream { server, clients, dice, .. }) = self.jetstream.as_deref_mut()
            && let Some(routers) = &mut server.routers
            && dice.chance(300_000)
            && let Some(client) = clients.draw_puller()
            && routers.deny_pulls(self.now, client, until)
        {
            self.note(None, "rights to pull ended");
        }
    }

    /// Extends a fault to the connections of the NATS server. Returns true if that replaces the fault.
    pub(crate) fn disturb_leaves(
        &mut self,
        fault: Fault,
        (group, victim): (GroupId, Machine),
        lasts: Duration,
    ) -> bool {
        if self.jetstream.is_none() {
            return false;
        }
        let (now, until, leader) = (self.now, self.now + lasts, self.leader(group));
        self.lower_quota(until);
        self.deny_pulls(until);
        let Some(jetstream) = self.jetstream.as_deref_mut() else { return false };
        let JetStream { server, clients, dice, .. } = jetstream;
        let machine = leader.filter(|_| dice.chance(500_000)).unwrap_or(victim);
        match fault {
            Fault::Members => clients.resize(self.setup.machines),
            _ if dice.chance(400_000) => {}
            Fault::CutOneWay | Fault::Isolate | Fault::Partition if server.routers.is_some() => {
                server.routers.iter_mut().for_each(|routers| routers.cut(now, machine, until));
                self.note(Some(machine), "routes lost");
            }
            Fault::CutOneWay | Fault::Isolate | Fault::Partition if server.close(machine) => {
                let (incarnation, notice) =
                    (self.incarnations[machine.0], Duration::ZERO..lasts / 2);
                let at = now + dice.duration(&notice);
                self.note(Some(machine), "leaf connections lost");
                self.schedule(at, Step::Notice { machine, incarnation, until });
            }
            Fault::Clog | Fault::SlowLink => {
                server.clog(machine, until);
                server.routers.iter_mut().for_each(|routers| routers.clog(machine, until));
                let room = |bytes| Frame::ToNode(ClientEvent::Room(ByteCount::new(bytes)));
                server.sent.push((now, server.connection(machine), room(0)));
                for (at, congested) in [(now + lasts / 2, true), (until, false)] {
                    // A run sends too little for a router to report this itself.
                    let (subject, queue) = (">".into(), "".into());
                    let frame = Frame::ToNode(match server.routers {
                        Some(_) => {
                            ClientEvent::InterestBlocked { subject, queue, blocked: congested }
                        }
                        None => ClientEvent::Congested(congested),
                    });
                    server.sent.push((at, server.connection(machine), frame));
                }
                server.sent.push((until, server.connection(machine), room(u64::MAX)));
                self.note(Some(machine), "leaf connections clogged");
            }
            Fault::Weather | Fault::Replay if server.routers.is_some() && dice.chance(500_000) => {
                let events = draw_reload(self.setup.limits.message, dice);
                for (at, event) in [now, until].into_iter().zip(events) {
                    server.sent.push((at, server.connection(machine), Frame::ToNode(event)));
                }
                self.note(Some(machine), "configurations reloaded");
            }
            Fault::Weather | Fault::Replay => clients.disconnect_worker(now, until, server),
            _ => {}
        }
        self.flush_jetstream();
        fault == Fault::Members
    }
}

/// The event of a reload in `jetwake serve`, and that of the reload that undoes it.
fn draw_reload(max_message: ByteCount, dice: &mut Dice) -> [ClientEvent; 2] {
    match dice.below(5) {
        0 => [true, false].map(ClientEvent::SystemAccount),
        1 => [ByteCount::new(16 << dice.below(8)), max_message].map(ClientEvent::MaxMessage),
        2 => [vec![], vec![ClientInfo::GLOBAL_ACCOUNT.into()]].map(ClientEvent::EnabledAccounts),
        3 => [true, false].map(ClientEvent::GlobalNeedsStream),
        _ => {
            let mut small = ServerOptions::default();
            [small.memory, small.disk] = [ByteCount::new(256 << dice.below(10)); 2];
            [small, ServerOptions::default()].map(|it| ClientEvent::Capacity(it.into()))
        }
    }
}

fn describe(message: &ClientMessage) -> String {
    let ClientMessage { subject, reply, header, payload } = message;
    let parts = [subject, reply, header, payload].into_iter().filter(|part| !part.is_empty());
    let parts = parts.map(|part| part[..part.len().min(200)].escape_ascii().to_string());
    parts.collect::<Vec<_>>().join(" ")
}
