//! Answers the system account's requests about the JWTs of accounts, such as those of `nsc push`.
//!
//! Invariant: the response to a change leaves after the change is on the disk and in effect. Upstream:
//! `DirAccResolver` in `accounts.go`.

use std::sync::Arc;
use std::time::Duration;

use jetwake::Time;
use jetwake_auth::internals::{Account, Change, Deletion, KeyKind, PublicKey, Source};
use jetwake_net::internals::randomness;
use jetwake_router::{Role, STAMP, User};

use super::backlog::Backlog;
use super::books::Outcome;
use super::pack::Pack;
use super::responses::{Response, Verdict, envelope};
use super::rounds::Schedule;
use super::unsaved::Unsaved;
use super::{Authority, Books, await_node};
use crate::internal_client::{Incoming, InternalClient};
use crate::shared::{Shared, wall_clock};

/// The subject of a [round](super::rounds). Each response has one line, and an empty one is the last:
/// `KEY jwt STAMP JWT`, with the stamp in nanoseconds, or `KEY deletion RECORD`.
const SYNC: &str = "$SYS.REQ.CLAIMS.JETWAKE_SYNC";
/// nats-server's counterpart, and its queue group.
const PACK: [&str; 2] = ["$SYS.REQ.CLAIMS.PACK", "responder"];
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
    let (mut schedule, mut backlog) = (Schedule::new(&authority.rounds), Backlog::default());
    let mut pack = Pack::default();
    loop {
        let full = authority.standing().mode.full.clone();
        let round_is_due = async {
            let Some(full) = &full else { return std::future::pending().await };
            schedule.due(full).await;
            full.timeout
        };
        let messages = tokio::select! {
            biased;
            messages = client.receive() => messages?,
            // The responses of the last round come before a new one.
            () = std::future::ready(()), if !backlog.is_empty() => Vec::new(),
            timeout = round_is_due => {
                let reply = format!("{inbox}{}", schedule.next_number());
                let others = shared.route(|router| {
                    let hubs = router.ask_nats_hubs(PACK[0], PACK[1], &reply, pack.hash());
                    hubs + router.routed_servers().count()
                });
                // This server responds too.
                schedule.begin(others + 1, timeout);
                client.publish(SYNC, &reply, "", &authority.standing().registry.summary());
                continue;
            }
        };
        let mut requests = Vec::new();
        for message in messages {
            match message.subject.strip_prefix(&inbox) {
                Some(round) if message.payload.is_empty() => {
                    backlog.ends.extend(round.parse::<u64>())
                }
                Some(round) => {
                    let line = String::from_utf8_lossy(&message.payload);
                    if let Some((key, jwt)) = line.split_once('|') {
                        if backlog.add(key, &format!("undated {jwt}")) {
                            pack.note(round, jwt);
                        }
                    } else if let Some((key, rest)) = line.split_once(' ') {
                        backlog.add(key, rest);
                    }
                }
                None => requests.push(message),
            }
        }
        // A push may be a revocation, and so never waits for other servers' accounts.
        let lines = if requests.is_empty() {
            backlog.take_slice(&authority.rounds.awaited_accounts())
        } else {
            Vec::new()
        };
        // Each of many slices must not repeat the failed writes of the others.
        let to_store = if lines.is_empty() { Unsaved::keys } else { Unsaved::keys_without_fault };
        let (own_shared, own_authority) = (Arc::clone(shared), Arc::clone(authority));
        let work = move || handle_all(&own_shared, &own_authority, &requests, &lines);
        let (responses, has_changed) = tokio::task::spawn_blocking(work).await.ok()?;
        let faults = authority.store(to_store).await?;
        if has_changed {
            await_node(shared).await;
        }
        for (reply, response) in responses {
            let payload = response.conclude(shared, &faults);
            if !reply.is_empty() {
                client.ready().await;
                client.publish(&reply, "", "", payload.as_bytes());
            }
        }
        backlog.take_ends().into_iter().for_each(|number| schedule.note_end(number));
    }
}

/// Returns the responses, each with its subject, and whether an account has changed.
fn handle_all(
    shared: &Shared,
    authority: &Authority,
    requests: &[Incoming],
    lines: &[(PublicKey, String)],
) -> (Vec<(String, Response)>, bool) {
    let (mut office, mut responses) = (authority.office(), Vec::new());
    let mut desk = Desk { shared, books: &mut office.books };
    for request in requests {
        let own = desk.handle(request).into_iter();
        responses.extend(own.map(|response| (request.reply.clone(), response)));
    }
    for (key, line) in lines {
        if let Err(why) = desk.merge(*key, line) {
            shared.refused_claims.log(format_args!("account {key}, from another server: {why}"));
        }
    }
    let has_changed = !office.books.changed.is_empty();
    if has_changed {
        authority.publish(shared, &mut office);
    }
    (responses, has_changed)
}

fn time_of(nanoseconds: &str) -> Option<Time> {
    Some(Time::ZERO + Duration::from_nanos(nanoseconds.parse().ok()?))
}

struct Desk<'a> {
    shared: &'a Shared,
    books: &'a mut Books,
}

impl Desk<'_> {
    fn handle(&mut self, message: &Incoming) -> Vec<Response> {
        let text = String::from_utf8_lossy(&message.payload);
        // A request through an import has none.
        let stamp = message.field(STAMP).and_then(time_of).unwrap_or_else(wall_clock);
        let keys = |books: &Books| Vec::from_iter(books.registry.accounts().map(Account::key));
        match message.subject.split('.').skip(1).collect::<Vec<_>>()[..] {
            ["REQ", "CLAIMS", "UPDATE"] => vec![self.update(None, text.trim(), stamp)],
            ["REQ", "ACCOUNT", name, "CLAIMS", "UPDATE"]
            | ["ACCOUNT", name, "CLAIMS", "UPDATE"] => {
                vec![self.update(Some(name), text.trim(), stamp)]
            }
            ["REQ", "CLAIMS", "DELETE"] => vec![self.delete(&text, stamp)],
            ["REQ", "CLAIMS", "LIST"] => {
                let list = keys(self.books).iter().map(PublicKey::to_string).collect();
                vec![Response::Text(envelope(self.shared, "data", list))]
            }
            ["REQ", "CLAIMS", "PACK"] => {
                let pack = |key| Some(format!("{key}|{}", self.books.jwt(key)?));
                Response::lines(keys(self.books).into_iter().filter_map(pack))
            }
            ["REQ", "ACCOUNT", name, "CLAIMS", "LOOKUP"] => {
                let jwt =
                    PublicKey::parse(KeyKind::Account, name).and_then(|key| self.books.jwt(key));
                vec![Response::Text(jwt.unwrap_or_default())]
            }
            ["REQ", "CLAIMS", "JETWAKE_SYNC"] => {
                let news = self.books.registry.news_for(&message.payload);
                Response::lines(news.iter().filter_map(|change| self.line_of(change)))
            }
            _ => Vec::new(),
        }
    }

    /// `named` is the account in the request's subject, if that has one.
    fn update(&mut self, named: Option<&str>, jwt: &str, stamp: Time) -> Response {
        let account = match Account::decode(jwt) {
            Ok(account) => account,
            Err(why) => {
                let name = Account::subject_of(jwt).map_or("n/a".into(), |key| key.to_string());
                let (account, outcome) = (Some(name), Err(why.into()));
                return Response::Verdict(Verdict {
                    account,
                    failure: "jwt validation failed",
                    outcome,
                });
            }
        };
        let (key, name) = (account.key(), account.key().to_string());
        let outcome = match named {
            Some(named) if named != name => Err("subject does not match jwt content".into()),
            _ => self.books.push(account, jwt, stamp),
        };
        let outcome = outcome.map(|message| (message.into(), vec![key]));
        Response::Verdict(Verdict {
            account: Some(name),
            failure: "jwt update resulted in error",
            outcome,
        })
    }

    fn delete(&mut self, request: &str, stamp: Time) -> Response {
        let deleted = self.books.delete(request, stamp);
        let outcome = deleted.map(|keys| (format!("deleted {} accounts", keys.len()), keys));
        Response::Verdict(Verdict {
            account: None,
            failure: "delete accounts request failed",
            outcome,
        })
    }

    fn line_of(&self, change: &Change) -> Option<String> {
        let key = change.key();
        Some(match change {
            Change::Update(_, stamp) => {
                format!("{key} jwt {} {}", stamp.as_nanos(), self.books.jwt(key)?)
            }
            Change::Delete(_, record) => format!("{key} deletion {record}"),
        })
    }

    /// Takes a line from another server, without its key. It skips a kind that a later release may add.
    fn merge(&mut self, key: PublicKey, line: &str) -> Outcome<()> {
        match line.split_once(' ') {
            Some(("jwt", rest)) => {
                let (stamp, jwt) = rest.split_once(' ').unwrap_or_default();
                self.books.merge(key, jwt, Source::Store(time_of(stamp).ok_or("expected a stamp")?))
            }
            Some(("undated", jwt)) => self.books.merge(key, jwt, Source::Undated),
            Some(("deletion", record)) => self.books.merge_record(key, Deletion::parse(record)?),
            _ => Ok(()),
        }
    }
}
