//! Runs the writes to the resolver's directory, so that nothing else waits for a disk that hangs.

use std::time::Duration;

use tokio::task::JoinHandle;

/// A write has not ended in time. It may still end later.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Stalled;

/// Runs one write at a time, and so never an older one after a newer one.
#[derive(Default)]
pub(super) struct Writer {
    running: Option<JoinHandle<()>>,
}

impl Writer {
    /// Runs a write on another thread. While an earlier one stalls, this one does not begin.
    pub(super) async fn run(
        &mut self,
        limit: Duration,
        write: impl FnOnce() + Send + 'static,
    ) -> Result<(), Stalled> {
        if self.running.as_ref().is_some_and(|earlier| !earlier.is_finished()) {
            return Err(Stalled);
        }
        let running = self.running.insert(tokio::task::spawn_blocking(write));
        tokio::time::timeout(limit, running).await.map(drop).map_err(|_| Stalled)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[tokio::test]
    async fn no_write_begins_or_waits_while_another_stalls() {
        let (short, long) = (Duration::from_millis(1), Duration::from_hours(1));
        let (mut writer, (release, disk), (log, written)) =
            (Writer::default(), channel(), channel());
        let write = |number: u8| {
            let log = log.clone();
            move || log.send(number).unwrap()
        };
        let first = write(1);
        let hanging = move || disk.recv().map(|()| first()).unwrap();
        assert_eq!(writer.run(short, hanging).await, Err(Stalled));
        assert_eq!(writer.run(long, write(2)).await, Err(Stalled));
        release.send(()).unwrap();
        while writer.run(long, write(3)).await.is_err() {
            tokio::task::yield_now().await;
        }
        assert_eq!(Vec::from_iter(written.try_iter()), [1, 3]);
    }
}
