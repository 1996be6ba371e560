//! `jetwake tap`: a live view of a cluster's Raft and catchup traffic.
//!
//! The tap subscribes to `$NRG.>`, `$JSC.>` and the servers' status messages. It publishes only to
//! look up the group of a stream (`filter.rs`). On a busy cluster it samples the append entries,
//! unless it is recording. `watch.rs` derives the cluster's state from the messages, `view.rs`
//! displays it, and `record.rs` saves the messages for `jetwake decode --trace` and `jetwake
//! replay`.

mod filter;
mod record;
mod view;
mod watch;

use std::future::Future;
use std::io::{self, Write};
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use async_nats::{Client, Event, Message, ServerError, Subscriber};
use futures_util::future::{select_all, try_join_all};
use futures_util::{FutureExt, StreamExt};
use thiserror::Error;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::decode::JsonEscaper;
use crate::nats_client;
use crate::text::printable;
use crate::transport::nats::{NatsAccess, NatsError};
use filter::{GroupFilter, LOOKUP_REQUEST, LOOKUP_SUBJECT};
use record::Recording;
use view::View;
use watch::Watch;

/// The subjects of a tap that is recording.
const ALL: [&str; 3] = ["$NRG.>", "$JSC.>", "$SYS.SERVER.*.STATSZ"];
/// The subject of append entries, which a tap samples when it is not recording.
const APPENDS: &str = "$NRG.AE.>";
/// The remaining subjects, which are never sampled.
const OTHERS: [&str; 8] = [
    "$NRG.V.>",
    "$NRG.R.>",
    "$NRG.P.>",
    "$NRG.RP.>",
    "$NRG.CR.>",
    "$NRG.CP.>",
    "$JSC.>",
    "$SYS.SERVER.*.STATSZ",
];
/// Bytes of append entries after which the tap unsubscribes from them until the next tick.
const SAMPLE_BYTES: usize = 128 * 1024;
/// The interval between updates of the view.
const TICK: Duration = Duration::from_millis(500);
/// Maximum messages read from one subscription before moving to the next.
const MAX_BATCH: usize = 1024;
/// How long to wait for the first message. Servers publish their status every ten seconds.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(15);

/// The output format of a tap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Show {
    /// For terminals: a table that is redrawn, with the end of the timeline below it.
    Live {
        /// Whether to use ANSI colours.
        colours: bool,
    },
    /// The timeline, one line per event, and the table at the end.
    Story,
    /// JSON lines: `{"story":…}` for each event, and `{"state":…}` every second.
    Json,
}

/// Options for [`run`].
#[derive(Debug)]
pub struct TapOptions {
    /// The output format.
    pub show: Show,
    /// A file in which to record all messages, for `jetwake decode --trace` and `jetwake replay`.
    pub record: Option<PathBuf>,
    /// Show only these groups, or the groups of these streams. If empty, show all.
    pub groups: Vec<String>,
}

/// An error that stops a tap.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum TapError {
    /// The server is unreachable or rejected the connection.
    #[error(transparent)]
    Nats(#[from] NatsError),
    /// The user does not have a required permission.
    #[error("permission denied: {}", printable(.0))]
    Permission(String),
    /// The connection closed permanently.
    #[error("the connection to the server ended")]
    Ended,
    /// No message arrived, so the user is probably not in the system account.
    #[error(
        "no messages within {} s: the user is not in the system account, or the server has none",
        STARTUP_TIMEOUT.as_secs()
    )]
    NotSystem,
    /// Servers are running, but none has JetStream enabled.
    #[error("JetStream is not enabled on any server, so there is no traffic to watch")]
    NoJetStream,
    /// The recording cannot be written.
    #[error("{}: {why}", .path.display())]
    Record {
        /// The file.
        path: PathBuf,
        /// The cause.
        why: io::Error,
    },
    /// The output failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A name in [`TapOptions::groups`] matches no group that sent anything.
    #[error(
        "no such group: {name:?} is not a group or a replicated stream that was active within {:.1} s",
        .waited.as_secs_f64()
    )]
    NoGroup {
        /// The name.
        name: String,
        /// How long the tap listened.
        waited: Duration,
    },
}

/// Runs a tap until `stop` completes.
///
/// # Errors
/// [`TapError`].
pub async fn run(
    access: &NatsAccess,
    options: TapOptions,
    out: &mut impl Write,
    stop: impl Future<Output = ()>,
) -> Result<(), TapError> {
    let out = &mut JsonEscaper(out);
    let (sender, events) = mpsc::unbounded_channel();
    let on_event = move |event: &Event| drop(sender.send(event.clone()));
    let client = nats_client::connect(access, "jetwake tap", on_event).await?;
    let recording = options.record.map(Recording::create).transpose()?;
    let mut subscriptions = Subscriptions::start(client, recording.is_some()).await?;
    let filter = GroupFilter::new(options.groups);
    if filter.needs_lookup() {
        subscriptions.look_up_streams().await?;
    }
    let began = Instant::now();
    let view = View::new(options.show, filter);
    let mut tap = Tap { watch: Watch::default(), view, recording, began, subscriptions, events };
    let listened = tap.listen(out, stop).await;
    let ended = tap.view.end(out, &tap.watch, tap.began.elapsed());
    if let Some(recording) = &mut tap.recording {
        recording.flush()?;
    }
    listened?;
    ended?;
    tap.check_groups()
}

/// The tap's current subscriptions.
///
/// Append entries are nearly all of a busy cluster's traffic, and forwarding them loads the
/// servers. After [`SAMPLE_BYTES`] of them the tap therefore unsubscribes from that subject until
/// the next tick. A tap that is recording does not sample.
struct Subscriptions {
    client: Client,
    /// Append entries; `None` while paused. Read first, because the other messages respond to them.
    appends: Option<Subscriber>,
    /// These are never paused: unsubscribing discards the messages that are not read yet.
    others: Vec<Subscriber>,
    /// Whether sampling is off.
    all: bool,
    appended: usize,
    /// The inbox for the responses to the stream lookup, if there was one.
    inbox: Option<String>,
}

async fn subscribe(client: &Client, subjects: &[&str]) -> Result<Vec<Subscriber>, TapError> {
    let subscribed = subjects.iter().map(|subject| client.subscribe((*subject).to_owned()));
    try_join_all(subscribed).await.map_err(|_| TapError::Ended)
}

impl Subscriptions {
    async fn start(client: Client, all: bool) -> Result<Self, TapError> {
        let others = subscribe(&client, if all { &ALL } else { &OTHERS }).await?;
        let mut subscriptions =
            Self { client, appends: None, others, all, appended: 0, inbox: None };
        subscriptions.resume().await?;
        Ok(subscriptions)
    }

    /// Requests the groups of all streams from every server.
    async fn look_up_streams(&mut self) -> Result<(), TapError> {
        let inbox = self.inbox.insert(self.client.new_inbox());
        self.others.extend(subscribe(&self.client, &[inbox]).await?);
        let request = LOOKUP_REQUEST.into();
        let sent = self.client.publish_with_reply(LOOKUP_SUBJECT, inbox.clone(), request);
        sent.await.map_err(|_| TapError::Ended)
    }

    /// Whether a server's error is about the stream lookup.
    fn concerns_lookup(&self, error: &str) -> bool {
        let inbox = self.inbox.as_ref();
        inbox.is_some_and(|inbox| error.contains(inbox) || error.contains(LOOKUP_SUBJECT))
    }

    fn subscribers(&mut self) -> impl Iterator<Item = &mut Subscriber> {
        self.appends.iter_mut().chain(&mut self.others)
    }

    /// Returns the next message, or `None` if the connection closed permanently.
    async fn next(&mut self) -> Option<Message> {
        select_all(self.subscribers().map(StreamExt::next)).await.0
    }

    /// Unsubscribes from append entries until [`resume`](Self::resume) if the sample is complete.
    /// Returns whether it did.
    fn pause_if_sampled(&mut self) -> bool {
        self.appended > SAMPLE_BYTES && self.appends.take().is_some()
    }

    async fn resume(&mut self) -> Result<(), TapError> {
        self.appended = 0;
        if !self.all && self.appends.is_none() {
            self.appends = subscribe(&self.client, &[APPENDS]).await?.pop();
        }
        Ok(())
    }
}

struct Tap {
    watch: Watch,
    view: View,
    recording: Option<Recording>,
    began: Instant,
    subscriptions: Subscriptions,
    events: mpsc::UnboundedReceiver<Event>,
}

impl Tap {
    async fn listen(
        &mut self,
        out: &mut impl Write,
        stop: impl Future<Output = ()>,
    ) -> Result<(), TapError> {
        let mut stop = pin!(stop);
        let mut tick = tokio::time::interval(TICK);
        loop {
            let message = tokio::select! {
                () = &mut stop => return Ok(()),
                event = self.events.recv() => {
                    self.handle_event(out, event.ok_or(TapError::Ended)?)?;
                    continue;
                }
                _ = tick.tick() => {
                    self.tick(out)?;
                    self.subscriptions.resume().await?;
                    continue;
                }
                message = self.subscriptions.next() => message,
            };
            self.observe(out, &message.ok_or(TapError::Ended)?)?;
            self.drain_buffered(out)?;
            self.watch.counts.sampled += u64::from(self.subscriptions.pause_if_sampled());
        }
    }

    /// Handles the messages that are already buffered, one subscription at a time.
    fn drain_buffered(&mut self, out: &mut impl Write) -> Result<(), TapError> {
        for place in 0..self.subscriptions.subscribers().count() {
            for _ in 0..MAX_BATCH {
                let subscriber = self.subscriptions.subscribers().nth(place);
                let message = subscriber.and_then(|subscriber| subscriber.next().now_or_never());
                let Some(Some(message)) = message else { break };
                self.observe(out, &message)?;
            }
        }
        Ok(())
    }

    fn observe(&mut self, out: &mut impl Write, message: &Message) -> Result<(), TapError> {
        let us = self.now();
        if self.subscriptions.inbox.as_deref() == Some(&*message.subject) {
            self.view.filter.learn(&message.payload);
            return Ok(());
        }
        if message.subject.starts_with("$SYS.") {
            self.watch.observe_status(&message.payload);
            return Ok(());
        }
        if message.subject.starts_with(APPENDS.trim_end_matches('>')) {
            self.subscriptions.appended += message.payload.len();
        }
        if let Some(recording) = &mut self.recording {
            recording.add(us, message)?;
        }
        if let Some(observed) = self.watch.observe(us, message) {
            self.view.story(out, us, &observed)?;
        }
        Ok(())
    }

    fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Handles a connection event.
    fn handle_event(&mut self, out: &mut impl Write, event: Event) -> Result<(), TapError> {
        let text = match event {
            Event::ServerError(ServerError::Other(why))
                if self.subscriptions.concerns_lookup(&why) =>
            {
                format!("cannot look up streams by name: {why}")
            }
            Event::ServerError(ServerError::Other(why)) if why.contains("ermissions") => {
                return Err(TapError::Permission(why));
            }
            Event::ServerError(ServerError::AuthorizationViolation) => {
                return Err(TapError::Permission("the server no longer accepts the user".into()));
            }
            Event::SlowConsumer(_) => {
                self.watch.counts.missed += 1;
                return Ok(());
            }
            Event::Connected => "connected to a server of the cluster".to_owned(),
            Event::Disconnected => "disconnected; reconnecting".to_owned(),
            Event::Closed => return Err(TapError::Ended),
            other => other.to_string(),
        };
        let us = self.now();
        Ok(self.view.note(out, us, &text)?)
    }

    fn tick(&mut self, out: &mut impl Write) -> Result<(), TapError> {
        let elapsed = self.began.elapsed();
        self.watch.tick(self.now());
        if let Some(recording) = &mut self.recording {
            recording.flush()?;
        }
        if elapsed > STARTUP_TIMEOUT {
            match (self.watch.counts.messages, self.watch.servers()) {
                (0, 0) => return Err(TapError::NotSystem),
                (0, _) if !self.watch.has_jetstream() => return Err(TapError::NoJetStream),
                _ => self.check_groups()?,
            }
        }
        Ok(self.view.tick(out, &self.watch, elapsed)?)
    }

    /// Fails if a selected group has sent nothing. A live group sends heartbeats or vote requests.
    fn check_groups(&self) -> Result<(), TapError> {
        match self.view.filter.unmatched(|group| self.watch.groups.get(group).is_some()) {
            Some(name) => {
                Err(TapError::NoGroup { name: name.into(), waited: self.began.elapsed() })
            }
            None => Ok(()),
        }
    }
}
