//! The accounts that a node serves, each with all parts of JetStream and its own connection.
//!
//! Invariant: a part runs only while its account is selected in the outbox and the journal. So it sees
//! only that account's groups and clients, and reaches no others. Between calls, the global account
//! is selected. Its parts also run retention and mirrors for the accounts without a connection.

use alloc::string::String;
use alloc::vec::Vec;

use super::JetStream;
use super::api::subscribe_to_api;
use super::link::{Link, account_of};
use crate::cluster::assignments::Change;
use crate::command::{Command, Report};
use crate::event::{ClientEvent, Request};
use crate::groups::Groups;
use crate::ids::{GroupId, RequestId};
use crate::options::AccountOptions;
use crate::time::Time;
use crate::wake::Wake;
use crate::wire::ClientInfo;
use crate::wire::control::{Control, Exchange, MetaRead, Notice};

/// The state of JetStream on one node.
#[derive(Debug)]
pub(crate) struct Accounts {
    global: JetStream,
    /// The accounts from number 1 on.
    further: Vec<JetStream>,
    /// The number of the account that ran last.
    turn: usize,
}

fn select(groups: &mut Groups, number: usize) {
    groups.out.select_account(number);
    groups.journal.selected = number;
}

/// The number of the account whose parts run a group.
fn number_of(groups: &Groups, id: GroupId) -> usize {
    account_of(groups, id).map_or(0, |name| groups.out.account_number(name))
}

impl Accounts {
    pub(crate) fn new() -> Self {
        Self { global: JetStream::new(ClientInfo::GLOBAL_ACCOUNT, 0), further: Vec::new(), turn: 0 }
    }

    fn all(&self) -> impl Iterator<Item = &JetStream> {
        core::iter::once(&self.global).chain(&self.further)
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
        self.all().nth(number).map(JetStream::link)
    }

    /// Starts to serve the global account if the options ask for it, unless it has started already.
    pub(crate) fn start(&mut self, groups: &mut Groups) {
        self.global.start(groups);
    }

    fn serve_further(
        &mut self,
        groups: &mut Groups,
        accounts: Vec<AccountOptions>,
    ) -> Result<(), &'static str> {
        let is_usable = |(position, one): (usize, &AccountOptions)| {
            AccountOptions::is_valid_name(&one.name)
                && accounts.iter().take(position).all(|other| other.name != one.name)
        };
        if groups.meta.is_none() || !groups.out.clients.leaf {
            return Err("further accounts need a meta group and a leaf connection");
        } else if !self.further.is_empty() || accounts.len() > AccountOptions::MAX_COUNT {
            return Err("the accounts are set already, or too many");
        } else if !accounts.iter().enumerate().all(is_usable) {
            return Err("an account's name is invalid or repeated");
        }
        for (number, AccountOptions { name, max_bytes, .. }) in (1..).zip(&accounts) {
            groups.out.add_account(name, &groups.config.domain);
            let (usage, limit) = (groups.usage.account(name), groups.config.limits.account_bytes);
            groups.journal.accounts.push(usage);
            if *max_bytes > 0 {
                groups.usage.withhold(usage, limit.get().saturating_sub(*max_bytes));
            }
            let (mut account, global) = (JetStream::new(name, number), self.global.link());
            let link = &mut account.parts.link;
            (link.options, link.long_ack_subjects) =
                (global.options.clone(), global.long_ack_subjects);
            link.options.configured_streams.clear();
            self.further.push(account);
            self.with(groups, number, |account, groups| {
                subscribe_to_api(groups, account.link());
                account.api.schedule_hand_over(groups);
            });
        }
        groups.with_meta(|meta| meta.serve_accounts(accounts.clone()));
        Ok(())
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
                if let Err(why) = self.serve_further(groups, accounts) {
                    let report = Report::Refused { from: None, why: why.into() };
                    groups.out.push(Command::Report { group: None, report });
                }
            }
            ClientEvent::OfAccount(number, event) => {
                self.with(groups, number as usize, |account, groups| {
                    account.handle(groups, *event)
                });
            }
            ClientEvent::Stopping | ClientEvent::UseLongAckSubjects => {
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
            Control::Service(_, notice) => match notice {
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
            // Only the account that has chosen its nonce acts on it.
            Control::MetaRead(_, _, MetaRead::Response { .. }) => {
                return self
                    .with_each(groups, |account, groups| account.receive(groups, control.clone()));
            }
            Control::MetaRead(..)
            | Control::Server(_)
            | Control::Pulse(..)
            | Control::Recovery(..)
            | Control::Vitals(..) => 0,
        };
        self.with(groups, number, |account, groups| account.receive(groups, control));
    }

    /// Lets every part note the changes to groups, and those that lower parts have made.
    pub(crate) fn follow(&mut self, groups: &mut Groups) {
        self.with_each(groups, JetStream::follow);
        groups.journal.clear();
    }

    /// Follows a change of assignments, for which the local groups were just opened and closed.
    pub(crate) fn follow_change(&mut self, groups: &mut Groups, change: &Change) {
        let (Change::StreamAssigned(key)
        | Change::StreamUpdated(key)
        | Change::StreamRemoved(key)
        | Change::ConsumerAssigned(key, _)
        | Change::ConsumerRemoved(key, _)) = change;
        let number = groups.out.account_number(&key.account);
        self.with(groups, number, |account, groups| account.follow_change(groups, change));
        self.follow(groups);
    }

    /// Whether [`run`](Self::run) has work.
    pub(crate) fn is_due(&self, groups: &Groups) -> bool {
        self.all().any(|account| account.is_due(groups))
    }

    /// Runs one part that is due, of each account in turn. Returns whether there was one.
    pub(crate) fn run(&mut self, groups: &mut Groups) -> bool {
        if self.further.is_empty() {
            return self.global.run(groups);
        }
        let (count, turn) = (self.further.len() + 1, self.turn);
        let due = self.all().enumerate().filter(|(_, account)| account.is_due(groups));
        let next =
            due.map(|(number, _)| number).min_by_key(|number| (number + count - turn - 1) % count);
        let Some(number) = next else { return false };
        self.turn = number;
        self.with(groups, number, JetStream::run) == Some(true)
    }

    /// The earliest timer of any part.
    pub(crate) fn deadline(&self) -> Option<(Time, Wake)> {
        self.all().filter_map(JetStream::deadline).min()
    }

    /// Handles the expired timers of all parts.
    pub(crate) fn deadline_reached(&mut self, groups: &mut Groups) {
        self.with_each(groups, JetStream::deadline_reached);
    }

    /// Checks the counters and indexes of the parts.
    pub(crate) fn check_invariants(&self, groups: &Groups) -> Result<(), String> {
        self.all().try_for_each(|account| account.check_invariants(groups))
    }
}
