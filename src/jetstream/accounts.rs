//! The accounts that a node serves, each with all parts of JetStream and its own connection.
//!
//! Invariant: a part runs only while its account is selected in the outbox and the journal. So it sees
//! only that account's groups and clients, and reaches no others. Between calls, the global account
//! is selected. Its parts also run retention and mirrors for the accounts without a connection.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::JetStream;
use super::agenda::Agenda;
use super::api::subscribe_to_api;
use super::link::{Link, Subscriptions, account_of};
use super::parts::Parts;
use crate::cluster::assignments::Change;
use crate::cluster::committed::Served;
use crate::command::{Command, Report};
use crate::event::{ClientEvent, Request};
use crate::exchange::{ToCoordinator, ToShard, ToSibling};
use crate::groups::Groups;
use crate::ids::{GroupId, RequestId};
use crate::internal::sorted::SortedSet;
use crate::options::{AccountOptions, Quotas};
use crate::time::Time;
use crate::wake::Wake;
use crate::wire::ClientInfo;
use crate::wire::control::{Control, Exchange, Notice};

/// The state of JetStream on one node.
#[derive(Debug)]
pub(crate) struct Accounts {
    global: JetStream,
    /// The accounts from number 1 on.
    further: Vec<JetStream>,
    agenda: Agenda,
    /// The further accounts that were selected since their last [`follow`](Self::follow).
    unfollowed: Vec<usize>,
    /// Whether the global account ran last.
    has_global_run: bool,
    /// The configured quotas, which an import suspends.
    quotas: Quotas,
    /// See [`ClientEvent::Standalone`].
    is_standalone: bool,
}

fn select(groups: &mut Groups, number: usize) {
    groups.out.select_account(number);
    groups.journal.selected = number;
}

/// The number of the account whose parts run a group.
fn number_of(groups: &Groups, id: GroupId) -> usize {
    account_of(groups, id).map_or(0, |name| groups.out.account_number(name))
}

/// Suspends the streams of all other accounts, and resumes those of these.
fn enable_only(groups: &mut Groups, names: &[String]) {
    groups.usage.enable_only(names);
    let changed = groups.slots.iter().filter(|group| {
        group.stream().is_some_and(|it| it.is_suspended != groups.usage.is_disabled(group.account))
    });
    for id in changed.map(|group| group.id).collect::<Vec<_>>() {
        groups.with(id, |group, _| {
            group.stream_mut().into_iter().for_each(|it| it.is_suspended = !it.is_suspended);
        });
    }
}

/// Stops the inactivity of an account's consumers while it is disabled, and starts it anew afterwards.
fn follow_enabling(account: &mut JetStream, groups: &Groups) {
    let Parts { link, delivery, .. } = &mut account.parts;
    if link.is_disabled != groups.usage.is_named_disabled(&link.account) {
        link.is_disabled = !link.is_disabled;
        delivery.restart_inactivity(groups);
    }
}

impl Accounts {
    pub(crate) fn new() -> Self {
        Self {
            global: JetStream::new(ClientInfo::GLOBAL_ACCOUNT, 0),
            further: Vec::new(),
            agenda: Agenda::default(),
            unfollowed: Vec::new(),
            has_global_run: false,
            quotas: Quotas::default(),
            is_standalone: false,
        }
    }

    fn all(&self) -> impl Iterator<Item = &JetStream> {
        core::iter::once(&self.global).chain(&self.further)
    }

    fn get(&self, number: usize) -> Option<&JetStream> {
        number.checked_sub(1).map_or(Some(&self.global), |position| self.further.get(position))
    }

    /// The accounts whose work and timers the agenda does not know.
    fn active(&self) -> impl Iterator<Item = &JetStream> {
        core::iter::once(&self.global).chain(self.agenda.active().filter_map(|it| self.get(it)))
    }

    /// Selects an account for one call. Returns `None` if there is none with this number.
    fn with<T>(
        &mut self,
        groups: &mut Groups,
        number: usize,
        act: impl FnOnce(&mut JetStream, &mut Groups) -> T,
    ) -> Option<T> {
        let Some(position) = number.checked_sub(1) else {
            return Some(act(&mut self.global, groups));
        };
        let account = self.further.get_mut(position)?;
        self.agenda.activate(number);
        self.unfollowed.push(number);
        select(groups, number);
        let result = act(account, groups);
        select(groups, 0);
        Some(result)
    }

    fn with_each(&mut self, groups: &mut Groups, act: impl Fn(&mut JetStream, &mut Groups)) {
        for number in 0..=self.further.len() {
            self.with(groups, number, &act);
        }
    }

    /// The link of the account with this number.
    pub(crate) fn link(&self, number: usize) -> Option<&Link> {
        self.get(number).map(JetStream::link)
    }

    /// Gives an account the subscriptions that all shards read, or takes them back.
    pub(crate) fn share_interest(&mut self, number: usize, shared: Option<&Arc<Subscriptions>>) {
        let account = match number.checked_sub(1) {
            Some(position) => self.further.get_mut(position),
            None => Some(&mut self.global),
        };
        account.into_iter().for_each(|it| it.parts.link.interest.share(shared));
    }

    /// Whether this node leads a consumer of the global account, and takes its pulls and acks now.
    pub(crate) fn delivers(&self, groups: &Groups, consumer: GroupId) -> bool {
        let connected = groups.out.clients.leaf && groups.out.clients.is_connected();
        let group = groups.consumer(consumer).and(groups.group_at(consumer));
        connected && group.is_some_and(|group| self.global.link().is_serving(group))
    }

    /// Starts to serve the global account if the options ask for it, unless it has started already.
    pub(crate) fn start(&mut self, groups: &mut Groups) {
        self.global.start(groups);
    }

    /// Handles a step of the clock, which must not count as a time in which consumers were inactive.
    pub(crate) fn clock_stepped(&mut self, groups: &mut Groups) {
        self.with_each(groups, |account, groups| account.parts.delivery.restart_inactivity(groups));
    }

    fn serve_further(
        &mut self,
        groups: &mut Groups,
        accounts: Vec<AccountOptions>,
    ) -> Result<(), &'static str> {
        let mut names = SortedSet::new();
        let is_usable = |one: &AccountOptions| {
            AccountOptions::is_valid_name(&one.name) && names.insert(one.name.clone())
        };
        let served = self.further.iter().map(|account| &account.link().account);
        let kept = accounts.iter().take(self.further.len()).map(|account| &account.name);
        if groups.meta.is_none() || !groups.out.clients.leaf {
            return Err("further accounts need a meta group and a leaf connection");
        } else if accounts.len() > AccountOptions::MAX_COUNT || !served.eq(kept) {
            return Err("the accounts are too many, or do not begin with those that are served");
        } else if !accounts.iter().all(is_usable) {
            return Err("an account's name is invalid or repeated");
        }
        for (number, AccountOptions { name, max_bytes, .. }) in (1..).zip(&accounts) {
            let (usage, limit) = (groups.usage.account(name), groups.config.limits.account_bytes);
            let withheld = if *max_bytes > 0 { limit.get().saturating_sub(*max_bytes) } else { 0 };
            groups.usage.withhold(usage, withheld);
            if number > self.further.len() {
                groups.journal.accounts.insert(usage, number);
                self.add(groups, name, number);
            }
        }
        for (account, limits) in self.further.iter_mut().zip(&accounts) {
            account.parts.link.limits = Some(limits.clone());
        }
        self.share_limits(groups);
        Ok(())
    }

    fn apply_quotas(&mut self, groups: &mut Groups) {
        let quotas = (!groups.out.clients.is_importing).then(|| self.quotas.clone());
        groups.usage.set_quotas(quotas.unwrap_or_default());
        for group in groups.slots.iter() {
            let stream = group.stream().map(|stream| (stream.config(), group.stored_by_type()));
            groups.usage.count_in_tier(group.account, group.id, stream);
        }
        self.share_limits(groups);
        self.with_each(groups, |account, groups| account.parts.link.review_quota(groups));
    }

    /// Passes the accounts' limits to the meta group.
    fn share_limits(&self, groups: &mut Groups) {
        let accounts = self.further.iter().filter_map(|it| it.link().limits.clone()).collect();
        let served = Served {
            accounts,
            quotas: groups.usage.quotas().clone(),
            is_importing: groups.out.clients.is_importing,
            is_standalone: self.is_standalone,
        };
        groups.tell(ToCoordinator::ServeAccounts(served.into()));
    }

    /// Starts an account's parts. They take over its groups, which the global account has run so far.
    fn add(&mut self, groups: &mut Groups, name: &str, number: usize) {
        groups.out.add_account(name, &groups.config.domain);
        let (mut account, global) = (JetStream::new(name, number), self.global.link());
        let link = &mut account.parts.link;
        (link.options, link.long_ack_subjects) = (global.options.clone(), global.long_ack_subjects);
        link.options.configured_streams.clear();
        self.further.push(account);
        let ids = groups.slots.iter().map(|group| group.id);
        let own: Vec<_> = ids.filter(|id| account_of(groups, *id) == Some(name)).collect();
        for id in &own {
            self.global.parts.retention.forget(*id);
            self.global.parts.sourcing.forget(&mut groups.out, *id);
        }
        let streams = groups.assignments().into_iter().flat_map(|all| all.of_account(name));
        let changes: Vec<_> = streams.map(|(key, _)| Change::StreamAssigned(key.clone())).collect();
        self.with(groups, number, |account, groups| {
            follow_enabling(account, groups);
            subscribe_to_api(groups, account.link());
            account.api.schedule_hand_over(groups);
            changes.iter().for_each(|change| account.follow_change(groups, change));
        });
        own.into_iter().for_each(|id| groups.with(id, |_, _| {}));
    }

    /// Passes a request of the driver to a group.
    pub(crate) fn request(
        &mut self,
        groups: &mut Groups,
        id: RequestId,
        group: GroupId,
        request: Request,
    ) {
        if matches!(request, Request::Info) {
            self.refresh_consumer(groups, group);
        }
        self.global.link().request(groups, id, group, request);
    }

    /// Brings a consumer's live info up to date, if this node delivers its messages.
    pub(crate) fn refresh_consumer(&mut self, groups: &mut Groups, id: GroupId) {
        self.with(groups, number_of(groups, id), |account, groups| {
            account.refresh_consumer(groups, id)
        });
    }

    /// Handles an event of a connection for clients.
    pub(crate) fn handle(&mut self, groups: &mut Groups, event: ClientEvent) {
        match event {
            ClientEvent::ServeAccounts(accounts) => {
                if let Err(why) = self.serve_further(groups, accounts)
                    && groups.siblings.is_home()
                {
                    let report = Report::Refused { from: None, why: why.into() };
                    groups.out.push(Command::Report { group: None, report });
                }
            }
            ClientEvent::Quotas(quotas) => {
                self.quotas = Quotas { tiers: core::mem::take(&mut self.quotas.tiers), ..*quotas };
                self.apply_quotas(groups);
            }
            ClientEvent::Tiers(tiers) => {
                self.quotas.tiers = tiers.into_iter().collect();
                self.apply_quotas(groups);
            }
            ClientEvent::Importing(_) => {
                self.with_each(groups, |account, groups| account.handle(groups, event.clone()));
                self.apply_quotas(groups);
            }
            ClientEvent::Standalone => {
                self.is_standalone = true;
                self.share_limits(groups);
            }
            ClientEvent::Holds(part, bytes) => {
                groups.memory.note_listener(part, bytes);
                crate::groups::review_memory!(groups);
            }
            ClientEvent::EnabledAccounts(names) => {
                enable_only(groups, &names);
                self.with_each(groups, |account, groups| follow_enabling(account, groups));
            }
            ClientEvent::OfAccount(number, event) => {
                self.with(groups, number as usize, |account, groups| {
                    account.handle(groups, *event)
                });
            }
            ClientEvent::Stopping | ClientEvent::LongAckSubjects(_) => {
                self.with_each(groups, |account, groups| account.handle(groups, event.clone()));
            }
            event => self.global.handle(groups, event),
        }
    }

    /// Passes a control message from this cluster to the account that it concerns.
    pub(crate) fn receive(&mut self, groups: &mut Groups, mut control: Control) {
        let further =
            |name: &str| Some(groups.out.account_number(name)).filter(|number| *number > 0);
        let number = match &mut control {
            Control::Service(_, notice) | Control::Line(_, notice, _) => match notice {
                Notice::InAccount(name, inner) => {
                    let (Some(number), Ok(inner)) = (further(name), postcard::from_bytes(inner))
                    else {
                        return;
                    };
                    *notice = inner;
                    number
                }
                _ => 0,
            },
            Control::Backup(_, _, stream, _) => match stream.split_once('.') {
                Some((account, name)) => {
                    let Some(number) = further(account) else { return };
                    *stream = name.into();
                    number
                }
                None => 0,
            },
            Control::Source(_, exchange, _) => match exchange {
                Exchange::Request(request) => groups.out.account_number(&request.account),
                Exchange::Batch(batch) => number_of(groups, GroupId(batch.ticket.group)),
                Exchange::Unavailable(ticket, _) | Exchange::Identity(ticket, _) => {
                    number_of(groups, GroupId(ticket.group))
                }
            },
            _ => return,
        };
        self.with(groups, number, |account, groups| account.receive(groups, control));
    }

    /// Passes a message from the coordinator to the account that it concerns.
    pub(crate) fn hear(&mut self, groups: &mut Groups, message: ToShard) {
        let name = match &message {
            ToShard::Committed(change) => &change.account,
            ToShard::Inquire(inquiry) => &inquiry.stream.account,
            ToShard::RestoreRefused(change, _) => &change.stream.account,
            ToShard::Passed(account) => account,
            _ => ClientInfo::GLOBAL_ACCOUNT,
        };
        let number = match message {
            ToShard::Interest(number, _) => number,
            _ => groups.out.account_number(name),
        };
        self.with(groups, number, |account, groups| account.hear(groups, message));
    }

    /// Passes another shard's message to the account that it concerns.
    pub(crate) fn hear_sibling(&mut self, groups: &mut Groups, message: ToSibling) {
        match message {
            ToSibling::Control(control) => self.receive(groups, control),
            ToSibling::Api { account, message, .. } => {
                self.with(groups, account, |it, groups| {
                    it.api.handle_message(groups, &mut it.parts, message, None)
                });
            }
            ToSibling::Usage { account, added } => {
                self.with(groups, account, |it, groups| it.parts.link.add_usage(groups, added));
            }
        }
    }

    /// Lets every part note the changes to groups, and those that lower parts have made.
    #[inline]
    pub(crate) fn follow(&mut self, groups: &mut Groups) {
        let sourcing = &self.global.parts.sourcing;
        let has_notes = !sourcing.released.is_empty() || !sourcing.changed.is_empty();
        if has_notes || !groups.journal.is_empty() || !self.further.is_empty() {
            self.follow_each(groups);
        }
    }

    #[inline(never)]
    fn follow_each(&mut self, groups: &mut Groups) {
        self.global.follow(groups);
        if !self.further.is_empty() {
            let numbers = &mut self.unfollowed;
            numbers.append(&mut groups.out.answered);
            match groups.journal.readers().any(|reader| reader.is_none()) {
                true => numbers.extend(1..=self.further.len()),
                false => numbers.extend(groups.journal.readers().flatten()),
            }
            numbers.sort_unstable();
            numbers.dedup();
            for position in 0..numbers.len() {
                if let Some(&number @ 1..) = self.unfollowed.get(position) {
                    self.with(groups, number, JetStream::follow);
                }
            }
            self.unfollowed.clear();
        }
        groups.journal.clear();
    }

    /// Follows a change of assignments, for which the local groups were just opened and closed.
    pub(crate) fn follow_change(&mut self, groups: &mut Groups, change: &Change) {
        let number = groups.out.account_number(&change.stream().account);
        self.with(groups, number, |account, groups| account.follow_change(groups, change));
        self.follow(groups);
    }

    /// Whether [`run`](Self::run) has work.
    pub(crate) fn is_due(&self, groups: &Groups) -> bool {
        self.active().any(|account| account.is_due(groups)) || !groups.out.answered.is_empty()
    }

    /// Runs one part that is due, of each account in turn. Returns whether there was one.
    pub(crate) fn run(&mut self, groups: &mut Groups) -> bool {
        if self.further.is_empty() {
            return self.global.is_due(groups) && self.global.run(groups);
        }
        groups.out.answered.drain(..).for_each(|number| self.agenda.activate(number));
        self.has_global_run = !self.has_global_run && self.global.run(groups);
        self.has_global_run || self.run_further(groups) || self.global.run(groups)
    }

    fn run_further(&mut self, groups: &mut Groups) -> bool {
        loop {
            let Some(number) = self.agenda.active().next() else { return false };
            let account = self.get(number).filter(|_| number > 0);
            if account.is_some_and(|account| account.is_due(groups)) {
                self.agenda.rotate();
                return self.with(groups, number, JetStream::run) == Some(true);
            }
            self.agenda.rest(account.and_then(JetStream::deadline));
        }
    }

    /// The earliest timer of any part.
    pub(crate) fn deadline(&self) -> Option<(Time, Wake)> {
        self.active().filter_map(JetStream::deadline).chain(self.agenda.deadline()).min()
    }

    /// Handles the expired timers of all parts.
    pub(crate) fn deadline_reached(&mut self, groups: &mut Groups) {
        self.global.deadline_reached(groups);
        self.agenda.expire(groups.now);
        for number in self.agenda.active().collect::<Vec<_>>() {
            self.with(groups, number, JetStream::deadline_reached);
        }
    }

    /// Checks the counters and indexes of the parts.
    pub(crate) fn check_invariants(&self, groups: &Groups) -> Result<(), String> {
        let misses_work = !self.is_due(groups) && self.all().any(|account| account.is_due(groups));
        if misses_work || self.deadline() != self.all().filter_map(JetStream::deadline).min() {
            return Err("the agenda misses an account's work or timer".into());
        }
        self.all().try_for_each(|account| account.check_invariants(groups))
    }
}
