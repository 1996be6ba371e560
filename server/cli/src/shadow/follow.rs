//! Compares a stream continuously on all of its servers, as they leave and return.
//!
//! A message that is deleted between the reads of two replicas looks like a divergence. A
//! divergence is therefore reported only if a second read, a moment later, confirms it.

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

/// The time allowed for a deletion to reach all servers.
const SETTLE: Duration = Duration::from_secs(2);
/// The pause after a fetch in which no server had new messages.
const PAUSE: Duration = Duration::from_millis(200);
/// How long a server may lag behind the others while no new messages arrive.
const LAG_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval for checking the set of servers and saving progress.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// The number of unconfirmed divergences that triggers an immediate recheck.
const MAX_SUSPECTS: usize = 1_000;
/// The name of the local copy in a list of servers.
const COPY: &str = "the copy";

/// A running comparison.
pub(super) struct Comparator<T> {
    source: Source,
    copy: Option<Copy>,
    /// The callback for events.
    report: T,
    summary: Summary,
    /// The last compared sequence of each server.
    compared: BTreeMap<String, Sequence>,
    /// The servers that are being read, and the last sequence compared among them.
    servers: BTreeSet<String>,
    reached: Sequence,
    /// The number of servers that have a replica of the stream.
    members: usize,
    /// Unconfirmed divergences, and the time when the first was found.
    suspects: Ranges,
    suspected: Instant,
    /// Confirmed divergences that are not reported yet.
    found: Ranges,
    /// Servers that are missing the end of the stream. The comparison no longer waits for them.
    excluded: BTreeSet<String>,
}

/// The reason why the comparison of one set of servers ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ended {
    /// Everything that was requested is compared.
    All,
    /// The set of servers changed.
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

    /// Compares through the sequence `until`, if given, or until `stop` completes.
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

    /// Compares, and restarts whenever the set of servers changes.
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

    /// Opens the available replicas at the first sequence that is not compared on all of them.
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

    /// Retries [`open_replicas`](Self::open_replicas) until servers respond; they may be starting.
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
                // Recheck first: the last messages may have been deleted before every server sent
                // them.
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

    /// Compares the servers' versions of one sequence.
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

    /// Adds the majority's version to the copy, or compares it with the version in the copy.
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

    /// Reads the unconfirmed ranges again, and confirms those that still differ.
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
                // The remaining messages were deleted on all servers.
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

    /// Rechecks the unconfirmed divergences before stopping.
    async fn recheck_before_stop(&mut self) -> Result<(), ShadowError> {
        if !self.suspects.all().is_empty() {
            sleep(SETTLE.saturating_sub(self.suspected.elapsed())).await;
            // If a server cannot be read now, the next run resumes at the unconfirmed range.
            let _ = timeout(LAG_TIMEOUT, self.recheck()).await;
        }
        Ok(())
    }

    /// Advances each server's progress, but not past the first unconfirmed divergence.
    fn advance_progress(&mut self) {
        let suspect = self.suspects.all().first().map(|suspect| suspect.first.previous());
        let confirmed = suspect.map_or(self.reached, |before| before.min(self.reached));
        for server in &self.servers {
            let compared = self.compared.entry(server.clone()).or_default();
            *compared = confirmed.max(*compared);
        }
    }

    /// Saves the copy and the progress.
    async fn save(&mut self) -> Result<(), ShadowError> {
        match &mut self.copy {
            Some(copy) => copy.save(&self.compared).await,
            None => Ok(()),
        }
    }

    /// Reports the confirmed divergences.
    fn report_found(&mut self) -> Result<(), ShadowError> {
        for divergence in std::mem::take(&mut self.found).all() {
            self.summary.divergences += 1;
            (self.report)(&ShadowEvent::Diverges(divergence.clone()))?;
        }
        Ok(())
    }
}
