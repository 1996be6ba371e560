//! The exports, imports and mappings in an account's JWT. Upstream: `exports.go` and `imports.go`.

use std::time::Duration;

use jetwake::Time;
use jetwake::ids::PeerId;
use jetwake::subject::is_subset;
use jetwake_router::{
    AccountSubjects, Destination, Export, Import, Mapping, ResponseType, SharingKind,
};

use super::activation::{Activation, Wanted};
use super::syntax::{check_subject, find_contained, has_wildcards, kind, subject};
use super::{Account, Revocations, check_info};
use crate::algorithm::AllowedAlgorithms;
use crate::json::Fields;
use crate::key::{KeyKind, PublicKey};
use crate::refusal::{Refusal, require};
use crate::user::limit;

type Result<T> = std::result::Result<T, Refusal>;

/// The accounts whose hashes a subject may name.
#[derive(Clone, Copy, Debug)]
pub struct AccountHashes<'a> {
    /// The account of the export, import or mapping.
    pub own: &'a str,
    /// The exporter, in an import.
    pub exporter: Option<&'a str>,
}

impl AccountHashes<'_> {
    /// Replaces the functions `account-hash` and `account-hash-import`.
    ///
    /// # Errors
    /// The subject has a function that is not available in its place.
    pub fn expand(self, subject: &str) -> Result<String> {
        let expand = |token: &str| {
            let name = match &*token.split_whitespace().collect::<String>().to_lowercase() {
                "{{account-hash()}}" => Some(self.own),
                "{{account-hash-import()}}" => self.exporter,
                other if other.starts_with("{{account-hash") => None,
                _ => return Ok(token.into()),
            };
            let hash = name.map(|name| PeerId::from_name(name).to_string());
            hash.ok_or_else(|| {
                Refusal::new(format!("the function {token:?} is not available here"))
            })
        };
        Ok(subject.split('.').map(expand).collect::<Result<Vec<String>>>()?.join("."))
    }
}

#[derive(Debug)]
struct Offer {
    export: Export,
    /// The revoked activations, if an importer needs one.
    private: Option<Revocations>,
}

#[derive(Debug)]
struct Wish {
    import: Import,
    activation: Option<Activation>,
}

#[derive(Debug)]
pub(crate) struct Subjects {
    offers: Vec<Offer>,
    wishes: Vec<Wish>,
    pub(crate) mappings: Vec<Mapping>,
    pub(super) has_latency: bool,
}

impl Subjects {
    /// Returns `None` if there are none. `added` is `nats` again, unless the claims are of version 1.
    pub(super) fn read(
        key: PublicKey,
        nats: Fields<'_>,
        added: Fields<'_>,
    ) -> Result<Option<Self>> {
        let name = key.to_string();
        let hashes = AccountHashes { own: &name, exporter: None };
        let (exports, imports) = (nats.objects("exports")?, nats.objects("imports")?);
        let offers = exports.iter().map(|fields| Offer::read(*fields, hashes));
        let wishes = imports.iter().map(|fields| Wish::read(*fields, hashes));
        let mappings = added.map("mappings", "lists of objects", Fields::as_objects)?;
        let mappings =
            mappings.iter().map(|(source, targets)| read_mapping(source, targets, hashes));
        let this = Self {
            offers: offers.collect::<Result<_>>().map_err(|cause| cause.within("exports"))?,
            wishes: wishes.collect::<Result<_>>().map_err(|cause| cause.within("imports"))?,
            mappings: mappings.collect::<Result<_>>().map_err(|cause| cause.within("mappings"))?,
            has_latency: exports.iter().any(|export| export.has("service_latency")),
        };
        this.check_limits(nats.object("limits")?)?;
        check_overlaps(&exports, &imports)?;
        let is_empty = this.offers.is_empty() && this.wishes.is_empty() && this.mappings.is_empty();
        Ok((!is_empty).then_some(this))
    }

    fn check_limits(&self, limits: Fields<'_>) -> Result<()> {
        let (imports, exports) = (limits.integer("imports")?, limits.integer("exports")?);
        let fits = |count: usize, most: i64| most >= -1 && count <= limit(most);
        require(fits(self.wishes.len(), imports), "imports: there are more than its limits allow")?;
        require(fits(self.offers.len(), exports), "exports: there are more than its limits allow")?;
        let has_wildcards = self.offers.iter().any(|offer| has_wildcards(&offer.export.subject));
        // nats-server applies this limit only beside one on their number.
        let allows_wildcards = limits.boolean("wildcards")? || exports == -1;
        require(allows_wildcards || !has_wildcards, "exports: its limits allow no wildcards")
    }

    /// The next time at which an activation begins or ends.
    pub(crate) fn next_change(&self, now: Time) -> Option<Time> {
        let activations = self.wishes.iter().filter_map(|wish| wish.activation.as_ref());
        activations.filter_map(|activation| activation.validity.next_change(now)).min()
    }

    /// What the router needs. `find` returns a valid account, and whether its operator is strict. Each
    /// import that its exporter does not admit is left out, and its cause is added to `faults`.
    pub(crate) fn resolve<'a>(
        &self,
        now: Time,
        name: &str,
        find: impl Fn(PublicKey) -> Option<(&'a Account, bool)>,
        algorithms: AllowedAlgorithms,
        faults: &mut Vec<Refusal>,
    ) -> AccountSubjects {
        let mut subjects = AccountSubjects::default();
        subjects.exports = self.offers.iter().map(|offer| offer.export.clone()).collect();
        subjects.mappings.clone_from(&self.mappings);
        for wish in &self.wishes {
            let exporter = PublicKey::parse(KeyKind::Account, &wish.import.account).and_then(&find);
            match wish.check(now, name, exporter, algorithms) {
                Ok(()) => subjects.imports.push(wish.import.clone()),
                Err(cause) => {
                    let Import { subject, account, .. } = &wish.import;
                    faults.push(cause.within(&format!(
                        "account {name}: the import of {subject:?} from {account:?}"
                    )));
                }
            }
        }
        subjects
    }
}

/// No export may contain another of its kind, and no service import another of its exporter.
fn check_overlaps(exports: &[Fields<'_>], imports: &[Fields<'_>]) -> Result<()> {
    let mut exported = Vec::new();
    for export in exports {
        exported.push((kind(*export, "type")?, export.text("subject")?.into()));
    }
    if let Some(subject) = find_contained(exported) {
        return Err(Refusal::quoting("exports: another export contains", &subject));
    }
    let mut services = Vec::new();
    for import in imports {
        if kind(*import, "type")? == SharingKind::Service {
            // nats-server compares `to`, although that is the exporter's subject.
            let subject = match (import.text("to")?, import.text("local_subject")?) {
                ("", "") => import.text("subject")?.into(),
                ("", local) => as_filter(local),
                (to, _) => to.into(),
            };
            services.push((import.text("account")?, subject));
        }
    }
    match find_contained(services) {
        Some(subject) => Err(Refusal::quoting("imports: another import overlaps", &subject)),
        None => Ok(()),
    }
}

impl Offer {
    fn read(fields: Fields<'_>, hashes: AccountHashes<'_>) -> Result<Self> {
        check_info(fields)?;
        fields.text("name")?;
        fields.boolean("advertise")?;
        let mut export =
            Export::new(kind(fields, "type")?, hashes.expand(subject(fields, "subject")?)?);
        let (response, threshold) =
            (fields.text("response_type")?, fields.integer("response_threshold")?);
        export.allow_trace = fields.boolean("allow_trace")?;
        let has_service_keys = !response.is_empty()
            || threshold != 0
            || export.allow_trace
            || fields.has("service_latency");
        require(
            export.kind == SharingKind::Service || !has_service_keys,
            "a stream has a key of services",
        )?;
        export.response_type = match response {
            "" | "Singleton" => ResponseType::Single,
            "Stream" | "Chunked" => ResponseType::Stream,
            other => return Err(Refusal::quoting("response_type: found the unknown", other)),
        };
        require(threshold >= 0, "response_threshold: it is negative")?;
        if threshold > 0 {
            export.response_threshold = Duration::from_nanos(threshold.unsigned_abs());
        }
        if fields.has("service_latency") {
            check_latency(fields.object("service_latency")?)?;
        }
        let position = fields.integer("account_token_position")?;
        if position != 0 {
            let position = usize::try_from(position).unwrap_or(usize::MAX);
            let is_wildcard = export.subject.split('.').nth(position - 1) == Some("*");
            require(is_wildcard, "account_token_position: expected that of a `*`")?;
            export.account_token_position = Some(position);
        }
        let revocations = Revocations::read(fields)?;
        // As in nats-server, a position for the importer's name replaces the activation.
        let is_private = fields.boolean("token_req")? && position == 0;
        Ok(Self { export, private: is_private.then_some(revocations) })
    }
}

fn check_latency(fields: Fields<'_>) -> Result<()> {
    let by_headers = fields.text("sampling").is_ok_and(|text| text.eq_ignore_ascii_case("headers"));
    let is_valid = by_headers || (0..=100).contains(&fields.integer("sampling")?);
    require(is_valid, "service_latency: sampling: expected 1 to 100")?;
    require(
        !has_wildcards(subject(fields, "results")?),
        "service_latency: results: expected no wildcard",
    )
}

impl Wish {
    fn read(fields: Fields<'_>, hashes: AccountHashes<'_>) -> Result<Self> {
        let (kind, exporter) = (kind(fields, "type")?, fields.text("account")?);
        require(!exporter.is_empty(), "account: expected the exporter")?;
        fields.text("name")?;
        let (named, to, renamed) =
            (subject(fields, "subject")?, fields.text("to")?, fields.text("local_subject")?);
        // `to` is the older form: a prefix for a stream, and the exporter's subject for a service.
        let (remote, local) = match kind {
            _ if !renamed.is_empty() => {
                require(to.is_empty(), "found both to and local_subject")?;
                check_renaming(named, subject(fields, "local_subject")?)?;
                (named, Some(renamed.to_owned()))
            }
            _ if to.is_empty() => (named, None),
            SharingKind::Stream => {
                (named, Some(format!("{}.{named}", to.strip_suffix('.').unwrap_or(to))))
            }
            SharingKind::Service => (to, Some(named.to_owned())),
        };
        let wanted = Wanted { importer: hashes.own, exporter, kind, subject: remote };
        let token = Some(fields.text("token")?).filter(|token| !token.is_empty());
        let activation = token.map(|token| Activation::decode(token, &wanted)).transpose();
        let hashes = AccountHashes { exporter: Some(exporter), ..hashes };
        let mut import = Import::new(kind, exporter, hashes.expand(remote)?);
        import.to = local.map(|local| hashes.expand(&local)).transpose()?;
        import.share = fields.boolean("share")?;
        import.allow_trace = fields.boolean("allow_trace")?;
        require(kind == SharingKind::Service || !import.share, "share: only a service has it")?;
        require(
            kind == SharingKind::Stream || !import.allow_trace,
            "allow_trace: only a stream has it",
        )?;
        Ok(Self { import, activation: activation.map_err(|cause| cause.within("token"))? })
    }

    fn check(
        &self,
        now: Time,
        importer: &str,
        exporter: Option<(&Account, bool)>,
        algorithms: AllowedAlgorithms,
    ) -> Result<()> {
        let exporter =
            exporter.ok_or_else(|| Refusal::new("there is no such account, or it has expired"))?;
        let Import { kind, subject, .. } = &self.import;
        let offers = exporter.0.subjects.iter().flat_map(|subjects| &subjects.offers);
        let covering = offers.filter(|Offer { export, .. }| {
            export.kind == *kind && is_subset(subject.as_bytes(), export.subject.as_bytes())
        });
        // Exports can intersect, and nats-server then checks any one of them.
        for revocations in covering.filter_map(|offer| offer.private.as_ref()) {
            let activation =
                self.activation.as_ref().ok_or_else(|| Refusal::new("it needs an activation"))?;
            algorithms
                .check(activation.algorithm)
                .map_err(|cause| cause.within("its activation"))?;
            activation.check(now, importer, exporter, revocations)?;
        }
        Ok(())
    }
}

fn read_mapping(
    source: &str,
    targets: &[Fields<'_>],
    hashes: AccountHashes<'_>,
) -> Result<Mapping> {
    let mut mapping = Mapping::default();
    mapping.source = hashes.expand(check_subject("source", source)?)?;
    for target in targets {
        let mut destination = Destination::new(hashes.expand(subject(*target, "subject")?)?);
        destination.weight = match u8::try_from(target.integer("weight")?) {
            Ok(0) => 100,
            Ok(weight @ ..=100) => weight,
            _ => return Err(Refusal::new("weight: expected 1 to 100")),
        };
        destination.cluster =
            Some(target.text("cluster")?.into()).filter(|name: &String| !name.is_empty());
        mapping.destinations.push(destination);
    }
    let mut weights = std::collections::BTreeMap::<_, usize>::new();
    for Destination { weight, cluster, .. } in &mapping.destinations {
        *weights.entry(cluster).or_default() += usize::from(*weight);
    }
    require(weights.values().all(|sum| *sum <= 100), "the weights add up to more than 100")?;
    Ok(mapping)
}

/// Checks that a local subject has as many wildcards, or references to them, as the exporter's.
fn check_renaming(remote: &str, local: &str) -> Result<()> {
    let stars = |subject: &str| subject.split('.').filter(|token| *token == "*").count();
    let has_rest = |subject: &str| subject.rsplit('.').next() == Some(">");
    let mut references = local.split('.').filter_map(reference);
    let is_in_range = references.all(|number| number <= stars(remote).cast_signed());
    let fits = stars(&as_filter(local)) == stars(remote) && has_rest(local) == has_rest(remote);
    require(is_in_range && fits, "local_subject: expected each wildcard of the subject")
}

/// The number in a token such as `$1`.
fn reference(token: &str) -> Option<isize> {
    token.strip_prefix('$')?.parse().ok()
}

/// A local subject, with `*` for each reference.
fn as_filter(local: &str) -> String {
    let tokens = local.split('.').map(|token| reference(token).map_or(token, |_| "*"));
    tokens.collect::<Vec<_>>().join(".")
}
