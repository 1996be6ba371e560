//! Answers the system account's requests about the JWTs of accounts, such as those of `nsc push`.
//!
//! Invariant: the response to a change leaves after the change is on the disk and in effect. Upstream:
//! `DirAccResolver` in `accounts.go`.

use std::sync::Arc;
use std::time::Duration;

use jetwake::Time;
use jetwake_auth::{Account, Change, Deletion, KeyKind, PublicKey};
use jetwake_net::randomness;
use jetwake_router::{Role, User};
use serde_json::{Value, json};

use super::books::Outcome;
use super::rounds::Schedule;
use super::{Authority, Books, await_node};
use crate::LOG;
use crate::internal_client::{Incoming, InternalClient};
use crate::shared::Shared;

/// The subject of a [round](super::rounds). Each response has one line, and an empty one is the last:
/// `jwt KEY RECEIVED JWT`, with the time in nanoseconds, or `deletion KEY RECORD`.
const SYNC: &str = "$SYS.REQ.CLAIMS.JETWAKE_SYNC";
/// The subjects that every resolver answers, and those that only `full` does.
const COMMON: [&str; 3] =
    ["$SYS.REQ.ACCOUNT.*.CLAIMS.UPDATE", "$SYS.ACCOUNT.*.CLAIMS.UPDATE", SYNC];
const OF_FULL: [&str; 5] = [
    "$SYS.REQ.CLAIMS.UPDATE",
    "$SYS.REQ.CLAIMS.DELETE",
    "$SYS.REQ.CLAIMS.LIST",
    "$SYS.REQ.CLAIMS.PACK responder",
    "$SYS.REQ.ACCOUNT.*.CLAIMS.LOOKUP",
];
/// The pause before the client connects again, after the router has closed it.
const PAUSE: Duration = Duration::from_millis(50);

/// Runs for as long as the server does, also in a lame duck: its clients can still be revoked.
pub(super) async fn run(shared: &Arc<Shared>, authority: &Arc<Authority>) {
    loop {
        serve(shared, authority).await;
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns when the router has closed the client.
async fn serve(shared: &Arc<Shared>, authority: &Arc<Authority>) -> Option<()> {
    let inbox = format!("$SYS._INBOX.{:016x}.", randomness::draw());
    let (own, mut filters) = (format!("{inbox}*"), Vec::from(COMMON));
    if authority.standing().mode.full.is_some() {
        filters.extend(OF_FULL.into_iter().chain([&*own]));
    }
    let mut user = User::default();
    user.role = Role::System;
    let client = InternalClient::connect(shared, user, &filters);
    let mut schedule = Schedule::new(&authority.rounds);
    loop {
        let full = authority.standing().mode.full.clone();
        let round_is_due = async {
            let Some(full) = &full else { return std::future::pending().await };
            schedule.due(full).await;
            full.timeout
        };
        let messages = tokio::select! {
            messages = client.receive() => messages?,
            timeout = round_is_due => {
                // This server responds too.
                let servers = shared.route(|router| router.routed_servers().count()) + 1;
                let reply = format!("{inbox}{}", schedule.begin(servers, timeout));
                client.publish(SYNC, &reply, "", &authority.standing().registry.summary());
                continue;
            }
        };
        let ends = messages.iter().filter(|message| message.payload.is_empty());
        let ends: Vec<u64> =
            ends.filter_map(|end| end.subject.strip_prefix(&inbox)?.parse().ok()).collect();
        let (own_shared, own_authority) = (Arc::clone(shared), Arc::clone(authority));
        let work = move || handle_all(&own_shared, &own_authority, &messages);
        let (responses, has_changed) = tokio::task::spawn_blocking(work).await.ok()?;
        if has_changed {
            await_node(shared).await;
        }
        for (reply, payload) in responses {
            client.ready().await;
            client.publish(&reply, "", "", payload.as_bytes());
        }
        ends.into_iter().for_each(|number| schedule.note_end(number));
    }
}

/// Returns the responses, each with its subject, and whether an account has changed.
fn handle_all(
    shared: &Shared,
    authority: &Authority,
    messages: &[Incoming],
) -> (Vec<(String, String)>, bool) {
    let (mut office, mut responses) = (authority.office(), Vec::new());
    for message in messages {
        let payloads = Desk { shared, books: &mut office.books }.handle(message);
        if !message.reply.is_empty() {
            responses.extend(payloads.into_iter().map(|payload| (message.reply.clone(), payload)));
        }
    }
    let has_changed = !office.books.changed.is_empty();
    if has_changed {
        authority.publish(shared, &mut office);
    }
    (responses, has_changed)
}

struct Desk<'a> {
    shared: &'a Shared,
    books: &'a mut Books,
}

impl Desk<'_> {
    fn handle(&mut self, message: &Incoming) -> Vec<String> {
        let text = String::from_utf8_lossy(&message.payload);
        let keys = |books: &Books| Vec::from_iter(books.registry.accounts().map(Account::key));
        match message.subject.split('.').skip(1).collect::<Vec<_>>()[..] {
            ["REQ", "CLAIMS", "UPDATE"] => vec![self.update(None, text.trim())],
            ["REQ", "ACCOUNT", name, "CLAIMS", "UPDATE"]
            | ["ACCOUNT", name, "CLAIMS", "UPDATE"] => {
                vec![self.update(Some(name), text.trim())]
            }
            ["REQ", "CLAIMS", "DELETE"] => {
                let deleted =
                    self.books.delete(&text).map(|count| format!("deleted {count} accounts"));
                vec![self.report(
                    None,
                    deleted.map_err(|why| format!("delete accounts request failed - {why}")),
                )]
            }
            ["REQ", "CLAIMS", "LIST"] => {
                vec![
                    self.envelope(
                        "data",
                        keys(self.books).iter().map(PublicKey::to_string).collect(),
                    ),
                ]
            }
            ["REQ", "CLAIMS", "PACK"] => {
                let pack = |key| Some(format!("{key}|{}", self.books.jwt(key)?));
                keys(self.books).into_iter().filter_map(pack).chain([String::new()]).collect()
            }
            ["REQ", "ACCOUNT", name, "CLAIMS", "LOOKUP"] => {
                let jwt =
                    PublicKey::parse(KeyKind::Account, name).and_then(|key| self.books.jwt(key));
                vec![jwt.unwrap_or_default()]
            }
            ["REQ", "CLAIMS", "JETWAKE_SYNC"] => {
                let news = self.books.registry.news_for(&message.payload);
                news.iter()
                    .filter_map(|change| self.line_of(change))
                    .chain([String::new()])
                    .collect()
            }
            _ => {
                if let Err(why) = self.merge(&text) {
                    self.shared
                        .refused_claims
                        .log(format_args!("another server's account is left out: {why}"));
                }
                Vec::new()
            }
        }
    }

    /// `named` is the account in the request's subject, if that has one.
    fn update(&mut self, named: Option<&str>, jwt: &str) -> String {
        let account = match Account::decode(jwt) {
            Ok(account) => account,
            Err(why) => {
                let name = Account::subject_of(jwt).map_or("n/a".into(), |key| key.to_string());
                return self.report(Some(&name), Err(format!("jwt validation failed - {why}")));
            }
        };
        let name = account.key().to_string();
        let outcome = match named {
            Some(named) if named != name => Err("subject does not match jwt content".into()),
            _ => self.books.push(account, jwt),
        };
        let outcome = outcome.map(String::from);
        self.report(
            Some(&name),
            outcome.map_err(|why| format!("jwt update resulted in error - {why}")),
        )
    }

    /// Logs the outcome of a change, and returns the response. Upstream: `respondToUpdate`.
    fn report(&self, account: Option<&str>, outcome: Result<String, String>) -> String {
        let about = account.map(|name| format!("account {name}: ")).unwrap_or_default();
        let (key, mut fields) = match outcome {
            Ok(message) => {
                tracing::info!(target: LOG, "{about}{message}");
                ("data", json!({ "code": 200, "message": message }))
            }
            Err(description) => {
                self.shared.refused_claims.log(format_args!("{about}{description}"));
                ("error", json!({ "code": 500, "description": description }))
            }
        };
        if let Some(name) = account {
            fields["account"] = name.into();
        }
        self.envelope(key, fields)
    }

    fn envelope(&self, key: &str, value: Value) -> String {
        json!({ "server": self.shared.route(|router| router.describe_server()), key: value })
            .to_string()
    }

    fn line_of(&self, Change { key, claims, deletion, .. }: &Change) -> Option<String> {
        match (claims, deletion) {
            (Some((_, received)), _) => {
                Some(format!("jwt {key} {} {}", received.as_nanos(), self.books.jwt(*key)?))
            }
            (None, record) => Some(format!("deletion {key} {}", record.as_ref()?)),
        }
    }

    /// Takes a line from another server. It skips a kind that a later release may add.
    fn merge(&mut self, line: &str) -> Outcome<()> {
        let [kind, name, rest] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { return Ok(()) };
        let key = PublicKey::parse(KeyKind::Account, name).ok_or("expected an account's key")?;
        let merged = match (kind, rest.split_once(' ')) {
            ("jwt", Some((received, jwt))) => {
                self.books.merge(key, jwt, Time::ZERO + Duration::from_nanos(received.parse()?))
            }
            ("deletion", _) => self.books.merge_record(key, Deletion::parse(rest)?),
            _ => Ok(()),
        };
        merged.map_err(|why| format!("{key}: {why}").into())
    }
}
