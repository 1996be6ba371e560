//! The accounts that a router knows. An account keeps its space for as long as the router runs.

use std::collections::BTreeMap;

use crate::account_limits::Kind;
use crate::{Identity, Traffic};

/// Maximum accounts that only other nodes have named.
const MAX_FOREIGN: usize = 65_536;

/// The subjects of one account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Space {
    /// An application's account. Its number means nothing on another node.
    Account(u32),
    System,
}

impl Space {
    pub(crate) const GLOBAL: Self = Self::Account(0);
    /// The space of no account.
    pub(crate) const UNKNOWN: Self = Self::Account(u32::MAX);
}

/// An account's use of this server.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// The open connections that have logged in.
    pub(crate) clients: usize,
    pub(crate) leaves: usize,
    pub(crate) subscriptions: usize,
    pub(crate) slow_consumers: u64,
    pub(crate) from_clients: Traffic,
    pub(crate) to_clients: Traffic,
    pub(crate) from_routes: Traffic,
    pub(crate) to_routes: Traffic,
    pub(crate) from_leaves: Traffic,
    pub(crate) to_leaves: Traffic,
}

impl Usage {
    pub(crate) const fn has_connections(&self) -> bool {
        self.clients + self.leaves > 0
    }

    pub(crate) const fn count_mut(&mut self, kind: Kind) -> &mut usize {
        match kind {
            Kind::Client => &mut self.clients,
            Kind::Leaf => &mut self.leaves,
        }
    }
}

#[derive(Debug, Default)]
struct Account {
    name: String,
    is_configured: bool,
    /// The number under which the node serves the account.
    served_as: Option<u32>,
    /// Whether its clients may use JetStream.
    has_jetstream: bool,
    usage: Usage,
}

#[derive(Debug)]
pub(crate) struct Accounts {
    /// By the numbers of their spaces.
    all: Vec<Account>,
    spaces: BTreeMap<String, u32>,
    /// The space of each account that the node serves, by its number there.
    served: Vec<Space>,
    /// The name of the system account in the configuration.
    pub(crate) system_name: Option<String>,
    system_usage: Usage,
}

impl Accounts {
    pub(crate) fn new() -> Self {
        let global = Account {
            name: "$G".into(),
            is_configured: true,
            served_as: Some(0),
            has_jetstream: true,
            usage: Usage::default(),
        };
        Self {
            all: vec![global],
            spaces: BTreeMap::new(),
            served: vec![Space::GLOBAL],
            system_name: None,
            system_usage: Usage::default(),
        }
    }

    /// Applies a configuration. Returns the spaces that the node did not serve before.
    pub(crate) fn configure(&mut self, identity: &Identity) -> Vec<Space> {
        let known = self.served.len();
        self.all[1..].iter_mut().for_each(|account| account.is_configured = false);
        let with = identity.accounts.iter().map(|name| (name, true));
        let without = identity.accounts_without_jetstream.iter().map(|name| (name, false));
        for (name, has_jetstream) in with.chain(without) {
            let number = self.add(name);
            let account = &mut self.all[number as usize];
            (account.is_configured, account.has_jetstream) = (true, has_jetstream);
            if has_jetstream && account.served_as.is_none() {
                account.served_as = Some(self.served.len() as u32);
                self.served.push(Space::Account(number));
            }
        }
        self.served[known..].to_vec()
    }

    /// Forgets the numbers under which a node has served the further accounts.
    pub(crate) fn forget_numbers(&mut self) {
        self.served.truncate(1);
        self.all[1..].iter_mut().for_each(|it| (it.served_as, it.has_jetstream) = (None, false));
    }

    fn add(&mut self, name: &str) -> u32 {
        if let Some(number) = self.spaces.get(name) {
            return *number;
        }
        let number = self.all.len() as u32;
        self.all.push(Account { name: name.into(), ..Account::default() });
        self.spaces.insert(name.into(), number);
        number
    }

    /// The space of an account that imports or exports. It need not have users.
    pub(crate) fn space_of(&mut self, name: &str) -> Space {
        if name == self.all[0].name { Space::GLOBAL } else { Space::Account(self.add(name)) }
    }

    /// The space of an account that another node names. A later reload may add it here too.
    pub(crate) fn learn(&mut self, name: &[u8]) -> Option<Space> {
        let name = str::from_utf8(name).ok()?;
        let (known, fits) = (self.spaces.get(name).copied(), self.all.len() < MAX_FOREIGN);
        known.or_else(|| (fits && name.len() <= 1024).then(|| self.add(name))).map(Space::Account)
    }

    /// The space of an account that is configured, or has been, by its public name.
    pub(crate) fn known(&self, name: &str) -> Option<Space> {
        if self.system_name.as_deref() == Some(name) {
            return Some(Space::System);
        }
        let global = (name == self.all[0].name).then_some(Space::GLOBAL);
        global.or_else(|| self.spaces.get(name).copied().map(Space::Account))
    }

    pub(crate) fn configured(&self, name: &str) -> Option<Space> {
        let space = Space::Account(*self.spaces.get(name)?);
        self.get(space)?.is_configured.then_some(space)
    }

    fn get(&self, space: Space) -> Option<&Account> {
        let Space::Account(number) = space else { return None };
        self.all.get(number as usize)
    }

    pub(crate) fn name(&self, space: Space) -> &str {
        self.get(space).map_or("$SYS", |account| &account.name)
    }

    /// The name by which operators know an account.
    pub(crate) fn public_name(&self, space: Space) -> &str {
        self.system_name.as_deref().filter(|_| space == Space::System).unwrap_or(self.name(space))
    }

    /// The configured account with this public name.
    pub(crate) fn find(&self, name: &str) -> Option<Space> {
        let built_in =
            [Space::GLOBAL, Space::System].into_iter().find(|it| self.public_name(*it) == name);
        self.configured(name).or(built_in)
    }

    /// The configured accounts.
    pub(crate) fn spaces(&self) -> impl Iterator<Item = Space> {
        let configured = (0..).zip(&self.all).filter(|(_, account)| account.is_configured);
        configured.map(|(number, _)| Space::Account(number)).chain([Space::System])
    }

    pub(crate) fn usages(&self) -> impl Iterator<Item = &Usage> {
        self.all.iter().map(|account| &account.usage).chain([&self.system_usage])
    }

    pub(crate) fn usage(&self, space: Space) -> Usage {
        match space {
            Space::Account(_) => self.get(space).map(|account| account.usage).unwrap_or_default(),
            Space::System => self.system_usage,
        }
    }

    pub(crate) fn usage_mut(&mut self, space: Space) -> &mut Usage {
        match space {
            Space::Account(number) => &mut self.all[number as usize].usage,
            Space::System => &mut self.system_usage,
        }
    }

    pub(crate) fn has_jetstream(&self, space: Space) -> bool {
        self.get(space).is_some_and(|account| account.has_jetstream)
    }

    pub(crate) fn served_as(&self, space: Space) -> Option<u32> {
        self.get(space)?.served_as
    }

    pub(crate) fn served(&self, number: u32) -> Option<Space> {
        self.served.get(number as usize).copied()
    }
}
