//! An account's subject mappings. Upstream: `AddWeightedMappings` and `selectMappedSubject` in `accounts.go`.

use std::collections::{BTreeMap, BTreeSet};

use jetwake::internals::{FilterTree, Random};
use jetwake::subject_transform::Transform;

use crate::sharing::{Mapping, check_subject};

/// The sum of all weights.
const ALL: u8 = 100;

#[derive(Debug)]
pub(crate) struct Mappings {
    /// The position in `rules` of each source.
    sources: FilterTree<usize>,
    rules: Vec<Rule>,
}

#[derive(Debug)]
struct Rule {
    source: String,
    /// The destinations in each cluster. Those without one are under the empty name.
    clusters: BTreeMap<String, Vec<(u8, Transform)>>,
    /// Whether the weight that no destination has is dropped, and does not keep its subject.
    drops_rest: bool,
}

/// What a mapping does with one message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Mapped {
    To(Vec<u8>),
    /// Its weight has no destination.
    Dropped,
    /// The new subject would be longer than a subject can be.
    TooLong,
}

impl Rule {
    fn new(Mapping { source, destinations }: &Mapping) -> Result<Self, String> {
        check_subject(source)?;
        let (mut clusters, mut seen) = (BTreeMap::<_, Vec<_>>::new(), BTreeSet::new());
        for destination in destinations {
            let subject = &destination.subject;
            if !seen.insert(subject) {
                return Err(format!("found the destination {subject:?} twice"));
            }
            let transform =
                Transform::new(source, subject).map_err(|why| format!("{subject:?}: {why}"))?;
            let transform = transform.ok_or("found an empty destination")?;
            let own = clusters.entry(destination.cluster.clone().unwrap_or_default()).or_default();
            own.push((destination.weight, transform));
            if own.iter().map(|(weight, _)| usize::from(*weight)).sum::<usize>() > ALL.into() {
                return Err(format!("the weights add up to more than {ALL}"));
            }
        }
        Ok(Self { source: source.clone(), clusters, drops_rest: seen.contains(source) })
    }

    fn destinations(&self, cluster: &str) -> &[(u8, Transform)] {
        self.clusters.get(cluster).or_else(|| self.clusters.get("")).map_or(&[], Vec::as_slice)
    }
}

fn apply(transform: &Transform, subject: &[u8], number: u64) -> Mapped {
    match transform.apply(subject, number) {
        Ok(mapped) => Mapped::To(mapped.unwrap_or_else(|| subject.into())),
        Err(_) => Mapped::TooLong,
    }
}

impl Mappings {
    /// Fails with the position of an invalid mapping. A later one replaces one with the same source.
    pub(crate) fn new(mappings: &[Mapping]) -> Result<Self, (usize, String)> {
        let mut this = Self { sources: FilterTree::default(), rules: Vec::new() };
        for (position, mapping) in mappings.iter().enumerate() {
            this.rules.push(Rule::new(mapping).map_err(|why| (position, why))?);
            this.sources.insert(mapping.source.as_bytes(), position);
        }
        Ok(this)
    }

    pub(crate) fn sources(&self) -> impl Iterator<Item = &str> {
        self.rules.iter().map(|rule| &*rule.source)
    }

    fn rule(&self, subject: &[u8]) -> Option<&Rule> {
        let mut first = usize::MAX;
        self.sources.matching(subject, &mut |position| first = first.min(*position));
        self.rules.get(first)
    }

    /// Draws the destination of a message, if a mapping matches its subject.
    pub(crate) fn select(
        &self,
        subject: &[u8],
        cluster: &str,
        random: &mut Random,
    ) -> Option<Mapped> {
        let rule = self.rule(subject)?;
        let (drawn, mut end) = (random.below(ALL.into()) as u8, 0);
        let found = rule.destinations(cluster).iter().find(|(weight, _)| {
            end += weight;
            drawn < end
        });
        Some(match found {
            Some((_, transform)) => apply(transform, subject, random.bits()),
            None if rule.drops_rest => Mapped::Dropped,
            None => Mapped::To(subject.into()),
        })
    }

    /// A sample of each destination to which a subject may be mapped.
    pub(crate) fn possible(&self, subject: &[u8], cluster: &str) -> Vec<Vec<u8>> {
        let destinations =
            self.rule(subject).into_iter().flat_map(|rule| rule.destinations(cluster));
        destinations.filter_map(|(_, transform)| transform.apply(subject, 0).ok()?).collect()
    }
}
