//! Translates the subjects of an import between its two accounts.

use std::borrow::Cow;

use super::{SharingKind, check_subject};

/// An import's filter in the exporter, which is *remote*, and the one in the importer, which is *local*.
#[derive(Debug)]
pub(crate) struct Rename {
    remote: Pattern,
    local: Pattern,
}

#[derive(Debug)]
struct Pattern {
    filter: String,
    /// For each `*`, the position of the other pattern's token that it stands for.
    origins: Vec<usize>,
    /// The number of tokens before a `>`, or of all.
    fixed: usize,
}

fn tokens(subject: &[u8]) -> impl Iterator<Item = &[u8]> {
    subject.split(|byte| *byte == b'.')
}

fn stars(filter: &str) -> Vec<usize> {
    let tokens = filter.split('.').enumerate();
    tokens.filter(|(_, token)| *token == "*").map(|(position, _)| position).collect()
}

fn has_rest(filter: &str) -> bool {
    filter.rsplit('.').next() == Some(">")
}

/// The number in a token such as `$1` or `{{wildcard(1)}}`.
fn placeholder(token: &str) -> Result<Option<usize>, String> {
    let Some(call) = token.strip_prefix("{{").and_then(|rest| rest.strip_suffix("}}")) else {
        let number =
            token.strip_prefix('$').filter(|rest| rest.bytes().all(|byte| byte.is_ascii_digit()));
        return Ok(number.and_then(|digits| digits.parse().ok()).filter(|number| *number > 0));
    };
    let call: String = call.split_whitespace().collect();
    let argument = call.strip_prefix(['w', 'W']).and_then(|rest| rest.strip_prefix("ildcard("));
    match argument.and_then(|rest| rest.strip_suffix(')')?.parse().ok()) {
        Some(number) => Ok(Some(number)),
        None => Err(format!("found {token:?}, but an import has only the function wildcard")),
    }
}

impl Pattern {
    fn new(filter: String, origins: Vec<usize>) -> Self {
        let fixed = filter.split('.').count() - usize::from(has_rest(&filter));
        Self { filter, origins, fixed }
    }

    /// Gives this pattern the wildcard tokens of a subject that matches `other`.
    fn fill<'a>(&self, other: &Self, subject: &'a [u8]) -> Cow<'a, [u8]> {
        if self.filter == other.filter && self.origins == other.origins && self.origins.is_sorted()
        {
            return subject.into();
        }
        let (mut out, mut origins) = (Vec::new(), self.origins.iter());
        for token in tokens(self.filter.as_bytes()) {
            out.extend_from_slice(match token {
                b"*" => origins.next().and_then(|at| tokens(subject).nth(*at)).unwrap_or(token),
                b">" => {
                    subject.splitn(other.fixed + 1, |byte| *byte == b'.').last().unwrap_or(token)
                }
                _ => token,
            });
            out.push(b'.');
        }
        out.pop();
        out.into()
    }
}

impl Rename {
    /// `remote` is a valid filter. `to` may have placeholders for its wildcards.
    pub(super) fn new(kind: SharingKind, remote: &str, to: &str) -> Result<Self, String> {
        let (remote_stars, is_literal) =
            (stars(remote), stars(remote).is_empty() && !has_rest(remote));
        // For each wildcard of `to`, its number among those of `remote`.
        let (mut numbers, mut local, mut plain) = (Vec::new(), Vec::new(), 1..);
        for token in to.split('.') {
            let number = match token {
                "*" => plain.next(),
                _ if is_literal => None,
                _ => placeholder(token)?,
            };
            numbers.extend(number);
            local.push(if number.is_some() { "*" } else { token });
        }
        let local = local.join(".");
        check_subject(&local).map_err(|_| format!("{to:?} is not a valid subject"))?;
        // Many subjects of an importer may lead to one service.
        if is_literal && kind == SharingKind::Service {
            let (remote, local) = (remote.into(), Pattern::new(local, Vec::new()));
            return Ok(Self { remote: Pattern::new(remote, Vec::new()), local });
        }
        let local_stars = stars(&local);
        let in_local = |number| Some(local_stars[numbers.iter().position(|own| *own == number)?]);
        let origins: Option<Vec<_>> = (1..=remote_stars.len()).map(in_local).collect();
        let fits = numbers.len() == remote_stars.len() && has_rest(&local) == has_rest(remote);
        let Some(origins) = origins.filter(|_| fits) else {
            return Err(format!("{to:?} must use each wildcard of {remote:?} once, and no other"));
        };
        let in_remote = numbers.iter().map(|number| remote_stars[number - 1]).collect();
        Ok(Self {
            remote: Pattern::new(remote.into(), origins),
            local: Pattern::new(local, in_remote),
        })
    }

    pub(crate) fn remote(&self) -> &str {
        &self.remote.filter
    }

    pub(crate) fn local(&self) -> &str {
        &self.local.filter
    }

    /// The importer's name for a subject that matches the remote filter.
    pub(crate) fn to_local<'a>(&self, subject: &'a [u8]) -> Cow<'a, [u8]> {
        self.local.fill(&self.remote, subject)
    }

    /// The exporter's name for a subject that matches the local filter.
    pub(crate) fn to_remote<'a>(&self, subject: &'a [u8]) -> Cow<'a, [u8]> {
        self.remote.fill(&self.local, subject)
    }

    /// The exporter's name for the part of a filter that the import covers, if there is one.
    pub(crate) fn remote_part(&self, filter: &[u8]) -> Option<Vec<u8>> {
        intersection(self.local().as_bytes(), filter).map(|part| self.to_remote(&part).into_owned())
    }
}

/// The filter of the subjects that two filters both match.
fn intersection(one: &[u8], other: &[u8]) -> Option<Vec<u8>> {
    let (mut left, mut right, mut common) = (tokens(one), tokens(other), Vec::new());
    loop {
        match (left.next(), right.next()) {
            (None, None) => break,
            (Some(b">"), Some(token)) => break common.extend([token].into_iter().chain(right)),
            (Some(token), Some(b">")) => break common.extend([token].into_iter().chain(left)),
            (Some(b"*"), Some(token)) | (Some(token), Some(b"*")) => common.push(token),
            (Some(token), Some(same)) if token == same => common.push(token),
            _ => return None,
        }
    }
    Some(common.join(&b'.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_has_one_name_in_each_account() {
        // The import's subject and `to`, and a subject in the exporter and in the importer.
        for (remote, to, there, here) in [
            ("a", "b.c", "a", "b.c"),
            ("a.*.>", "a.*.>", "a.1.2.3", "a.1.2.3"),
            ("a.>", "p.q.>", "a.1.2", "p.q.1.2"),
            ("*.*", "$2.$1", "1.2", "2.1"),
            ("a.*.*.*", "{{ wildcard(3) }}.$1.x.{{Wildcard(2)}}", "a.1.2.3", "3.1.x.2"),
            ("$JS.API.>", "JS.$a.>", "$JS.API.INFO", "JS.$a.INFO"),
        ] {
            let rename = Rename::new(SharingKind::Stream, remote, to).unwrap();
            assert_eq!(rename.to_local(there.as_bytes()), here.as_bytes(), "{to}");
            assert_eq!(rename.to_remote(here.as_bytes()), there.as_bytes(), "{to}");
        }
    }

    #[test]
    fn a_name_must_keep_every_wildcard() {
        for (remote, to) in [
            ("a.*", "b"),
            ("a.*", "b.$2"),
            ("a.*", "$1.$1"),
            ("a.*", "*.*"),
            ("a.>", "b.*"),
            ("a", "b.*"),
            ("a.*", "{{partition(2,1)}}"),
            ("a.*", "{{wildcard(0)}}"),
            ("a.*", "b..*"),
        ] {
            assert!(Rename::new(SharingKind::Stream, remote, to).is_err(), "{remote} {to}");
        }
        let many = Rename::new(SharingKind::Service, "a", "b.*.>").unwrap();
        assert_eq!(many.to_remote(b"b.1.2"), &b"a"[..]);
    }

    #[test]
    fn a_subscription_reaches_only_the_imported_subjects() {
        let rename = Rename::new(SharingKind::Stream, "a.*.*.>", "p.$2.$1.>").unwrap();
        for (filter, part) in [
            (">", Some("a.*.*.>")),
            ("*.x.>", Some("a.*.x.>")),
            ("p.x.*.y.z", Some("a.*.x.y.z")),
            ("p.x.y", None),
            ("q.>", None),
        ] {
            assert_eq!(rename.remote_part(filter.as_bytes()).as_deref(), part.map(str::as_bytes));
        }
    }
}
