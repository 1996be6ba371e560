//! The subjects that the node subscribes to.

#![expect(clippy::disallowed_types, reason = "the sets are never iterated")]

use std::collections::HashSet;

use jetwake::subject::Subject;

/// The subjects of `Subscribe` commands. Each is literal or has `*` as its last token.
#[derive(Debug, Default)]
pub struct Interest {
    literal: HashSet<Subject>,
    /// The prefixes of the wildcard subjects, including the last dot.
    prefixes: HashSet<Vec<u8>>,
}

impl Interest {
    /// Adds a subscription.
    pub fn add(&mut self, subject: Subject) {
        match subject.as_bytes().strip_suffix(b"*") {
            Some(prefix) => self.prefixes.insert(prefix.to_vec()),
            None => self.literal.insert(subject),
        };
    }

    /// Removes a subscription.
    pub fn remove(&mut self, subject: &Subject) {
        match subject.as_bytes().strip_suffix(b"*") {
            Some(prefix) => self.prefixes.remove(prefix),
            None => self.literal.remove(subject),
        };
    }

    /// Whether any subscription matches this literal subject.
    pub fn covers(&self, subject: &Subject) -> bool {
        self.literal.contains(subject) || {
            let bytes = subject.as_bytes();
            let token = bytes.iter().rposition(|byte| *byte == b'.').map_or(0, |dot| dot + 1);
            token < bytes.len()
                && bytes.get(..token).is_some_and(|prefix| self.prefixes.contains(prefix))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_one_token() {
        let mut interest = Interest::default();
        let subject = Subject::from_static;
        interest.add(subject("$NRG.V.group"));
        interest.add(subject("$JSC.ACK.abc.*"));
        assert!(interest.covers(&subject("$NRG.V.group")));
        assert!(interest.covers(&subject("$JSC.ACK.abc.17")));
        for unheard in ["$NRG.V", "$NRG.V.group.x", "$JSC.ACK.abc.", "$JSC.ACK.abc.1.2", ""] {
            assert!(!interest.covers(&subject(unheard)), "{unheard}");
        }
        interest.remove(&subject("$JSC.ACK.abc.*"));
        interest.remove(&subject("$NRG.V.group"));
        assert!(!interest.covers(&subject("$JSC.ACK.abc.17")));
        assert!(!interest.covers(&subject("$NRG.V.group")));
    }
}
