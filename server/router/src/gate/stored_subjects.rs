//! Decides whether a delivery may show a leaf connection a stored subject that is denied to it.
//!
//! A side that may create the consumer itself may read the message. So its mirrors and sources work although
//! their subjects must not cross. A side that may only pull from the consumer gets what a client would.

use std::collections::BTreeSet;

use jetwake::subject::matches;

use super::{Cleared, Gate};
use crate::Client;
use crate::accounts::Space;
use crate::leaves::Leaf;
use crate::subjects::{API, names_in, without_gateway};

/// Stands for the domains that no rule names.
const UNNAMED_DOMAIN: &str = "_";

/// The prefixes of the names of the push consumers that mirrors and sources create.
const OF_LINKS: [&[u8]; 4] = [b"JS_MIRROR_", b"JS_SRC_", b"mirror-", b"src-"];

/// A JetStream API from which a delivery may come.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Api<'a> {
    /// That of the leaf connection's account in this cluster.
    Own,
    /// That of another account, through the services that it exports.
    Imported(Space),
    /// That of a domain behind another leaf connection.
    Domain(&'a str),
}

/// The domain in a subject filter, if it names one.
fn domain_in(filter: &str) -> Option<&str> {
    let (domain, _) = filter.strip_prefix("$JS.")?.split_once('.')?;
    (!matches!(domain, "*" | "API" | "ACK" | "FC")).then_some(domain)
}

fn prefix_of(domain: &str) -> Vec<u8> {
    format!("$JS.{domain}.API.").into_bytes()
}

impl Gate<'_> {
    #[inline]
    pub(super) fn is_hidden_from_leaf(
        &self,
        client: &Client,
        leaf: &Leaf,
        message: &Cleared<'_>,
        queue: &[u8],
    ) -> bool {
        let envelope = &message.envelope;
        envelope.is_delivery()
            && (!client.may_see(envelope, queue)
                || leaf.border.hides(without_gateway(envelope.shown.text()), queue))
            && !self.may_create_consumer_of(client, leaf, message)
    }

    /// A delivery does not name its API. So the other side must be able to create the consumer in one of those
    /// that are possible, and in each in which it may pull from it. Nobody pulls from a mirror's or a source's.
    #[cold]
    fn may_create_consumer_of(&self, client: &Client, leaf: &Leaf, message: &Cleared<'_>) -> bool {
        let delivery = &message.envelope;
        let Some((stream, consumer)) = names_in(delivery.reply) else { return false };
        let may_call = |api: Api<'_>, tokens: &[&[u8]]| {
            let subjects = self.subjects_of(client.space, api, &tokens.join(&b'.'));
            subjects
                .iter()
                .any(|subject| client.may_publish(subject) && leaf.border.admits(subject))
        };
        let may_create = |api: &Api<'_>| {
            may_call(*api, &[b"CONSUMER.CREATE", stream])
                || may_call(*api, &[b"CONSUMER.CREATE", stream, consumer])
                || may_call(*api, &[b"CONSUMER.CREATE", stream, consumer, delivery.shown.text()])
                || may_call(*api, &[b"CONSUMER.DURABLE.CREATE", stream, consumer])
        };
        let (open, closed): (Vec<_>, Vec<_>) =
            self.possible_apis(client, leaf, message).into_iter().partition(may_create);
        let may_pull = |api| may_call(api, &[b"CONSUMER.MSG.NEXT", stream, consumer]);
        let is_of_link = OF_LINKS.iter().any(|prefix| consumer.starts_with(prefix));
        !open.is_empty() && (is_of_link || !closed.into_iter().any(may_pull))
    }

    fn possible_apis<'a>(
        &self,
        client: &'a Client,
        leaf: &'a Leaf,
        message: &Cleared<'_>,
    ) -> BTreeSet<Api<'a>> {
        if message.provenance.is_imported {
            let own = self.imports.all_services().filter(|bridge| bridge.importer == client.space);
            return own.map(|bridge| Api::Imported(bridge.exporter)).collect();
        }
        if message.provenance.is_from_leaf {
            let of_user = client.user().map(|user| &user.permissions.publish);
            let rules = of_user.into_iter().chain([leaf.border.inbound()]);
            let filters = rules.flat_map(|rules| rules.allow.iter().flatten().chain(&rules.deny));
            let named = filters.filter_map(|filter| domain_in(filter));
            let others = named.filter(|domain| *domain != self.identity.domain);
            return others.chain([UNNAMED_DOMAIN]).map(Api::Domain).collect();
        }
        BTreeSet::from_iter([Api::Own])
    }

    /// The subjects by which an account can make a call, such as `CONSUMER.CREATE.S`, in an API.
    fn subjects_of(&self, space: Space, api: Api<'_>, call: &[u8]) -> Vec<Vec<u8>> {
        let with = |prefix: &[u8]| [prefix, call].concat();
        match api {
            Api::Own if self.identity.domain.is_empty() => vec![with(API)],
            Api::Own => vec![with(API), with(&prefix_of(&self.identity.domain))],
            Api::Domain(domain) => vec![with(&prefix_of(domain))],
            Api::Imported(exporter) => (self.imports.all_services())
                .filter(|bridge| (bridge.importer, bridge.exporter) == (space, exporter))
                .flat_map(|bridge| {
                    let rename = &bridge.grant.rename;
                    let domain = domain_in(rename.remote()).unwrap_or(UNNAMED_DOMAIN);
                    [with(API), with(&prefix_of(domain))]
                        .into_iter()
                        .filter(|remote| matches(rename.remote().as_bytes(), remote))
                        .map(|remote| rename.to_local(&remote).into_owned())
                })
                .collect(),
        }
    }
}
