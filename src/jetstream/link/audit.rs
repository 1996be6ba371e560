//! The advisories about the API itself: one for each response, and one for dropped requests.
//!
//! Every node receives each request, and any may respond much later. So while somebody listens, each
//! keeps the latest requests by their reply subjects.
//!
//! Upstream: `sendJetStreamAPIAuditAdvisory` in `server/jetstream_api.go`.

use alloc::collections::VecDeque;
use alloc::string::String;

use bytes::Bytes;
use serde_json::{Value, json};

use super::{Link, weight};
use crate::event::ClientMessage;
use crate::groups::Groups;
use crate::internal::sorted::SortedMap;
use crate::stream::header_field;
use crate::subject::listener::needs_operator;
use crate::time::{Duration, Time};

const SUBJECT: &[u8] = b"$JS.EVENT.ADVISORY.API";
/// Maximum bytes of the kept requests. The response to an older one has no advisory.
const MAX_BYTES: u64 = 4 << 20;
/// The minimum time between two advisories of dropped requests.
const DROP_INTERVAL: Duration = Duration::from_secs(1);

/// The time after which a request counts as answered by another node, if its reply subject is used again.
const REUSE_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct Request {
    /// Its position among all that have arrived.
    number: u64,
    arrived: Time,
    is_operators: bool,
    /// The fields of its advisory.
    fields: Value,
}

#[derive(Debug, Default)]
pub(super) struct Audit {
    /// The requests by their reply subjects. A client must not hide one behind another.
    requests: SortedMap<Bytes, VecDeque<Request>>,
    /// The reply subjects in the order of arrival, each with the size of its request.
    order: VecDeque<(Bytes, u64)>,
    bytes: u64,
    /// The number of requests that have left `order`.
    expired: u64,
    /// The requests that were dropped since the last advisory of that, and the time of the next.
    dropped: u64,
    report_drops_at: Time,
}

impl Link {
    /// Keeps a request that has arrived, if a client or a stream takes its advisory.
    pub(crate) fn note_api_request(&mut self, groups: &Groups, message: &ClientMessage) {
        let is_operators = groups.out.has_system_account && needs_operator(&message.subject);
        let is_heard =
            is_operators || self.interest.hears(SUBJECT) || self.is_captured(groups, SUBJECT);
        if !is_heard || message.reply.is_empty() {
            return;
        }
        let client = header_field(&message.header, "Nats-Request-Info");
        let client = client.and_then(|json| serde_json::from_slice::<Value>(json).ok());
        let mut client = client.filter(Value::is_object).unwrap_or(json!({ "acc": self.account }));
        client.as_object_mut().map(|fields| fields.remove("jwt"));
        let subject = String::from_utf8_lossy(&message.subject);
        let mut fields =
            json!({ "server": groups.config.name, "client": client, "subject": subject });
        if !message.payload.is_empty() {
            fields["request"] = String::from_utf8_lossy(&message.payload).into();
        }
        let (audit, reply) = (&mut self.audit, Bytes::copy_from_slice(&message.reply));
        audit.bytes += weight(message);
        let number = audit.expired + audit.order.len() as u64;
        audit.order.push_back((reply.clone(), weight(message)));
        let same = audit.requests.entry(reply).or_default();
        while same.pop_front_if(|it| groups.now.since(it.arrived) >= REUSE_AFTER).is_some() {}
        same.push_back(Request { number, arrived: groups.now, is_operators, fields });
        while audit.bytes > MAX_BYTES
            && let Some((reply, bytes)) = audit.order.pop_front()
        {
            audit.bytes -= bytes;
            if let Some(same) = audit.requests.get_mut(&reply) {
                same.pop_front_if(|it| it.number == audit.expired);
                if same.is_empty() {
                    audit.requests.remove(&reply);
                }
            }
            audit.expired += 1;
        }
    }

    /// Publishes the advisory of a response that was sent.
    pub(super) fn audit_response(&mut self, groups: &mut Groups, reply: &Bytes, json: &[u8]) {
        let requests = self.audit.requests.remove(reply).unwrap_or_default();
        // The response may be to any of several requests.
        let json = if requests.len() == 1 { json } else { b"" };
        for Request { mut fields, is_operators, .. } in requests {
            fields["response"] = String::from_utf8_lossy(json).into();
            let advise = if is_operators { Self::advise_operators } else { Self::advise };
            advise(self, groups, "API", "api_audit", fields);
        }
    }

    /// Counts an API request that this node had no room for.
    pub(crate) fn note_dropped_request(&mut self, groups: &mut Groups) {
        self.audit.dropped += 1;
        if self.audit.report_drops_at <= groups.now {
            self.audit.report_drops_at = groups.now + DROP_INTERVAL;
            let dropped = core::mem::take(&mut self.audit.dropped);
            let fields = json!({ "server": groups.config.name, "dropped": dropped });
            self.advise_operators(groups, "API.LIMIT_REACHED", "api_limit_reached", fields);
        }
    }
}
