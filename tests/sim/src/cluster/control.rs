//! The operations that tests and faults perform on a cluster: crashes, partitions, pauses, requests
//! and waits.

use jetwake::command::{Answer, Role};
use jetwake::config::GroupKind;
use jetwake::event::{Address, Event, Request, Task};
use jetwake::ids::{GroupId, Index, PeerId, RequestId};
use jetwake::time::{Duration, Time};
use jetwake::wire::StreamConfig;

use super::losses::Harm;
use super::{Cluster, Due, POLL_INTERVAL, Pending, Requester};
use crate::checkers::Seen;
use crate::dice::Dice;
use crate::faults::Relief;
use crate::network::Machine;
use crate::numbers::Member;
use crate::pairs::Hazard;
use crate::process::{ChangeDoom, Doom};
use crate::record::Kind;
use crate::story::Detail;
use crate::wording;

impl Cluster {
    /// Restarts a machine with its own settings for the first group, which must be a stream.
    pub fn restart_with(&mut self, machine: Machine, settings: StreamConfig) {
        self.own_settings.insert(machine, settings);
        self.crash(machine);
        self.restart(machine);
    }

    /// Starts a machine's process from the contents of its disk.
    pub(super) fn start(&mut self, machine: Machine) {
        if self.operator.absent.contains(&machine) {
            return;
        }
        self.incarnations[machine.0] += 1;
        let incarnation = self.incarnations[machine.0];
        // Each start has a new seed, as with a driver that takes one from the operating system.
        let of_start = u64::from(incarnation) << 8 | machine.0 as u64;
        let seed = Dice::new(self.seed ^ of_start.wrapping_mul(0x9e37_79b9_7f4a_7c15)).bits();
        let mut config = self.setup.config(machine, seed);
        if let Some(own) = self.own_settings.get(&machine) {
            config.groups[0].kind = GroupKind::Stream(own.clone());
        }
        match self.create_node(machine, config) {
            Ok(node) => {
                let numbers = self.numbers.clone();
                self.processes[machine.0].node = Some(Box::new(Member::new(node, numbers)));
            }
            Err(error) => return self.violate("a node starts", format!("{machine}: {error}")),
        }
        self.coverage.count("starts");
        self.log(machine, None, |_| Kind::Started);
        self.addresses.start(machine);
        self.start_engine(machine);
        self.start_driver(machine);
        self.start_leaf(machine);
        self.start_application(machine);
        for group in 0..self.setup.groups.len() {
            let group = GroupId(group as u32);
            let disk = self.disks[machine.0].opened(group);
            self.observe(machine, &Seen::Started { group });
            self.start_plain(machine, group);
            if self.incarnations[machine.0] == incarnation {
                self.deliver(machine, Event::Opened { group, disk });
            }
        }
        self.resume_reports(machine);
        self.links_change();
    }

    /// Starts a machine that is down.
    ///
    /// # Panics
    /// If it is running.
    pub fn restart(&mut self, machine: Machine) {
        assert!(!self.processes[machine.0].is_up(), "{machine} runs already");
        self.start(machine);
    }

    /// Crashes a machine's process. Unsynced writes may be lost.
    pub fn crash(&mut self, machine: Machine) {
        if self.processes[machine.0].is_up() {
            self.crash_now(machine);
        }
    }

    /// Crashes a machine's process after a number of further commands.
    pub fn crash_after(&mut self, machine: Machine, doom: Doom) {
        if self.processes[machine.0].is_up() {
            self.processes[machine.0].doom = Some(doom);
        }
    }

    /// Crashes a machine's process at its next log change of the given kind.
    pub fn crash_at_change(&mut self, machine: Machine, death: ChangeDoom) {
        if self.processes[machine.0].is_up() {
            self.processes[machine.0].dies_at_change = Some(death);
        }
    }

    pub(super) fn crash_now(&mut self, machine: Machine) {
        let process = &mut self.processes[machine.0];
        let downtime = process.doom.and_then(|doom| doom.downtime);
        process.die();
        // Work that was scheduled for this process must not reach the next one.
        self.incarnations[machine.0] += 1;
        self.requests.retain(|_, pending| pending.machine != machine);
        self.end_leaf(machine);
        self.count_hazard(machine, Hazard::Restart);
        // After damage, an unsynced write may be the last copy of a message.
        let at_risk = |group: &GroupId| self.is_in_memory(*group) || self.harm(*group) > Harm::None;
        let at_risk = self.disks[machine.0].groups().filter(at_risk);
        let exposed: Vec<_> = at_risk.filter_map(|group| self.expose(machine, group)).collect();
        let wreck = self.crash_engine(machine).unwrap_or_else(|| self.disks[machine.0].crash());
        for (group, change) in &wreck.durable {
            self.became_durable(machine, *group, change);
        }
        self.note_corrupt_records(machine);
        for exposed in exposed {
            if self.is_in_memory(exposed.group) {
                self.disks[machine.0].erase(exposed.group);
                self.disks[machine.0].forget_commands();
                self.ledger.lost(machine, exposed.group, Index::new(1), true);
                self.note_damage(Some(exposed));
            } else {
                self.release(&exposed);
            }
        }
        self.offer_snapshot(machine);
        self.coverage.count("crashes");
        self.coverage.add("log writes lost", wreck.lost_writes as u64);
        self.coverage.add("log writes that nobody was told of", wreck.durable.len() as u64);
        self.coverage.add("store writes lost", wreck.lost_stores as u64);
        let (lost_writes, lost_stores) = (wreck.lost_writes, wreck.lost_stores);
        self.log(machine, None, |_| Kind::Crashed { lost_writes, lost_stores });
        if let Some(downtime) = downtime {
            self.agenda.put(self.now + downtime, Due::Restart(machine));
        }
        self.links_change();
    }

    /// Schedules a restart, which has no effect if the machine is running by then.
    pub(crate) fn restart_after(&mut self, machine: Machine, downtime: Duration) {
        self.agenda.put(self.now + downtime, Due::Restart(machine));
    }

    /// Suspends a machine's process until [`resume`](Self::resume).
    pub fn pause(&mut self, machine: Machine) {
        if self.processes[machine.0].is_up() {
            self.coverage.count("pauses");
            self.log(machine, None, |_| Kind::Paused);
            self.processes[machine.0].paused = true;
        }
    }

    /// Resumes a paused process, which then receives the events that it missed.
    pub fn resume(&mut self, machine: Machine) {
        if !self.processes[machine.0].paused {
            return;
        }
        self.log(machine, None, |_| Kind::Resumed);
        self.processes[machine.0].paused = false;
        let incarnation = self.incarnations[machine.0];
        for event in std::mem::take(&mut self.processes[machine.0].held) {
            if self.incarnations[machine.0] == incarnation {
                self.deliver(machine, event);
            }
        }
    }

    /// Keeps a disk from completing anything until [`resume_disk`](Self::resume_disk).
    pub(super) fn hang_disk(&mut self, machine: Machine) {
        self.note(Some(machine), "hung disks");
        self.count_hazard(machine, Hazard::Hung);
        self.hung.entry(machine).or_default();
    }

    pub(crate) fn resume_disk(&mut self, machine: Machine) {
        self.hung.remove(&machine).into_iter().flatten().for_each(|due| self.happen(due));
    }

    /// Cuts one direction of a link.
    pub fn cut(&mut self, from: Machine, to: Machine) {
        self.coverage.count("links cut");
        self.log(from, None, |_| Kind::Cut { to });
        self.network.cut(from, to);
        self.links_change();
    }

    /// Cuts a machine off in both directions.
    pub fn isolate(&mut self, machine: Machine) {
        let others: Vec<_> = self.machines().into_iter().filter(|to| *to != machine).collect();
        self.part(&[machine], &others);
    }

    /// Partitions the network: cuts every link between the two sides.
    pub fn part(&mut self, one: &[Machine], other: &[Machine]) {
        for a in one {
            for b in other {
                self.cut(*a, *b);
                self.cut(*b, *a);
            }
        }
    }

    /// Restores every link.
    pub fn mend(&mut self) {
        self.log(None, None, |_| Kind::Mended);
        self.network.mend_all();
        self.links_change();
    }

    /// Delays all messages from one machine to another for a time, and then delivers them at once.
    pub fn clog(&mut self, from: Machine, to: Machine, lasts: Duration) {
        self.coverage.count("links clogged");
        self.log(from, None, |_| Kind::Clogged { to, lasts });
        self.network.clog(from, to, self.now + lasts);
    }

    /// Moves a machine's clock forward.
    pub fn jump_clock(&mut self, machine: Machine, by: Duration) {
        self.coverage.count("clock jumps");
        self.log(machine, None, |_| Kind::ClockJumped { by });
        let process = &mut self.processes[machine.0];
        process.clock.jump(self.now, by);
        process.move_deadline(self.now);
    }

    /// Adds drift to a machine's clock, in parts per million. A negative value slows the clock, and
    /// -1,000,000 stops it.
    pub fn drift_clock(&mut self, machine: Machine, drift: i32) {
        if drift != 0 {
            self.coverage.count("clocks that drift or stand still");
            let what = format!("has a clock that runs {drift} parts per million too fast");
            self.log(machine, None, |_| Kind::Fault(what));
        }
        let process = &mut self.processes[machine.0];
        process.clock.drift_more(self.now, drift);
        process.move_deadline(self.now);
    }

    /// Adds latency to one direction of a link, and limits it to `bytes` per second.
    pub fn slow_link(&mut self, from: Machine, to: Machine, delay: Duration, bytes: u64) {
        self.coverage.count("slow links");
        let what = format!("has a slow link to {to}: {delay:?} longer, {bytes} bytes a second");
        self.log(from, None, |_| Kind::Fault(what));
        self.network.slow(from, to, delay, bytes);
    }

    /// Drops every stream catchup ack that a machine sends.
    pub fn lose_acks(&mut self, machine: Machine) {
        self.note(Some(machine), "catchup peers that never acknowledge");
        self.network.lose_acks_of(machine);
    }

    /// Delivers `count` earlier messages again, at random times within `within`.
    pub fn replay_old_messages(&mut self, count: usize, within: Duration, dice: &mut Dice) {
        self.note(None, "replays of old messages");
        for _ in 0..count {
            let Some(envelope) = self.network.old_message(dice).cloned() else { return };
            let at = self.now + dice.duration(&(Duration::ZERO..within));
            self.last_replay = self.last_replay.max(at);
            self.coverage.count("old messages that come once more");
            self.agenda.put(at, Due::Arrival(envelope));
        }
    }

    /// Returns the network, for example to change its conditions.
    pub fn network_mut(&mut self) -> &mut crate::network::Network {
        &mut self.network
    }

    fn links_change(&mut self) {
        let notice = Duration::from_millis(1)..Duration::from_millis(20);
        let at = self.now + self.dice.duration(&notice);
        self.agenda.put(at, Due::Links);
    }

    /// Reports changes of connectivity to each process.
    pub(super) fn report_links(&mut self) {
        for machine in self.machines() {
            for other in self.machines() {
                if machine == other || !self.processes[machine.0].is_up() {
                    continue;
                }
                let cut =
                    self.network.is_cut(machine, other) && self.network.is_cut(other, machine);
                let reaches = self.processes[other.0].is_up() && !cut;
                let is_refused = !self.processes[other.0].is_up() && !cut;
                let told = &mut self.processes[machine.0].told_refused[other.0];
                if is_refused && !std::mem::replace(told, true) {
                    self.deliver(machine, Event::ConnectionRefused(self.peers[other.0]));
                }
                let told = &mut self.processes[machine.0].told_connected[other.0];
                if *told != reaches {
                    *told = reaches;
                    let peer = self.processes[other.0].peer;
                    let event =
                        if reaches { Event::Connected(peer) } else { Event::Disconnected(peer) };
                    self.deliver(machine, event);
                }
            }
        }
    }

    /// The machine with this peer id.
    pub fn machine_of(&self, peer: PeerId) -> Option<Machine> {
        self.processes.iter().position(|process| process.peer == peer).map(Machine)
    }

    /// The machines with these peer ids, in order.
    pub(crate) fn machines_of(&self, peers: &[PeerId]) -> Vec<Machine> {
        let mut machines: Vec<_> = peers.iter().filter_map(|peer| self.machine_of(*peer)).collect();
        machines.sort();
        machines
    }

    /// The running machine that last reported itself as a group's leader, in the highest term.
    pub fn leader(&self, group: GroupId) -> Option<Machine> {
        let leads = |(at, process): (usize, &crate::process::Process)| {
            let (role, term, _) = process.roles.get(&group)?;
            (*role == Role::Leader && process.is_up()).then_some((*term, Machine(at)))
        };
        self.processes.iter().enumerate().filter_map(leads).max().map(|(_, machine)| machine)
    }

    /// The running members of a group, except its leader.
    pub fn followers(&self, group: GroupId) -> Vec<Machine> {
        let leader = self.leader(group);
        let follows = |machine: &Machine| Some(*machine) != leader && self.is_up(*machine);
        self.members_of(group).into_iter().filter(follows).collect()
    }

    /// Whether a machine's process is running. A paused process counts as running.
    pub fn is_up(&self, machine: Machine) -> bool {
        self.processes[machine.0].is_up()
    }

    /// Passes a request to a machine's node without delay, and returns the request's id.
    pub fn ask(&mut self, machine: Machine, group: GroupId, request: Request) -> RequestId {
        let id = self.next_request();
        self.hand_request(machine, id, group, request, Requester::Test);
        id
    }

    pub(super) fn next_request(&mut self) -> RequestId {
        self.requested += 1;
        RequestId::new(self.requested)
    }

    pub(super) fn hand_request(
        &mut self,
        machine: Machine,
        id: RequestId,
        group: GroupId,
        request: Request,
        requester: Requester,
    ) {
        let incarnation = self.incarnations[machine.0];
        let logged = self.record.keeps(Detail::Messages);
        let asked = if logged { wording::request(&request) } else { String::new() };
        self.log_at(Detail::Messages, Some(machine), Some(group), |cluster| {
            Kind::Asked(cluster.spell(&asked))
        });
        let is_relayed =
            matches!(requester, Requester::Client(_)) && self.relays(machine, id, group, &request);
        self.requests.insert(id, Pending { machine, incarnation, group, requester, asked });
        let event = match is_relayed {
            true => {
                Event::Relay { id, to: Address::Configured(group), task: Task::Request(request) }
            }
            false => Event::Request { id, group, request },
        };
        self.deliver(machine, event);
    }

    /// The answer to a request, if the node has given one.
    pub fn answer_to(&self, id: RequestId) -> Option<&Answer> {
        self.answers.get(&id)
    }

    /// Passes a request to a machine's node, and advances time until it answers. Returns `None`
    /// after `at_most`.
    pub fn call(
        &mut self,
        machine: Machine,
        group: GroupId,
        request: Request,
        at_most: Duration,
    ) -> Option<Answer> {
        let id = self.ask(machine, group, request);
        let until = self.now + at_most;
        while !self.answers.contains_key(&id) {
            if !self.violations.is_empty() || !self.step(until) {
                break;
            }
        }
        self.answers.remove(&id)
    }

    /// Makes a machine snapshot a group and compact its log.
    pub fn snapshot(&mut self, machine: Machine, group: GroupId) {
        if !self.is_up(machine) {
            return;
        }
        self.coverage.count("snapshots asked for");
        let plain = self.processes[machine.0].machines.get(&group);
        match self.groups[group.0 as usize] {
            GroupKind::Plain => {
                let Some(plain) = plain.filter(|plain| plain.applied().get() > 0) else { return };
                let (index, data) = (plain.applied(), plain.snapshot());
                self.deliver(machine, Event::SnapshotTaken { group, index, data });
            }
            GroupKind::Stream(_) | GroupKind::Consumer(_) | GroupKind::Meta(_) => {
                self.ask(machine, group, Request::Snapshot);
            }
        }
    }

    /// Whether this is a plain group.
    pub fn is_plain(&self, group: GroupId) -> bool {
        matches!(self.groups[group.0 as usize], GroupKind::Plain)
    }

    /// Whether this is a stream that allows atomic batches.
    pub fn has_batches(&self, group: GroupId) -> bool {
        let group = &self.groups[group.0 as usize];
        matches!(group, GroupKind::Stream(config) if config.allow_atomic)
    }

    /// Asks the leader of a group to transfer leadership to `to`, or to any follower.
    pub fn step_down(&mut self, group: GroupId, to: Option<Machine>) {
        if let Some(leader) = self.leader(group) {
            self.coverage.count("transfers asked for");
            self.log(leader, group, |_| Kind::HandsOver { to });
            let to = to.map(|to| self.processes[to.0].peer);
            self.ask(leader, group, Request::StepDown { to });
        }
    }

    /// Advances time.
    ///
    /// # Panics
    /// If a rule is violated.
    pub fn run_for(&mut self, time: Duration) {
        let until = self.now + time;
        self.advance(until);
        self.assert_sound();
    }

    /// Advances time until a condition holds. `what` describes it in the panic message.
    ///
    /// # Panics
    /// If a rule is violated, or the condition does not hold within `at_most`.
    pub fn wait(&mut self, what: &str, at_most: Duration, holds: impl Fn(&Self) -> bool) {
        let (from, until) = (self.now, self.now + at_most);
        while !holds(self) {
            assert!(self.now < until, "waited from {from} until {until} for: {what}");
            self.advance(until.min(self.now + POLL_INTERVAL));
            self.assert_sound();
        }
    }

    /// Advances time until a group has a leader that all running members follow.
    ///
    /// # Panics
    /// If that takes longer than ten election timeouts.
    pub fn wait_for_leader(&mut self, group: GroupId) -> Machine {
        let at_most = self.setup.timers.election_max * 10;
        self.wait("all members follow one leader", at_most, |cluster| cluster.agrees(group));
        self.leader(group).expect("the members agree on their leader")
    }

    /// Whether a group has a leader, and every running member follows it in its term.
    pub fn agrees(&self, group: GroupId) -> bool {
        let Some(leader) = self.leader(group) else { return false };
        let peer = Some(self.processes[leader.0].peer);
        let Some(term) = self.status(leader, group).map(|status| status.term) else { return false };
        let members = self.members_of(group);
        members.into_iter().filter(|machine| self.is_up(*machine)).all(|machine| {
            self.status(machine, group).is_some_and(|status| {
                let leads = status.role == Some(Role::Leader);
                (status.leader, status.term, leads) == (peer, term, machine == leader)
            })
        })
    }

    /// Asserts that no rule was violated.
    ///
    /// # Panics
    /// With the first violation.
    pub fn assert_sound(&self) {
        if let Some(violation) = self.violations.first() {
            panic!("{violation}");
        }
    }

    /// The time that a cluster with these timers may need to settle after the last fault.
    pub fn patience(&self) -> Duration {
        let timers = &self.setup.timers;
        // Ten elections, three stream catchups that each stall once, and a log catchup with
        // backoff.
        timers.election_max * 10
            + (timers.catchup_start + timers.catchup_silence + timers.catchup_retry) * 3
            + timers.log_catchup_stall * 40
    }

    /// Schedules the end of a fault.
    pub(crate) fn relieve_after(&mut self, lasts: Duration, relief: Relief) {
        self.agenda.put(self.now + lasts, Due::Relief(relief, self.heals));
    }

    /// The cluster's initial settings.
    pub const fn setup(&self) -> &crate::setup::Setup {
        &self.setup
    }

    pub(crate) fn count_fault(&mut self, fault: crate::faults::Fault) {
        self.coverage.count_fault(fault);
    }

    /// Counts and logs the start of a fault.
    pub(crate) fn note(&mut self, machine: Option<Machine>, what: &'static str) {
        self.coverage.count(what);
        self.log(machine, None, |_| Kind::Fault(what.into()));
    }

    /// The current time plus `time`.
    pub fn after(&self, time: Duration) -> Time {
        self.now + time
    }
}
