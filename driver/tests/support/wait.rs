//! Waiting for a condition. A wait that fails shows what its last attempt found.

use std::fmt::Debug;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

/// The time after which something that must happen counts as a failure.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// The result of one attempt: `true`, `Some` and `Ok` end a wait.
pub(crate) trait Attempt {
    type Value;

    fn outcome(self) -> Result<Self::Value, String>;
}

impl Attempt for bool {
    type Value = ();

    fn outcome(self) -> Result<(), String> {
        self.then_some(()).outcome()
    }
}

impl<T> Attempt for Option<T> {
    type Value = T;

    fn outcome(self) -> Result<T, String> {
        self.ok_or_else(|| "timed out".into())
    }
}

impl<T, E: Debug> Attempt for Result<T, E> {
    type Value = T;

    fn outcome(self) -> Result<T, String> {
        self.map_err(|found| format!("{found:?}"))
    }
}

/// An attempt that reports `found` unless the condition holds.
pub(crate) fn ensure<T>(condition: bool, found: T) -> Result<(), T> {
    if condition { Ok(()) } else { Err(found) }
}

/// Repeats an attempt until it succeeds, or returns its last error after `patience`.
pub(crate) async fn within<A: Attempt>(
    patience: Duration,
    mut attempt: impl AsyncFnMut() -> A,
) -> Result<A::Value, String> {
    let start = Instant::now();
    loop {
        // An attempt may contain other waits, whose failures say more.
        let result = timeout(3 * PATIENCE, attempt()).await;
        match result.map_err(|_| "an attempt hangs")?.outcome() {
            Err(_) if start.elapsed() < patience => {}
            outcome => return outcome,
        }
        sleep(Duration::from_millis(25)).await;
    }
}

/// Repeats an attempt until it succeeds. Panics after [`PATIENCE`].
pub(crate) async fn eventually<A: Attempt>(
    expected: &str,
    attempt: impl AsyncFnMut() -> A,
) -> A::Value {
    within(PATIENCE, attempt).await.unwrap_or_else(|found| panic!("expected {expected}: {found}"))
}

/// Like [`eventually`], but blocks. Its attempts often run a program, so only the pauses count.
#[track_caller]
pub(crate) fn wait_for<A: Attempt>(expected: &str, mut attempt: impl FnMut() -> A) -> A::Value {
    const PAUSE: Duration = Duration::from_millis(100);
    let mut waited = Duration::ZERO;
    loop {
        match attempt().outcome() {
            Ok(value) => return value,
            Err(found) => assert!(waited < PATIENCE, "expected {expected}: {found}"),
        }
        std::thread::sleep(PAUSE);
        waited += PAUSE;
    }
}
