//! Writes and reads the protocols of clients and leaves.

use serde_json::json;

use crate::scenario::{Arrival, Leaf, Peer, Publish, Receiver};
use crate::subjects::{GROUP, covers};

pub(crate) const CLIENT_CONNECT: &str =
    "CONNECT {\"verbose\":false,\"headers\":true,\"no_responders\":true,\"protocol\":1}\r\n";
/// The `INFO` with which a dialled server confirms a login.
pub(crate) const CONFIRMATION: &str = "INFO {\"connect_info\":true}\r\n";

pub(crate) fn leaf_connect(leaf: &Leaf) -> String {
    let fields = json!({
        "protocol": 3, "headers": true, "cluster": leaf.cluster, "is_hub": leaf.is_hub,
        "isolate": leaf.is_isolated, "deny_pub": leaf.deny_outgoing,
    });
    format!("CONNECT {fields}\r\n")
}

pub(crate) fn greeting(leaf: &Leaf) -> String {
    let fields = json!({
        "proto": 3, "headers": true, "cluster": leaf.cluster, "client_id": 1, "info_on_connect": true,
    });
    format!("INFO {fields}")
}

pub(crate) fn subscriptions(peer: &Peer) -> String {
    let mut text = String::new();
    for (index, subscription) in peer.subscriptions.iter().enumerate() {
        let filter = &subscription.filter;
        text += &match (&peer.leaf, subscription.is_in_group) {
            (None, false) => format!("SUB {filter} {index}\r\n"),
            (None, true) => format!("SUB {filter} {GROUP} {index}\r\n"),
            (Some(_), false) => format!("LS+ {filter}\r\n"),
            (Some(_), true) => format!("LS+ {filter} {GROUP} 1\r\n"),
        };
    }
    text
}

pub(crate) fn publish(peer: &Peer, publish: &Publish, payload: &str) -> String {
    let Publish { to, reply, stored, names_group, .. } = publish;
    let reply = stored.as_ref().map_or_else(|| reply.clone(), |stored| format!("{reply}@{stored}"));
    let head = match peer.leaf {
        None => format!("PUB {to} {reply}"),
        Some(_) if !names_group => format!("LMSG {to} {reply}"),
        Some(_) if reply.is_empty() => format!("LMSG {to} | {GROUP}"),
        Some(_) => format!("LMSG {to} + {reply} {GROUP}"),
    };
    format!("{} {}\r\n{payload}\r\n", head.trim_end(), payload.len())
}

/// Whether a message is a server's own response: a status, or the error of an account without JetStream.
pub(crate) fn is_from_server(header: &str, payload: &str) -> bool {
    let is_status = header.starts_with("NATS/1.0 4") || header.starts_with("NATS/1.0 503");
    is_status && payload.is_empty() || payload.contains("\"err_code\":10039")
}

/// A message for a leaf or a node. These find a delivery's stored subject behind its ack subject.
pub(crate) fn routed(receiver: Receiver, to: &str, reply: &str, payload: &str) -> Arrival {
    let (reply, shown) = reply.split_once('@').unwrap_or((reply, to));
    Arrival {
        receiver,
        payload: payload.into(),
        to: Some(to.into()),
        shown: shown.into(),
        reply: reply.into(),
    }
}

/// The messages in a connection's input.
pub(crate) fn arrivals(connection: usize, peer: &Peer, mut input: &str) -> Vec<Arrival> {
    let mut arrivals = Vec::new();
    while let Some((line, rest)) = input.split_once("\r\n") {
        input = rest;
        let mut words = Vec::from_iter(line.split_ascii_whitespace());
        let verb = words.remove(0);
        if !verb.ends_with("MSG") {
            continue;
        }
        let mut size = || words.pop().and_then(|word| word.parse::<usize>().ok()).expect(line);
        let total = size();
        let (header, payload) = rest[..total].split_at(if verb == "HMSG" { size() } else { 0 });
        input = &rest[total + 2..];
        if is_from_server(header, payload) {
            continue;
        }
        if peer.leaf.is_some() {
            arrivals.extend(at_leaf(connection, peer, &words, payload));
        } else {
            arrivals.push(Arrival {
                receiver: Receiver::Subscription {
                    connection,
                    index: words[1].parse().expect(line),
                },
                payload: payload.into(),
                to: None,
                shown: words[0].into(),
                reply: words.get(2).copied().unwrap_or_default().into(),
            });
        }
    }
    arrivals
}

/// A leaf gives a message to its plain subscriptions, and to its queue group if the message names that.
fn at_leaf(connection: usize, peer: &Peer, words: &[&str], payload: &str) -> Vec<Arrival> {
    let (to, reply, names_group) = match *words {
        [to] => (to, "", false),
        [to, reply] => (to, reply, false),
        [to, "|", GROUP] => (to, "", true),
        [to, "+", reply, GROUP] => (to, reply, true),
        _ => panic!("a leaf cannot read the arguments {words:?}"),
    };
    let mut receivers = Vec::new();
    for (index, subscription) in peer.subscriptions.iter().enumerate() {
        if covers(&subscription.filter, to) && (names_group || !subscription.is_in_group) {
            receivers.push(Receiver::Subscription { connection, index });
        }
    }
    if receivers.is_empty() {
        receivers.push(Receiver::Leaf(connection));
    }
    receivers.into_iter().map(|receiver| routed(receiver, to, reply, payload)).collect()
}
