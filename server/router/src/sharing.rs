//! The exports, imports and subject mappings of accounts, and the checks that they fit together.
//!
//! Upstream: `accounts.go`.

mod cycles;
pub(crate) mod rename;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jetwake::subject::{collide, is_subset, is_valid_filter};

use self::rename::Rename;
use crate::mappings::Mappings;

/// The way in which messages cross between two accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SharingKind {
    /// The importer's subscribers get the exporter's messages.
    Stream,
    /// The exporter's subscribers get the importer's requests, and respond to them.
    Service,
}

/// The responses that a service may send to one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ResponseType {
    /// One.
    #[default]
    Single,
    /// Any number. As in nats-server, a message without a header and a payload is the last.
    Stream,
}

/// Subjects that other accounts may import.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Export {
    /// Whether it is a stream or a service.
    pub kind: SharingKind,
    /// A subject filter.
    pub subject: String,
    /// The accounts that may import it, or `None` for all.
    pub accounts: Option<Vec<String>>,
    /// The position, from 1, of a `*` for which an importer must put its own name. It overrides `accounts`.
    pub account_token_position: Option<usize>,
    /// For a service: its responses to one request.
    pub response_type: ResponseType,
    /// For a service: the time after a request, or after its last response, within which it may respond.
    pub response_threshold: Duration,
    /// For a service: whether an importer's trace may follow a request into this account.
    pub allow_trace: bool,
}

impl Export {
    pub(crate) const RESPONSE_THRESHOLD: Duration = Duration::from_mins(2);

    /// An export for all accounts, with nats-server's defaults.
    pub fn new(kind: SharingKind, subject: impl Into<String>) -> Self {
        Self {
            kind,
            subject: subject.into(),
            accounts: None,
            account_token_position: None,
            response_type: ResponseType::Single,
            response_threshold: Self::RESPONSE_THRESHOLD,
            allow_trace: false,
        }
    }

    const fn is_public(&self) -> bool {
        self.accounts.is_none() && self.account_token_position.is_none()
    }

    fn admits(&self, importer: &str, subject: &str) -> bool {
        match (self.account_token_position, &self.accounts) {
            (Some(position), _) => token_at(subject, position) == Some(importer),
            (None, Some(accounts)) => accounts.iter().any(|account| account == importer),
            (None, None) => true,
        }
    }

    fn check(&self, accounts: &BTreeMap<String, AccountSubjects>) -> Result<(), String> {
        check_subject(&self.subject)?;
        if let Some(position) = self.account_token_position
            && token_at(&self.subject, position) != Some("*")
        {
            return Err(format!("expected `*` as token {position} of {:?}", self.subject));
        }
        match self.accounts.iter().flatten().find(|name| !accounts.contains_key(*name)) {
            Some(unknown) => Err(format!("there is no account {unknown:?}")),
            None => Ok(()),
        }
    }
}

/// Subjects of another account that an account uses.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Import {
    /// Whether it is a stream or a service.
    pub kind: SharingKind,
    /// The exporter.
    pub account: String,
    /// The subject filter in the exporter.
    pub subject: String,
    /// The subject filter in the importer, if that differs. `$1` or `{{wildcard(1)}}` stands for the first
    /// `*` of `subject`.
    pub to: Option<String>,
    /// For a service: whether the exporter learns the name, user and address of each requester.
    pub share: bool,
    /// For a stream: whether the exporter's trace may follow a message into this account.
    pub allow_trace: bool,
}

impl Import {
    /// An import under the exporter's own subject.
    pub fn new(kind: SharingKind, account: impl Into<String>, subject: impl Into<String>) -> Self {
        let (account, subject) = (account.into(), subject.into());
        Self { kind, account, subject, to: None, share: false, allow_trace: false }
    }
}

/// Replaces the subject of the messages that an account's clients and importers publish.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mapping {
    /// The subject filter.
    pub source: String,
    /// The new subjects. The weight that they leave keeps the subject, unless `source` is among them.
    pub destinations: Vec<Destination>,
}

/// One of a [`Mapping`]'s new subjects.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Destination {
    /// The subject, with [functions](jetwake::subject_transform) of the source's wildcards.
    pub subject: String,
    /// Its share of the messages, in percent.
    pub weight: u8,
    /// The cluster in which it applies, in place of the destinations without one.
    pub cluster: Option<String>,
}

impl Destination {
    /// The destination of all messages.
    pub fn new(subject: impl Into<String>) -> Self {
        Self { subject: subject.into(), weight: 100, cluster: None }
    }
}

/// What one account shares and renames.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccountSubjects {
    /// Its exports.
    pub exports: Vec<Export>,
    /// Its imports.
    pub imports: Vec<Import>,
    /// Its mappings. The first that matches applies.
    pub mappings: Vec<Mapping>,
    /// Whether the service of an auth callout listens in it. Only the server itself and the
    /// [auth users](crate::User::is_auth_user) can then use the subjects of that callout.
    pub has_callout: bool,
}

/// An export, import or mapping that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharingError {
    /// Its account.
    pub account: String,
    /// `exports`, `imports` or `mappings`.
    pub list: &'static str,
    /// Its position in that list, from 0.
    pub position: usize,
    /// The reason.
    pub why: String,
}

impl std::fmt::Display for SharingError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "accounts.{}.{}: {}", self.account, self.list, self.why)
    }
}

impl std::error::Error for SharingError {}

/// An import, with the terms of its export.
#[derive(Debug)]
pub(crate) struct Grant {
    pub(crate) kind: SharingKind,
    pub(crate) importer: String,
    pub(crate) exporter: String,
    /// Its position among the importer's imports.
    position: usize,
    pub(crate) rename: Rename,
    pub(crate) share: bool,
    /// Whether the account that a message enters lets a trace follow it.
    pub(crate) allow_trace: bool,
    pub(crate) response_type: ResponseType,
    pub(crate) response_threshold: Duration,
}

/// The checked imports and mappings of all accounts, which a driver [gives](crate::Router::set_sharing) to its router.
#[derive(Clone, Debug, Default)]
pub struct Sharing {
    pub(crate) grants: Vec<Arc<Grant>>,
    pub(crate) mappings: Vec<(String, Arc<Mappings>)>,
    /// The accounts that have a callout.
    pub(crate) callouts: Vec<String>,
    pub(crate) system_account: String,
}

impl Sharing {
    /// Checks the subjects of all accounts, by their names. That of the global account is `$G`.
    ///
    /// # Errors
    /// An item is invalid, or an import has no export that admits it, is a duplicate, or forms a cycle.
    pub fn new(
        accounts: &BTreeMap<String, AccountSubjects>,
        system_account: &str,
    ) -> Result<Self, SharingError> {
        let (this, faults) = Self::of_usable(accounts, system_account);
        faults.into_iter().next().map_or(Ok(this), Err)
    }

    /// Like [`new`](Self::new), but it leaves out the imports and mappings that cannot be used, so that no
    /// account's fault stops another. Returns the faults too.
    pub fn of_usable(
        accounts: &BTreeMap<String, AccountSubjects>,
        system_account: &str,
    ) -> (Self, Vec<SharingError>) {
        let mut this = Self { system_account: system_account.into(), ..Self::default() };
        let mut faults = Vec::new();
        for (name, subjects) in accounts {
            let mut fail = |list, position, why| {
                faults.push(SharingError { account: name.clone(), list, position, why });
            };
            for (position, export) in subjects.exports.iter().enumerate() {
                export.check(accounts).unwrap_or_else(|why| fail("exports", position, why));
            }
            let mut seen = BTreeSet::new();
            for (position, import) in subjects.imports.iter().enumerate() {
                match Grant::new(name, position, import, accounts, system_account) {
                    Err(why) => fail("imports", position, why),
                    Ok(grant)
                        if seen.insert((
                            grant.kind,
                            &import.account,
                            grant.source().to_owned(),
                        )) =>
                    {
                        this.grants.push(Arc::new(grant));
                    }
                    Ok(grant) => {
                        let why =
                            format!("found {:?} of {:?} twice", grant.source(), import.account);
                        fail("imports", position, why);
                    }
                }
            }
            if subjects.has_callout {
                this.callouts.push(name.clone());
            }
            if !subjects.mappings.is_empty() {
                match Mappings::new(&subjects.mappings) {
                    Ok(mappings) => this.mappings.push((name.clone(), Arc::new(mappings))),
                    Err((position, why)) => fail("mappings", position, why),
                }
            }
        }
        for (removed, cyclic) in cycles::find(&this.grants).into_iter().enumerate() {
            let grant = this.grants.remove(cyclic - removed);
            let why = format!("the import of {:?} forms a cycle", grant.rename.remote());
            let account = grant.importer.clone();
            faults.push(SharingError { account, list: "imports", position: grant.position, why });
        }
        (this, faults)
    }
}

impl Grant {
    fn new(
        importer: &str,
        position: usize,
        import: &Import,
        accounts: &BTreeMap<String, AccountSubjects>,
        system_account: &str,
    ) -> Result<Self, String> {
        let Import { kind, account: exporter, subject, to, .. } = import;
        check_subject(subject)?;
        let rename = Rename::new(*kind, subject, to.as_deref().unwrap_or(subject))?;
        let exports = accounts.get(exporter).map(|subjects| &subjects.exports);
        let exports = exports.ok_or_else(|| format!("there is no account {exporter:?}"))?;
        let implied =
            if exporter == system_account { implied_exports(exports) } else { Vec::new() };
        let export = find_export(exports, importer, import);
        let export =
            export.or_else(|| find_export(&implied, importer, import)).ok_or_else(|| {
                let kind = if *kind == SharingKind::Stream { "stream" } else { "service" };
                format!(
                    "account {exporter:?} exports no {kind} {subject:?} to account {importer:?}"
                )
            })?;
        Ok(Self {
            kind: *kind,
            importer: importer.into(),
            exporter: exporter.clone(),
            position,
            rename,
            share: import.share,
            allow_trace: match kind {
                SharingKind::Stream => import.allow_trace,
                SharingKind::Service => export.allow_trace,
            },
            response_type: export.response_type,
            response_threshold: export.response_threshold,
        })
    }

    /// The filter of the messages that cross, in the account where they are published.
    pub(crate) fn source(&self) -> &str {
        match self.kind {
            SharingKind::Stream => self.rename.remote(),
            SharingKind::Service => self.rename.local(),
        }
    }
}

/// The pages about itself that any account may import from the system account, unless that exports them on
/// terms of its own. Upstream: `addSystemAccountExports` in `events.go`.
fn implied_exports(own: &[Export]) -> Vec<Export> {
    let subjects = ["$SYS.REQ.ACCOUNT.*.CONNZ", "$SYS.REQ.ACCOUNT.*.STATZ"].into_iter();
    let is_free = |subject: &&str| {
        let collides = |export: &Export| collide(subject.as_bytes(), export.subject.as_bytes());
        !own.iter().any(|export| export.kind == SharingKind::Service && collides(export))
    };
    let export = |subject| Export {
        account_token_position: Some(4),
        response_type: ResponseType::Stream,
        ..Export::new(SharingKind::Service, subject)
    };
    subjects.filter(is_free).map(export).collect()
}

/// The export that admits an import. One with exactly its subject overrides those that cover it, and a
/// restricted one a public one with the same subject.
fn find_export<'a>(exports: &'a [Export], importer: &str, import: &Import) -> Option<&'a Export> {
    let covers = |export: &&Export| {
        export.kind == import.kind
            && is_subset(import.subject.as_bytes(), export.subject.as_bytes())
    };
    let mut covering: Vec<_> = exports.iter().filter(covers).collect();
    if covering.iter().any(|export| export.subject == import.subject) {
        covering.retain(|export| export.subject == import.subject);
    }
    let is_overridden = |export: &Export| {
        export.is_public()
            && covering.iter().any(|other| other.subject == export.subject && !other.is_public())
    };
    let mut valid = covering.iter().copied().filter(|export| !is_overridden(export));
    valid.rfind(|export| export.admits(importer, &import.subject))
}

fn token_at(subject: &str, position: usize) -> Option<&str> {
    subject.split('.').nth(position.checked_sub(1)?)
}

pub(crate) fn check_subject(subject: &str) -> Result<(), String> {
    match is_valid_filter(subject.as_bytes()) {
        true => Ok(()),
        false => Err(format!("{subject:?} is not a valid subject")),
    }
}
