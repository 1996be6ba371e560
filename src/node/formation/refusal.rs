//! The reasons for which one server refuses another's card.
//!
//! Invariant: the caller acts on a refusal's code. Its text is only for the operator.

use alloc::format;
use alloc::string::String;

/// A refusal without a code marks a taken name by this ending, which is thus part of the format.
const NAME_TAKEN: &str = ": give each its own server_name";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// The sender takes another process for the server of the caller's name.
    NameTaken,
    /// The caller has data, and that other process has responded since the caller's first call.
    Copy,
    /// The two servers belong to different clusters.
    OtherCluster,
    /// The same, but the caller's cluster has the sender as a member. The sender reports the conflict.
    FoundedAgain,
    /// Any reason that needs no action from the caller.
    Other,
}

impl Reason {
    const ALL: [Self; 5] =
        [Self::NameTaken, Self::Copy, Self::OtherCluster, Self::FoundedAgain, Self::Other];

    const fn code(self) -> &'static str {
        match self {
            Self::NameTaken => "[name-taken] ",
            Self::Copy => "[copy] ",
            Self::OtherCluster => "[other-cluster] ",
            Self::FoundedAgain => "[founded-again] ",
            Self::Other => "[other] ",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) reason: Reason,
    pub(super) text: String,
}

impl Refusal {
    pub(super) fn other(text: impl Into<String>) -> Self {
        Self { reason: Reason::Other, text: text.into() }
    }

    /// Refuses one of two processes with the same name, which run at these addresses.
    pub(super) fn same_name(reason: Reason, name: &str, first: &str, second: &str) -> Self {
        let text =
            format!("the servers at {first} and {second} are both named {name:?}{NAME_TAKEN}");
        Self { reason, text }
    }

    pub(super) fn encode(&self) -> String {
        format!("{}{}", self.reason.code(), self.text)
    }

    pub(super) fn decode(text: String) -> Self {
        for reason in Reason::ALL {
            if let Some(text) = text.strip_prefix(reason.code()) {
                return Self { reason, text: text.into() };
            }
        }
        let reason = if text.ends_with(NAME_TAKEN) { Reason::NameTaken } else { Reason::Other };
        Self { reason, text }
    }
}
