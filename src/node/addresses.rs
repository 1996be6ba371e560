//! The exchange of the servers' replicated addresses. A server sends its copy to each peer that
//! connects, because a peer that was down could not otherwise reach a leader that was added meanwhile.
//!
//! Invariant: a server uses the newest copy that it has seen, and that copy overrides its settings.

use alloc::collections::BTreeMap;
use alloc::string::String;

use bytes::Bytes;

use crate::machine::Directory;
use crate::subject::Subject;

/// The newest known copy of the addresses; `None` on a server that has no replica of them.
#[derive(Clone, Debug, Default)]
pub struct Addresses(Option<Directory>);

impl Addresses {
    /// The subject of a copy.
    pub const SUBJECT: Subject = Subject::from_static("$JW.SERVERS");

    /// Adopts the state of this server's replica if it is newer, and returns whether it is.
    pub fn follow(&mut self, replica: &Directory) -> bool {
        let newest = self.0.get_or_insert_default();
        (replica.index > newest.index).then(|| newest.clone_from(replica)).is_some()
    }

    /// Like [`follow`](Self::follow), for a peer's copy. A server without a replica ignores it.
    pub fn receive(&mut self, payload: &[u8]) -> bool {
        self.0.is_some() && serde_json::from_slice(payload).is_ok_and(|copy| self.follow(&copy))
    }

    /// The copy for a peer that has connected, unless it is empty.
    pub fn copy(&self) -> Option<Bytes> {
        let newest = self.0.as_ref().filter(|it| !it.servers.is_empty())?;
        serde_json::to_vec(newest).ok().map(Bytes::from)
    }

    /// The addresses of all servers but `own`; `None` for one that must no longer be connected.
    pub fn others(&self, own: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
        let servers = self.0.iter().flat_map(|it| &it.servers);
        servers.map(|(name, address)| (&**name, address.as_deref())).filter(move |it| it.0 != own)
    }

    /// Updates the peers of the server `own`, and returns whether any has a replicated address.
    pub fn apply(&self, own: &str, peers: &mut BTreeMap<String, String>) -> bool {
        for (name, address) in self.others(own) {
            match address {
                Some(address) => peers.insert(name.into(), address.into()),
                None => peers.remove(name),
            };
        }
        self.others(own).next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COPY: &[u8] = br#"{"index":7,"servers":{"n1":"own:1","n2":"new:2","n3":null}}"#;

    fn with_copy() -> Addresses {
        let mut addresses = Addresses::default();
        assert!(!addresses.receive(COPY), "it has no replica");
        assert!(!addresses.follow(&Directory::default()) && addresses.copy().is_none());
        assert!(addresses.receive(COPY));
        addresses
    }

    #[test]
    fn only_a_newer_copy_is_adopted() {
        let mut addresses = with_copy();
        for ignored in [COPY, br#"{"index":6,"servers":{}}"#, br#"{"index":8}"#, b"", b"\xff"] {
            assert!(!addresses.receive(ignored), "{}", ignored.escape_ascii());
        }
        assert!(!addresses.follow(&Directory::default()));
        assert_eq!(addresses.copy().as_deref(), Some(COPY));
    }

    #[test]
    fn a_copy_overrides_the_settings_of_other_servers() {
        let mut peers = ["n2", "n3", "n4"].map(|name| (name.into(), "old".into())).into();
        assert!(!Addresses::default().apply("n1", &mut peers));
        assert!(with_copy().apply("n1", &mut peers));
        assert_eq!(peers, [("n2".into(), "new:2".into()), ("n4".into(), "old".into())].into());
    }
}
