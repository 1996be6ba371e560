//! The accounts that a router knows. An account keeps its space for as long as the router runs.

use std::collections::BTreeMap;

use crate::Identity;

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
}

#[derive(Debug, Default)]
struct Account {
    name: String,
    is_configured: bool,
    /// The number under which the node serves the account.
    served_as: Option<u32>,
    /// Whether its clients may use JetStream.
    has_jetstream: bool,
}

#[derive(Debug)]
pub(crate) struct Accounts {
    /// By the numbers of their spaces.
    all: Vec<Account>,
    spaces: BTreeMap<String, u32>,
    /// The space of each account that the node serves, by its number there.
    served: Vec<Space>,
}

impl Accounts {
    pub(crate) fn new() -> Self {
        let global = Account {
            name: "$G".into(),
            is_configured: true,
            served_as: Some(0),
            has_jetstream: true,
        };
        Self { all: vec![global], spaces: BTreeMap::new(), served: vec![Space::GLOBAL] }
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

    fn add(&mut self, name: &str) -> u32 {
        *self.spaces.entry(name.into()).or_insert_with(|| {
            self.all.push(Account { name: name.into(), ..Account::default() });
            self.all.len() as u32 - 1
        })
    }

    /// The space of an account that another node names. A later reload may add it here too.
    pub(crate) fn learn(&mut self, name: &[u8]) -> Option<Space> {
        let name = str::from_utf8(name).ok()?;
        let (known, fits) = (self.spaces.get(name).copied(), self.all.len() < MAX_FOREIGN);
        known.or_else(|| (fits && name.len() <= 1024).then(|| self.add(name))).map(Space::Account)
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
