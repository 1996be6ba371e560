//! Subjects as the claims' own checks see them, which accept more than a server does. Upstream: `types.go`.

use jetwake::internals::FilterTree;
use jetwake_router::SharingKind;

use crate::json::Fields;
use crate::refusal::Refusal;

pub(super) fn kind(fields: Fields<'_>, key: &str) -> Result<SharingKind, Refusal> {
    match fields.text(key)? {
        "stream" => Ok(SharingKind::Stream),
        "service" => Ok(SharingKind::Service),
        other => Err(Refusal::quoting(&format!("{key}: expected stream or service, found"), other)),
    }
}

pub(super) fn check_subject<'a>(key: &str, subject: &'a str) -> Result<&'a str, Refusal> {
    match subject.contains(' ') || subject.split('.').any(str::is_empty) {
        true => Err(Refusal::quoting(&format!("{key}: expected a subject, found"), subject)),
        false => Ok(subject),
    }
}

pub(super) fn subject<'a>(fields: Fields<'a>, key: &str) -> Result<&'a str, Refusal> {
    check_subject(key, fields.text(key)?)
}

pub(super) fn has_wildcards(subject: &str) -> bool {
    subject.split('.').any(|token| token == "*") || subject.rsplit('.').next() == Some(">")
}

/// Whether a filter matches a subject, in which a wildcard is an ordinary token.
pub(super) fn contains(filter: &str, subject: &str) -> bool {
    jetwake::subject::matches(filter.as_bytes(), subject.as_bytes())
}

/// A subject that another of its group [contains], if there is one.
pub(super) fn find_contained<Group: Ord>(mut subjects: Vec<(Group, String)>) -> Option<String> {
    subjects.sort_unstable();
    for group in subjects.chunk_by(|one, other| one.0 == other.0) {
        let mut filters = FilterTree::default();
        for (position, (_, subject)) in group.iter().enumerate() {
            filters.insert(subject.as_bytes(), position);
        }
        for (position, (_, subject)) in group.iter().enumerate() {
            let mut is_contained = false;
            filters.matching(subject.as_bytes(), &mut |other| is_contained |= *other != position);
            if is_contained {
                return Some(subject.clone());
            }
        }
    }
    None
}
