//! The period in which claims are valid. Upstream: `claims.go`, and `isActive` in `server.go`.

use std::time::Duration;

use jetwake::Time;
use jiff::Timestamp;

use crate::json::Fields;
use crate::refusal::{Refusal, require};
use crate::token::unix_seconds;

/// The `nbf` and `exp` of claims, in seconds. Zero is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Validity {
    not_before: i64,
    expires: i64,
}

fn date(seconds: i64) -> Timestamp {
    Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX)
}

impl Validity {
    pub(crate) fn read(claims: Fields<'_>) -> Result<Self, Refusal> {
        Ok(Self { not_before: claims.integer("nbf")?, expires: claims.integer("exp")? })
    }

    /// In the claims of an operator and in its requests, a negative `exp` is no limit.
    pub(crate) fn without_negative_expiry(self) -> Self {
        Self { expires: self.expires.max(0), ..self }
    }

    pub(crate) fn has_begun(self, now: Time) -> bool {
        self.not_before <= unix_seconds(now)
    }

    /// The rule for operators, their requests, accounts and activations, which end at the start of their last second.
    pub(crate) fn includes(self, now: Time) -> bool {
        self.has_begun(now) && (self.expires == 0 || unix_seconds(now) < self.expires)
    }

    /// The limit that excludes a time, in words, if the period does not [include](Self::includes) it.
    pub(crate) fn violation(self, now: Time) -> Option<String> {
        if !self.has_begun(now) {
            return Some(format!("is not valid before {}", date(self.not_before)));
        }
        (!self.includes(now)).then(|| format!("has expired at {}", self.expiry()))
    }

    pub(crate) fn expiry(self) -> Timestamp {
        date(self.expires.max(0))
    }

    /// The next time at which [`includes`](Self::includes) may change.
    pub(crate) fn next_change(self, now: Time) -> Option<Time> {
        let later =
            [self.not_before, self.expires].into_iter().filter(|at| *at > unix_seconds(now));
        let nanos = u64::try_from(later.min()?).ok()?.checked_mul(1_000_000_000)?;
        Some(Time::ZERO + Duration::from_nanos(nanos))
    }

    /// The rule for users and a callout's responses, which are valid in their last second. Returns the time
    /// until the claims expire, if they do.
    pub(crate) fn remainder(self, now: Time) -> Result<Option<Duration>, Refusal> {
        let second = unix_seconds(now);
        require(self.expires <= 0 || second <= self.expires, "it has expired")?;
        require(self.has_begun(now), "it is not yet valid")?;
        let seconds = self.expires.saturating_sub(second).try_into().unwrap_or(0);
        Ok((self.expires != 0).then_some(Duration::from_secs(seconds)))
    }
}
