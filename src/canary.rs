//! Canaries: known bugs that are injected one at a time to check that the simulator finds them.
//!
//! A canary's number is its position in the project's list of known defects. Those below 55 come
//! from other implementations, the rest from jetwake. Without the feature `canaries`, none is
//! compiled in.

use crate::limits::Limits;
#[cfg(feature = "canaries")]
use crate::outbox::Outbox;

/// Injects a bug if `$source.planted(Canary::$canary)` is true. `$source` is usually the `Limits`.
///
/// * `inject_bug!(limits, Name, binding = value);` shadows a local binding with a wrong value.
/// * `inject_bug!(limits, Name, { ... });` runs a block, which may return from the function.
///
/// Deleting the statement must leave the correct code, so never use it inside a real condition or
/// as a match arm. Put a longer body in an `injected.rs` behind the feature. Without the feature
/// `canaries`, the statement expands to nothing.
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
    ($($ignored:tt)*) => {};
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
    LoneEntryStays = 1, "A leader stores an entry and dies before a quorum has it; the entry stays in the log of one";
    TruncationTakesCommitted = 2, "Truncating one uncommitted entry takes the committed one before it";
    TruncationLowersTerm = 3, "Truncation lowers the term";
    LogWithGapAccepted = 5, "A log that does not join its snapshot is accepted";
    UnknownTermConflicts = 6, "A term that is not known any more, below the commit index, truncates committed entries";
    CacheOutlivesTruncation = 7, "A cache of entries outlives a truncation, and stale bytes are applied";
    OldLeaderHeardAfterVote = 9, "A follower votes in a new term, and then gives the old leader its quorum";
    CatchupRequestCounts = 10, "What a follower says when it asks for a catchup counts towards the quorum";
    DeposedLeaderFeeds = 11, "Entries that a deposed leader sends for a catchup are taken";
    SuccessInCatchup = 12, "Success is reported in the middle of a catchup, after a mismatch";
    LateCatchupTruncates = 14, "A late catchup truncates entries that were acknowledged";
    CatchupEndsSuccessor = 15, "The end of a catchup removes the inbox of its successor";
    CatchupNeverAcknowledged = 16, "What a catchup brings is never acknowledged, so it stalls again and again";
    CompactedTooSoon = 17, "The log is compacted before the snapshot is on disk";
    HalfCaughtUpLeads = 18, "A node whose stream is still being caught up with leads";
    OwnSnapshotReplacesNewer = 19, "A node's own snapshot replaces the leader's newer one";
    UncommittedMembersInSnapshot = 20, "A snapshot has the members of a change that is not committed";
    TransferClearsVote = 21, "A transfer clears the vote, and a second one is given in the term";
    VoteNotWritten = 23, "A vote is granted before it is on disk";
    OldTermCommitted = 24, "A leader commits entries of older terms by counting their copies";
    WipedDiskVotes = 25, "A wiped disk votes like any other, for whoever asks";
    ChangesOverlap = 28, "A leader counts members that it adds while earlier changes are not committed";
    RemovalsOverlap = 29, "A member is removed while an earlier change is not committed";
    ReplayedAddShrinks = 32, "When a record that adds a member is read at the start, the group has one member";
    TruncatedChangeCounts = 33, "A change of the members that is truncated still counts";
    RemovedMemberVotes = 34, "Members that were removed are asked for votes, and theirs count";
    #[cfg(feature = "canaries")]
    GivesLogUp = 35, "When the tries of a stream's catchup run out, the log is deleted";
    PastTheRange = 36, "What is deleted past the range that was asked for is told too";
    ServesBehindApplies = 37, "A leader that is behind on applies serves messages that are deleted later";
    EarlyEndAccepted = 39, "The end of a stream's catchup is accepted before everything is there";
    SkipOutOfOrder = 40, "A skip out of order is accepted, and what it passes over is lost";
    GoneBeforeCaughtUp = 43, "A stream is moved, and the old servers go before the new ones have its messages";
    RefusedProposalCounts = 44, "A proposal that the group refused still moves the sequence on";
    IdsOutliveLeadership = 45, "The ids of proposals in flight outlive the leadership";
    CatchupTakesWholeBudget = 46, "One catchup may take the whole budget of its node";
    LeftBatchGoesOn = 48, "What there is of a batch that was left goes with the next batch of its id";
    HalfBatchSurvives = 49, "What there is of a batch is stored when another leader's entries end it";
    EndsByOwnClock = 54, "Each replica asks its own clock which messages have ended";
    SnapshotForgotten = 55, "A store forgets which snapshot it lacks messages of, and goes on with the log";
}

#[cfg(feature = "canaries")]
impl Limits {
    /// Whether this bug is enabled.
    pub(crate) fn planted(&self, canary: Canary) -> bool {
        self.canary == Some(canary)
    }
}

#[cfg(not(feature = "canaries"))]
impl Limits {
    /// Always false without the feature `canaries`.
    pub(crate) const fn planted(&self, _: Canary) -> bool {
        false
    }
}

#[cfg(feature = "canaries")]
impl Outbox {
    /// Whether this bug is enabled.
    pub(crate) fn planted(&self, canary: Canary) -> bool {
        self.canary == Some(canary)
    }
}
