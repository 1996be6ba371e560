//! Canaries: known bugs that are injected one at a time to check that the simulator finds them.
//!
//! A canary's number is its position in the project's list of known defects. Those below 55 come
//! from other implementations, the rest from jetwake. Without the feature `canaries`, none is
//! compiled in.

/// Injects a bug if `$source.planted(Canary::$canary)` is true. `$source` is usually the `Limits`.
///
/// * `inject_bug!(limits, Name, binding = value);` shadows a local binding with a wrong value.
/// * `inject_bug!(limits, Name, { ... });` runs a block, which may return from the function.
///
/// Deleting the statement must leave the correct code, so never use it inside a real condition or
/// as a match arm. Put a longer body in an `injected.rs` behind the feature. Without the feature
/// `canaries`, the statement does nothing.
#[cfg(feature = "canaries")]
macro_rules! inject_bug {
    ($source:expr, $canary:ident, $binding:ident = $value:expr $(,)?) => {
        let $binding =
            if $source.planted($crate::canary::Canary::$canary) { $value } else { $binding };
    };
    ($source:expr, $canary:ident, $body:block $(,)?) => {
        if $source.planted($crate::canary::Canary::$canary) $body
    };
}

#[cfg(not(feature = "canaries"))]
macro_rules! inject_bug {
    ($source:expr, $($ignored:tt)*) => {
        // A parameter that only serves as the source must not count as unused.
        let _ = &$source;
    };
}

pub(crate) use inject_bug;

/// Declares each canary once, with its name, number and title.
macro_rules! canaries {
    ($($(#[$attribute:meta])* $name:ident = $number:literal, $title:literal;)*) => {
        /// A bug that can be injected.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[cfg_attr(
            not(feature = "canaries"),
            allow(unreachable_pub, dead_code, reason = "only the simulator uses them")
        )]
        #[non_exhaustive]
        pub enum Canary {
            $($(#[$attribute])* #[doc = concat!($title, ".")] $name = $number,)*
        }

        #[cfg(feature = "canaries")]
        impl Canary {
            /// Every canary.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// The canary's position in the list of known defects.
            pub const fn number(self) -> u8 {
                self as u8
            }

            /// A one-line description of the bug.
            pub const fn title(self) -> &'static str {
                match self {
                    $(Self::$name => $title,)*
                }
            }
        }
    };
}

canaries! {
    LoneEntryStays = 1, "An entry that a leader stored but never committed stays in one member's log";
    TruncationTakesCommitted = 2, "Truncating an uncommitted entry also removes the committed entry before it";
    TruncationLowersTerm = 3, "Truncation lowers the term";
    LogWithGapAccepted = 5, "A log that does not match its snapshot is accepted";
    UnknownTermConflicts = 6, "An unknown term below the commit index causes committed entries to be truncated";
    CacheOutlivesTruncation = 7, "The entry cache survives a truncation, so stale bytes are applied";
    OldLeaderHeardAfterVote = 9, "A follower votes in a new term and then still acknowledges the old leader";
    CatchupRequestCounts = 10, "The index in a follower's catchup request counts towards the quorum";
    DeposedLeaderFeeds = 11, "Catchup entries from a deposed leader are accepted";
    SuccessInCatchup = 12, "A follower reports success during a catchup, after a mismatch";
    LateCatchupTruncates = 14, "A late catchup entry truncates acknowledged entries";
    CatchupEndsSuccessor = 15, "Ending a catchup unsubscribes the inbox of the next one";
    CatchupNeverAcknowledged = 16, "Catchup progress is never reported, so the catchup stalls repeatedly";
    CompactedTooSoon = 17, "The log is compacted before the snapshot is on disk";
    HalfCaughtUpLeads = 18, "A node becomes leader while its stream is still catching up";
    OwnSnapshotReplacesNewer = 19, "A node's own snapshot replaces the leader's newer one";
    UncommittedMembersInSnapshot = 20, "A snapshot contains the members of an uncommitted change";
    TransferClearsVote = 21, "A leadership transfer clears the vote, allowing a second vote in the term";
    VoteNotWritten = 23, "A vote is granted before it is on disk";
    OldTermCommitted = 24, "A leader commits entries of older terms by counting their replicas";
    WipedDiskVotes = 25, "A node with a wiped disk votes as if it had lost nothing";
    ChangesOverlap = 28, "A leader adds members while earlier changes are uncommitted";
    RemovalsOverlap = 29, "A member is removed while an earlier change is uncommitted";
    ReplayedAddShrinks = 32, "Replaying a record that adds a member at startup shrinks the group to one member";
    TruncatedChangeCounts = 33, "A truncated membership change stays in effect";
    RemovedMemberVotes = 34, "Removed members are asked for votes, and their votes count";
    #[cfg(feature = "canaries")]
    GivesLogUp = 35, "The log is deleted when a stream catchup runs out of retries";
    PastTheRange = 36, "A stream catchup also reports deletions past the requested range";
    ServesBehindApplies = 37, "A leader that lags in applying serves messages that are deleted later";
    EarlyEndAccepted = 39, "The end of a stream catchup is accepted before all messages have arrived";
    SkipOutOfOrder = 40, "An out-of-order skip is accepted, and the skipped messages are lost";
    GoneBeforeCaughtUp = 43, "A stream move removes the old servers before the new ones have its messages";
    RefusedProposalCounts = 44, "A rejected proposal still advances the sequence";
    IdsOutliveLeadership = 45, "The message ids of in-flight proposals outlive the leadership";
    CatchupTakesWholeBudget = 46, "One catchup may use its node's entire budget";
    LeftBatchGoesOn = 48, "The messages of an abandoned batch join the next batch with the same id";
    HalfBatchSurvives = 49, "A partial batch is stored when another leader's entries end it";
    EndsByOwnClock = 54, "Each replica expires messages by its own clock";
    SnapshotForgotten = 55, "A store forgets that it is missing a snapshot's messages and continues with the log";
    ReadWithoutQuorum = 56, "A deposed leader answers a linearizable read without asking a quorum";
    ResumeSkipsMessage = 57, "A consumer's new leader resumes one message too late";
    AckConfirmedEarly = 58, "An ack is confirmed before it is committed";
    PendingIgnoresUncommitted = 59, "Uncommitted deliveries do not count towards max_ack_pending";
    RemovedBeforeAckCommits = 60, "A work queue removes a message before its ack is committed";
    StaleRefusal = 61, "A deposed leader refuses an expected sequence without asking a quorum";
    MirrorResumesLate = 62, "A mirror's new leader resumes one message too late";
    SourceResumesEarly = 63, "A stream's new leader resumes its sources one message too early";
    CopiedRollupPurges = 64, "A copied rollup removes messages from a stream that forbids rollups";
    SourcesDropEqualIds = 65, "A stream with sources and no duplicate window drops messages with equal ids";
    DeadLettersForgotten = 66, "An interest stream removes unacknowledged messages beyond the first few that exhausted their deliveries";
    SourceSkipsRestartedOrigin = 67, "A source keeps its position when an origin in memory starts over";
    SourceHoldsOtherSubjects = 68, "A source that is behind keeps acknowledged messages of other subjects in its origin";
    QueueKeepsCopied = 69, "A work queue keeps the messages that its sources have copied";
    VotesByReadableLog = 70, "A member with a corrupt record votes by the records before it";
    SequencesReused = 71, "A sole member that lost the end of its log assigns the same sequences again";
    KeysForgotten = 80, "A consumer's new leader forgets which keys have unacknowledged messages";
    LetterReleasedEarly = 81, "A message is acknowledged before its dead letter is committed";
    GetWithoutReadIndex = 82, "A replica answers a linearizable get without waiting for a read index";
    SleepOutlivesPairing = 90, "A group sleeps on after a member's node has restarted or fallen silent";
    PartnerSleepsOn = 91, "A member sleeps on after its leader or follower has woken";
    RemovesAtOnce = 95, "A stream removes any number of messages in one event";
    ShardTakesNodeIds = 96, "A shard takes the completion of another shard's write for that of its own";
    ErasedBeforeShardCloses = 97, "A deleted group is erased before its shard has closed it";
    RescuesWithoutConsent = 100, "A census rescues a stuck group in files without an operator's consent";
    RollbackIgnored = 101, "A restored server's replicas go on as if they had lost nothing";
    SuccessorIgnoresLease = 102, "A stream serves while its deleted predecessor may still have a lease";
    FoundsWithoutAllRoutes = 103, "A server founds a cluster although one of its routes is silent";
    RelayConfusesResponses = 104, "The relay takes a response for that of its oldest call";
    EmptiedAfterRestore = 105, "A stream that goes on from a restored disk purges itself";
}
