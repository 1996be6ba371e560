//! A NATS server's `INFO`: its limits, its cluster, and what it allows a leaf.

use jetwake::subject::matches;
use serde::Deserialize;

/// The fields of `INFO` that a connection uses.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Info {
    pub(super) version: String,
    pub(super) max_payload: u64,
    pub(super) headers: bool,
    pub(super) tls_required: bool,
    pub(super) tls_available: bool,
    /// The text that a holder of an nkey signs.
    pub(super) nonce: String,
    pub(super) jetstream: bool,
    /// The JetStream domain of the server.
    pub(super) domain: String,
    /// The client addresses of the server's cluster.
    pub(super) connect_urls: Vec<String>,
    /// The leaf addresses of the server's cluster.
    leafnode_urls: Vec<String>,
    /// Set on a leaf port, even if it advertises no addresses.
    info_on_connect: bool,
    /// The account that the leaf is bound to.
    pub(super) remote_account: String,
    /// The subjects that the leaf may subscribe to.
    pub(super) import: Permission,
    /// The subjects that the leaf may publish to.
    pub(super) export: Permission,
}

impl Info {
    pub(super) const fn is_from_leaf_port(&self) -> bool {
        self.info_on_connect || !self.leafnode_urls.is_empty()
    }

    /// Whether a leaf is outside the default account, which has neither imports nor limits.
    pub(super) fn is_in_named_account(&self) -> bool {
        self.remote_account != "$G"
    }

    /// Whether the server takes a delivery's subject from behind the last `@` of its reply subject,
    /// so that it cuts a subject which contains one.
    pub(super) fn cuts_subjects(&self) -> bool {
        let numbers = self.version.split(['.', '-']).map_while(|it| it.parse::<u32>().ok());
        matches!(Vec::from_iter(numbers)[..], [2, ..=9, ..] | [2, 10, ..=27] | [2, 11, ..=1])
    }
}

/// The subjects that a user may use in one direction. A server closes a leaf's connection at the
/// first violation, so the leaf must check them itself.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Permission {
    allow: Vec<String>,
    pub(super) deny: Vec<String>,
}

impl Permission {
    /// Whether a literal subject is allowed. Upstream: `leafMsgAllowed`.
    pub(super) fn allows(&self, subject: &[u8]) -> bool {
        /// The length of `_GR_.<cluster hash>.<server hash>.`, which a gateway adds to replies.
        const GATEWAY_PREFIX: usize = 19;
        if self.allow.is_empty() && self.deny.is_empty() {
            return true;
        }
        let unrouted = subject.get(GATEWAY_PREFIX..).filter(|_| subject.starts_with(b"_GR_."));
        let subject = unrouted.unwrap_or(subject);
        let listed = |list: &[String]| list.iter().any(|it| matches(it.as_bytes(), subject));
        // Replies to a service of another account are always allowed.
        subject.starts_with(b"_R_.")
            || (self.allow.is_empty() || listed(&self.allow)) && !listed(&self.deny)
    }
}

#[cfg(test)]
mod tests {
    use super::Info;

    #[test]
    fn subjects_are_cut_before_2_10_28_and_2_11_2() {
        let cuts =
            |version: &str| Info { version: version.into(), ..Info::default() }.cuts_subjects();
        assert!(["2.9.25", "2.10.27", "2.11.0-RC.1", "2.11.1"].into_iter().all(cuts));
        assert!(!["2.10.28", "2.11.2", "2.12.0", "3.0.0", ""].into_iter().any(cuts));
    }
}
