//! The leaf connections of further accounts, numbered from 1. Each pauses for its own backlog only.

use std::future::{Future, poll_fn};
use std::task::Poll;

use jetwake::event::ClientEvent;

use super::{Transport, TransportError, nats};

impl Transport {
    /// Connects as a leaf node for the next account of the core's `ClientEvent::ServeAccounts`.
    ///
    /// # Errors
    /// [`TransportError::Nats`] if the settings are invalid, or the server rejects the connection.
    pub async fn serve_nats_account(
        &mut self,
        name: &str,
        access: nats::NatsAccess,
    ) -> Result<(), TransportError> {
        let service = nats::Service { access, streams: Vec::new(), api: true };
        let link = nats::ClientsLink::start(service, true, &self.shared, &mut self.tasks).await?;
        self.accounts.push((name.into(), link));
        Ok(())
    }

    /// Like [`clients_ready`](Self::clients_ready), for the connections of all accounts. `backlogs` has
    /// the core's `Node::account_backlog` of each. Cancel safe.
    pub async fn accounts_ready(&mut self, backlogs: &[u64]) {
        if let Some(local) = &mut self.local {
            return poll_fn(|context| local.poll_ready(context, backlogs)).await;
        }
        let backlog = |number| backlogs.get(number).copied().unwrap_or(0);
        if self.accounts.is_empty() {
            return self.clients_ready(backlog(0)).await;
        }
        let further = (1..).zip(&mut self.accounts).map(|(number, (_, link))| (number, link));
        let links = self.clients.iter_mut().map(|link| (0, link)).chain(further);
        let mut all: Vec<_> =
            links.map(|(number, link)| Box::pin(link.ready(backlog(number)))).collect();
        poll_fn(|context| match all.iter_mut().any(|one| one.as_mut().poll(context).is_ready()) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        })
        .await;
    }

    /// The number of accounts, including the global one.
    pub fn account_count(&self) -> u32 {
        self.local.as_ref().map_or(self.accounts.len(), |local| local.accounts().len()) as u32 + 1
    }

    /// The names of the further accounts.
    pub fn account_names(&self) -> Vec<String> {
        let of_leaves = self.accounts.iter().map(|(name, _)| name);
        of_leaves.chain(self.local.iter().flat_map(|local| local.accounts())).cloned().collect()
    }

    /// Like [`client_events`](Self::client_events), for the connections of the further accounts.
    pub fn account_events(&mut self, backlog: impl Fn(u32) -> u64) -> Option<Vec<ClientEvent>> {
        if let Some(local) = &mut self.local {
            return local.take_further(&backlog);
        }
        (1..).zip(&mut self.accounts).find_map(|(number, (_, link))| {
            let events = link.take(backlog(number))?.into_iter();
            Some(events.map(|event| ClientEvent::OfAccount(number, event.into())).collect())
        })
    }
}
