//! Follows a stream on all of its servers, which come and go.
//!
//! A message that is deleted between two readings looks like a difference, so one counts only when it is
//! found again a moment later.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use bytes::Bytes;
use jetwake::ids::Sequence;
use tokio::time::{Instant, sleep, timeout};

use super::compare::{Divergence, Ranges, Versions, majority};
use super::copy::Copy;
use super::replica::Replicas;
use super::source::{Members, Source};
use super::{ShadowError, ShadowEvent, Summary};

/// How long a message that is deleted on one server may be there on another.
const SETTLE: Duration = Duration::from_secs(2);
/// How long to wait when no server has anything new.
const PAUSE: Duration = Duration::from_millis(200);
/// How long a server may have less than the others while nothing new comes.
const LAG_TIMEOUT: Duration = Duration::from_secs(10);
/// How often to look which servers there are, and to save how far they are compared.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Differences that wait to be looked at again.
const MAX_SUSPECTS: usize = 1_000;
/// How the copy is named beside servers.
const COPY: &str = "the copy";

/// A comparison that runs.
pub(super) struct Comparator<T> {
    source: Source,
    copy: Option<Copy>,
    /// Takes what there is to tell.
    report: T,
    summary: Summary,
    /// Up to where each server's replica was compared.
    compared: BTreeMap<String, Sequence>,
    /// Those that are read now, and what was looked at last of them.
    servers: BTreeSet<String>,
    reached: Sequence,
    /// How many servers keep the stream.
    members: usize,
    /// Differences that were seen once, and since when there are any.
    suspects: Ranges,
    suspected: Instant,
    /// Differences that are sure, and not told yet.
    found: Ranges,
    /// Servers that lack the end of the stream: nobody waits for them any more.
    excluded: BTreeSet<String>,
}

/// Why a comparison of the same servers came to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ended {
    /// All is compared that was to be.
    All,
    /// Others are to be compared now.
    OtherServers,
}

impl<T: FnMut(&ShadowEvent) -> io::Result<()>> Comparator<T> {
    pub(super) fn new(
        source: Source,
        copy: Option<Copy>,
        compared: BTreeMap<String, Sequence>,
        report: T,
    ) -> Self {
        Self {
            source,
            copy,
            report,
            summary: Summary::default(),
            compared,
            servers: BTreeSet::new(),
            reached: Sequence::ZERO,
            members: 0,
            suspects: Ranges::default(),
            suspected: Instant::now(),
            found: Ranges::default(),
            excluded: BTreeSet::new(),
        }
    }

    /// Compares until all up to a sequence is compared, or until `stop` comes true.
    pub(super) async fn run(
        mut self,
        until: Option<Sequence>,
        stop: impl Future<Output = ()>,
    ) -> Result<Summary, ShadowError> {
        let ended = tokio::select! {
            ended = self.follow(until) => ended,
            () = stop => self.recheck_before_stop().await,
        };
        self.advance_progress();
        let reported = self.report_found();
        let saved = self.save().await;
        self.source.delete_consumers().await;
        ended.and(reported).and(saved)?;
        Ok(self.summary)
    }

    /// Compares again and again, as servers come and go.
    async fn follow(&mut self, until: Option<Sequence>) -> Result<(), ShadowError> {
        let mut replicas = self.open_replicas().await?;
        loop {
            let ended = self.compare(&mut replicas, until).await;
            self.advance_progress();
            self.report_found()?;
            self.source.delete_consumers().await;
            match ended {
                Ok(Ended::All) => return Ok(()),
                Ok(Ended::OtherServers) => {}
                Err(ShadowError::Unread(why)) => (self.report)(&ShadowEvent::Waits { why })?,
                Err(error) => return Err(error),
            }
            replicas = self.reopen_replicas().await?;
        }
    }

    /// Finds the servers' replicas, to be read from where one of them was not compared.
    async fn open_replicas(&mut self) -> Result<Replicas, ShadowError> {
        let Members { available, away } = self.source.members().await?;
        let servers: BTreeSet<_> = available.difference(&self.excluded).cloned().collect();
        let compared = servers.iter().map(|name| self.compared.get(name).copied());
        let reached = compared.map(Option::unwrap_or_default).min().unwrap_or_default();
        let replicas = Replicas::find(&self.source, &servers, reached.next()).await?;
        self.members = available.len() + away.len();
        self.suspects = Ranges::default();
        self.reached = reached;
        if self.servers != servers {
            let away = away.union(&self.excluded).cloned().collect();
            let (read, from) = (servers.iter().cloned().collect(), reached.next());
            (self.report)(&ShadowEvent::Compares { servers: read, away, from })?;
            self.servers = servers;
        }
        Ok(replicas)
    }

    /// The same, once servers answer: they may be about to start.
    async fn reopen_replicas(&mut self) -> Result<Replicas, ShadowError> {
        let begun = Instant::now();
        loop {
            match self.open_replicas().await {
                Err(ShadowError::Unread(_) | ShadowError::NoJetStream) => {}
                Err(ShadowError::NoStream(_)) if begun.elapsed() < LAG_TIMEOUT => {}
                opened => return opened,
            }
            sleep(SETTLE).await;
        }
    }

    async fn compare(
        &mut self,
        replicas: &mut Replicas,
        until: Option<Sequence>,
    ) -> Result<Ended, ShadowError> {
        let (mut quiet, mut checked) = (Instant::now(), Instant::now());
        loop {
            let fetched = replicas.fetch().await?;
            while let Some((sequence, versions)) = replicas.next() {
                self.take(sequence, &versions, replicas.servers()).await?;
            }
            let suspects = self.suspects.all().len();
            if suspects >= MAX_SUSPECTS || suspects > 0 && self.suspected.elapsed() > SETTLE {
                self.recheck().await?;
            }
            let is_even = fetched == 0 && replicas.behind().is_none();
            let all = until.is_some_and(|until| replicas.passed() >= until || is_even);
            if all && self.suspects.all().is_empty() {
                return Ok(Ended::All);
            }
            if fetched > 0 {
                quiet = Instant::now();
            } else if let Some(behind) = replicas.behind()
                && quiet.elapsed() > LAG_TIMEOUT
            {
                // Or the last messages were deleted before all had handed them out.
                self.suspects.add(behind);
                self.recheck().await?;
                return Ok(Ended::OtherServers);
            }
            if fetched == 0 || checked.elapsed() > CHECK_INTERVAL {
                self.advance_progress();
                self.report_found()?;
                self.save().await?;
            }
            if checked.elapsed() > CHECK_INTERVAL {
                checked = Instant::now();
                let available = self.source.members().await?.available;
                if available.difference(&self.excluded).any(|name| !self.servers.contains(name)) {
                    return Ok(Ended::OtherServers);
                }
            }
            if !self.excluded.is_disjoint(&self.servers) {
                return Ok(Ended::OtherServers);
            }
            if fetched == 0 {
                sleep(PAUSE).await;
            }
        }
    }

    /// Looks at what the servers have at one sequence.
    async fn take(
        &mut self,
        sequence: Sequence,
        versions: &Versions,
        servers: &[String],
    ) -> Result<(), ShadowError> {
        self.reached = sequence;
        if sequence > self.summary.last {
            self.summary.compared += 1;
            self.summary.last = sequence;
        }
        match Divergence::of(sequence, servers, versions) {
            Some(found) => {
                if self.suspects.all().is_empty() {
                    self.suspected = Instant::now();
                }
                self.suspects.add(found);
            }
            None => self.suspects.end(),
        }
        match majority(versions, self.members) {
            Some(record) => self.keep(sequence, record, servers, versions).await,
            None => Ok(()),
        }
    }

    /// Puts into the copy what most servers have, or holds it against what the copy has.
    async fn keep(
        &mut self,
        sequence: Sequence,
        record: &Bytes,
        servers: &[String],
        versions: &Versions,
    ) -> Result<(), ShadowError> {
        let Some(copy) = &mut self.copy else { return Ok(()) };
        if sequence > copy.last() {
            return copy.add(sequence, record).await;
        }
        match copy.at(sequence).await? {
            Some(held) if held != *record => {
                let have =
                    servers.iter().zip(versions).filter(|(_, has)| has.as_ref() == Some(record));
                let agreeing = have.map(|(server, _)| server.clone()).collect();
                let (versions, missing) = (vec![agreeing, vec![COPY.to_owned()]], Vec::new());
                self.found.add(Divergence { first: sequence, last: sequence, versions, missing });
            }
            _ => self.found.end(),
        }
        Ok(())
    }

    /// Reads anew where the servers differed, and keeps what still differs.
    async fn recheck(&mut self) -> Result<(), ShadowError> {
        let suspects = self.suspects.all();
        let (Some(first), Some(last)) = (suspects.first(), suspects.last()) else { return Ok(()) };
        let (first, last) = (first.first, last.last);
        let mut replicas = Replicas::find(&self.source, &self.servers, first).await?;
        let mut quiet = Instant::now();
        self.found.end();
        while replicas.passed() < last {
            let fetched = replicas.fetch().await?;
            while let Some((sequence, versions)) = replicas.next() {
                let still = Divergence::of(sequence, replicas.servers(), &versions);
                match still.filter(|_| self.suspects.has(sequence)) {
                    Some(still) => self.found.add(still),
                    None => self.found.end(),
                }
            }
            if fetched > 0 {
                quiet = Instant::now();
                continue;
            }
            match replicas.behind() {
                // What came after that was deleted everywhere.
                None => break,
                Some(behind) if quiet.elapsed() > LAG_TIMEOUT => {
                    self.excluded.extend(behind.missing.iter().cloned());
                    self.found.add(behind);
                    break;
                }
                Some(_) => sleep(PAUSE).await,
            }
        }
        replicas.delete_consumers(&self.source).await;
        self.suspects = Ranges::default();
        Ok(())
    }

    /// Looks at what is not sure yet, before the end.
    async fn recheck_before_stop(&mut self) -> Result<(), ShadowError> {
        if !self.suspects.all().is_empty() {
            sleep(SETTLE.saturating_sub(self.suspected.elapsed())).await;
            // Who cannot be read now is compared from there on the next time.
            let _ = timeout(LAG_TIMEOUT, self.recheck()).await;
        }
        Ok(())
    }

    /// Notes up to where the servers are compared: not beyond what is not sure yet.
    fn advance_progress(&mut self) {
        let suspect = self.suspects.all().first().map(|suspect| suspect.first.previous());
        let confirmed = suspect.map_or(self.reached, |before| before.min(self.reached));
        for server in &self.servers {
            let compared = self.compared.entry(server.clone()).or_default();
            *compared = confirmed.max(*compared);
        }
    }

    /// Saves the copy, and how far it is compared.
    async fn save(&mut self) -> Result<(), ShadowError> {
        match &mut self.copy {
            Some(copy) => copy.save(&self.compared).await,
            None => Ok(()),
        }
    }

    /// Tells the differences that are sure.
    fn report_found(&mut self) -> Result<(), ShadowError> {
        for divergence in std::mem::take(&mut self.found).all() {
            self.summary.divergences += 1;
            (self.report)(&ShadowEvent::Diverges(divergence.clone()))?;
        }
        Ok(())
    }
}
