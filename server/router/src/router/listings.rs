//! The monitoring pages that list connections and subscriptions. Upstream: `monitor.go`.
//!
//! Invariant: a page has a limited size, and shows nothing outside its scope.

use jetwake::Time;
use jetwake::subject::{collide, is_valid_publish, matches};
use jetwake::wire::GoTime;
use serde_json::{Value, json};

use super::pages::{Options, span};
use crate::accounts::Space;
use crate::events::{reason, without_empty};
use crate::table::{Key, Subscription};
use crate::{Connection, ConnectionId, Router};

/// The default and the maximum number of entries on a page.
const PAGE: usize = 1024;
const MAX_PAGE: usize = 65_536;
/// Maximum memory, as `max_client_memory` counts it, of the subscriptions that `connz` lists. That
/// is about 25,000 of them. Further clients have only their count.
const MAX_LISTED: usize = 32 << 20;

pub(super) struct Listing<'a> {
    pub(super) router: &'a Router,
    pub(super) scope: Option<Space>,
    pub(super) options: Options<'a>,
}

#[derive(Clone, Copy)]
struct Listed<'a> {
    connection: &'a Connection,
    stop: Option<Time>,
}

impl Listing<'_> {
    fn offset(&self) -> usize {
        self.options.number("offset").unwrap_or(0) as usize
    }

    fn limit(&self) -> usize {
        self.options.number("limit").map_or(PAGE, |limit| MAX_PAGE.min(limit as usize))
    }

    fn key(&self, subscription: &Subscription) -> &Key {
        &self.router.table.entries[subscription.entry].key
    }

    fn subscriptions<'a>(&'a self, of: &'a Connection) -> impl Iterator<Item = &'a Subscription> {
        let ids = of.client().into_iter().flat_map(|client| client.subscriptions.values());
        ids.map(|id| &self.router.table.subscriptions[*id])
    }

    fn selected_clients(&self) -> Result<Vec<Listed<'_>>, String> {
        let Self { router, scope, options } = *self;
        let (with_open, with_closed) = match (options.number("state"), options.text("state")) {
            (None, None | Some("open")) => (true, false),
            (Some(1), _) | (_, Some("closed")) => (false, true),
            (Some(2), _) | (_, Some("any" | "all")) => (true, true),
            _ => return Err("state: expected open, closed or all".into()),
        };
        let open = router.connections().filter(|(_, it)| with_open && it.closed().is_none());
        let open = open.map(|(_, connection)| Listed { connection, stop: None });
        let closed = router.events.closed().filter(|_| with_closed);
        let closed = closed.map(|it| Listed { connection: &it.connection, stop: Some(it.at) });
        let (cid, user) = (options.number("cid"), options.text("user"));
        let subject = options.text("filter_subject").filter(|it| *it != ">").map(str::as_bytes);
        let wants_mqtt = options.text("mqtt_client").is_some();
        let is_shown = |Listed { connection, .. }: &Listed<'_>| {
            let Some(client) = connection.client().filter(|_| !wants_mqtt) else { return false };
            // A client has no account before its login.
            !client.is_internal()
                && client.leaf.is_none()
                && scope.is_none_or(|space| client.user().is_some() && client.space == space)
                && cid.is_none_or(|cid| cid == connection.number)
                && user.is_none_or(|name| client.user().is_some_and(|user| user.name == name))
                && subject.is_none_or(|subject| {
                    self.subscriptions(connection).any(|it| collide(&self.key(it).subject, subject))
                })
        };
        Ok(open.chain(closed).filter(is_shown).collect())
    }

    pub(super) fn connz(&self) -> Result<Value, String> {
        let (options, mut clients) = (self.options, self.selected_clients()?);
        let sort = options.text("sort").unwrap_or("cid");
        let descending: fn(&Connection, Time) -> u64 = match sort {
            // The server measures no round trips.
            "cid" | "start" | "reason" | "rtt" => |_, _| 0,
            "subs" => |it, _| it.subscriptions() as u64,
            "pending" => |it, _| it.pending() as u64,
            "msgs_to" => |it, _| it.sent.messages,
            "msgs_from" => |it, _| it.received.messages,
            "bytes_to" => |it, _| it.sent.bytes,
            "bytes_from" => |it, _| it.received.bytes,
            "last" => |it, _| it.last_input.as_nanos(),
            "idle" => |it, _| !it.last_input.as_nanos(),
            "uptime" => |it, end| !(end.since(it.started).as_nanos() as u64),
            "stop" => |_, end| end.as_nanos(),
            other => return Err(format!("invalid sorting option: {other}")),
        };
        clients.sort_by_cached_key(|Listed { connection, stop }| {
            let rank = !descending(connection, stop.unwrap_or(self.router.connections.now()));
            (rank, reason(connection).filter(|_| sort == "reason"), connection.number)
        });
        let shown = || clients.iter().skip(self.offset()).take(self.limit());
        let with_details =
            options.is_set("subscriptions_detail") || options.text("subs") == Some("detail");
        let with_subjects = options.is_set("subscriptions") || options.is_set("subs");
        let mut room = MAX_LISTED;
        let describe = |listed: &Listed<'_>| {
            let (mut entry, own) = (self.describe(*listed), self.subscriptions(listed.connection));
            let held = listed.connection.client().map_or(0, |client| client.held);
            if room.checked_sub(held).map(|left| room = left).is_none() {
                return entry;
            }
            if with_details {
                entry["subscriptions_list_detail"] = own.map(|it| self.detail(it)).collect();
            } else if with_subjects {
                let subjects = own.map(|it| String::from_utf8_lossy(&self.key(it).subject));
                entry["subscriptions_list"] = subjects.collect();
            }
            entry
        };
        let mut page = json!({
            "num_connections": shown().len(), "total": clients.len(), "offset": self.offset(), "limit": self.limit(),
        });
        page["connections"] = shown().map(describe).collect();
        Ok(page)
    }

    pub(super) fn routez(&self) -> Value {
        let describe = |connection| self.describe(Listed { connection, stop: None });
        let routes: Vec<_> = self.router.connections.open_routes().map(describe).collect();
        json!({ "num_routes": routes.len(), "routes": routes })
    }

    pub(super) fn leafz(&self) -> Value {
        let Self { router, scope, options } = *self;
        let with_subjects = options.is_set("subscriptions") || options.is_set("subs");
        let mut room = MAX_LISTED;
        let describe = |id: ConnectionId| {
            let connection = &router.connections[id];
            let (client, leaf) = connection.client().zip(connection.leaf())?;
            scope.is_none_or(|space| space == client.space).then_some(())?;
            let Connection { number, received, sent, .. } = *connection;
            let mut entry = json!({
                "id": number, "name": leaf.name, "is_spoke": leaf.is_spoke, "is_isolated": leaf.is_isolated,
                "account": router.accounts.public_name(client.space), "websocket": client.is_websocket,
                "ip": client.address.map(|address| address.ip().to_canonical().to_string()),
                "port": client.address.map(|address| address.port()), "compression": "off",
                "in_msgs": received.messages, "in_bytes": received.bytes, "out_msgs": sent.messages,
                "out_bytes": sent.bytes, "subscriptions": leaf.entries.len(), "pending_size": connection.pending(),
            });
            if with_subjects && let Some(left) = room.checked_sub(client.held) {
                let subject = |entry: &usize| {
                    String::from_utf8_lossy(&router.table.entries[*entry].key.subject)
                };
                entry["subscriptions_list"] = leaf.entries.iter().map(subject).collect();
                room = left;
            }
            Some(entry)
        };
        let leaves: Vec<_> = router.branches.connections().filter_map(describe).collect();
        json!({ "leafnodes": leaves.len(), "leafs": leaves })
    }

    pub(super) fn subsz(&self) -> Result<Value, String> {
        let Self { router, scope, options } = *self;
        let test = options.text("test").map(str::as_bytes);
        if test.is_some_and(|subject| !is_valid_publish(subject)) {
            return Err("test: expected a subject without wildcards".into());
        }
        let count = scope.map_or(router.subscription_count(), |space| {
            router.accounts.usage(space).subscriptions
        });
        let mut page = json!({ "num_subscriptions": count, "total": 0, "offset": self.offset(), "limit": self.limit() });
        if scope.is_none() {
            let made = router.counters().total_subscriptions;
            page["num_inserts"] = made.into();
            page["num_removes"] = (made - router.table.subscriptions.len() as u64).into();
        }
        if options.is_set("subscriptions") || options.is_set("subs") {
            let all = router.table.subscriptions.iter().map(|(_, it)| it).filter(|it| {
                it.connection != ConnectionId::GONE
                    && scope.is_none_or(|space| self.key(it).space == space)
                    && test.is_none_or(|subject| matches(&self.key(it).subject, subject))
            });
            page["total"] = all.clone().count().into();
            let shown = all.skip(self.offset()).take(self.limit());
            page["subscriptions_list"] = shown.map(|it| self.detail(it)).collect();
        }
        Ok(page)
    }

    fn detail(&self, subscription: &Subscription) -> Value {
        let (Key { space, subject, queue }, text) =
            (self.key(subscription), String::from_utf8_lossy);
        without_empty(json!({
            "account": self.router.accounts.public_name(*space), "subject": text(subject),
            "qgroup": text(queue), "sid": text(&subscription.sid), "msgs": subscription.delivered,
            "max": i64::try_from(subscription.max).ok().filter(|max| *max > 0),
            "cid": self.router.connections[subscription.connection].number,
        }))
    }

    fn describe(&self, Listed { connection, stop }: Listed<'_>) -> Value {
        let Connection { number, started, last_input, received, sent, .. } = *connection;
        let end = stop.unwrap_or(self.router.connections.now());
        let mut entry = match connection.client() {
            None => {
                json!({ "rid": number, "remote_name": connection.route(), "pending_size": connection.pending() })
            }
            Some(client) => without_empty(json!({
                "cid": number, "kind": "Client", "type": client.protocol(), "pending_bytes": connection.pending(),
                "ip": client.address.map(|it| it.ip().to_canonical().to_string()), "port": client.address.map(|it| it.port()),
                "name": client.connect.name, "lang": client.connect.lang, "version": client.connect.version,
                "account": client.user().map(|_| self.router.accounts.public_name(client.space)),
                "authorized_user": client.user().filter(|_| self.options.is_set("auth")).map(|it| &it.name),
                "stop": stop.map(GoTime::from_time), "reason": reason(connection),
            })),
        };
        let common = json!({
            "start": GoTime::from_time(started), "last_activity": GoTime::from_time(last_input),
            "uptime": span(end.since(started)), "idle": span(end.since(last_input)),
            "in_msgs": received.messages, "in_bytes": received.bytes, "out_msgs": sent.messages,
            "out_bytes": sent.bytes, "subscriptions": connection.subscriptions(),
        });
        if let (Value::Object(entry), Value::Object(common)) = (&mut entry, common) {
            entry.extend(common);
        }
        entry
    }
}
