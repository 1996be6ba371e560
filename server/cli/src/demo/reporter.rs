//! The demo's progress output: one line per event, and progress bars on a terminal.
//!
//! Lines go to stdout, or to stderr if stdout is reserved for the result. Bars always go to stderr.
//! Without a terminal, a bar is replaced by one line per second.

use std::cell::Cell;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use indicatif::{HumanCount, MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use jetwake::time::Time;
use jetwake_tokio::internals::Clock;

/// Redraws of a progress bar per second.
const REDRAW_HZ: u8 = 10;
/// Interval between progress lines without a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(1);

/// Prints events and progress.
#[derive(Debug)]
pub(super) struct Reporter {
    clock: Clock,
    started: Time,
    /// Whether lines go to stderr, because stdout is reserved for the result.
    use_stderr: bool,
    bars: Option<MultiProgress>,
}

impl Reporter {
    /// Creates a reporter. Event times are relative to this call.
    pub(super) fn new(clock: Clock, use_stderr: bool) -> Self {
        let bars = std::io::stderr().is_terminal().then(|| {
            MultiProgress::with_draw_target(ProgressDrawTarget::stderr_with_hz(REDRAW_HZ))
        });
        Self { clock, started: clock.now(), use_stderr, bars }
    }

    /// Prints an event with the elapsed time.
    pub(super) fn line(&self, text: &str) {
        let time = self.clock.now().since(self.started).as_secs_f64();
        self.print(&format!("{time:6.1} s  {text}"));
    }

    /// Prints a line without a time.
    pub(super) fn print(&self, text: &str) {
        let print = || {
            // The reader may have closed the pipe. The run continues, for its exit code.
            let _ = if self.use_stderr {
                writeln!(std::io::stderr(), "{text}")
            } else {
                writeln!(std::io::stdout(), "{text}")
            };
        };
        match &self.bars {
            Some(bars) => bars.suspend(print),
            None => print(),
        }
    }

    /// Starts a progress bar that counts up to `total`.
    pub(super) fn bar(&self, label: &str, total: u64) -> Bar<'_> {
        let bar = self.bars.as_ref().map(|bars| {
            let bar = bars.add(ProgressBar::new(total));
            bar.set_style(style());
            bar.set_message(label.to_owned());
            bar
        });
        Bar {
            reporter: self,
            label: label.to_owned(),
            total,
            last_line: Cell::new(self.clock.now()),
            bar,
        }
    }
}

fn style() -> ProgressStyle {
    let template = "  {msg:24} [{bar:30}] {human_pos} of {human_len}, {per_sec}";
    // The template is a constant. If it were invalid, the default style would do.
    ProgressStyle::with_template(template)
        .unwrap_or_else(|_| ProgressStyle::default_bar())
        .with_key("per_sec", |state: &indicatif::ProgressState, out: &mut dyn std::fmt::Write| {
            // A failure to draw the bar is harmless.
            let _ = write!(out, "{}/s", HumanCount(state.per_sec() as u64));
        })
        .progress_chars("=> ")
}

/// The progress of one step.
#[derive(Debug)]
pub(super) struct Bar<'a> {
    reporter: &'a Reporter,
    label: String,
    total: u64,
    /// The time of the last progress line, or of the start.
    last_line: Cell<Time>,
    bar: Option<ProgressBar>,
}

impl Bar<'_> {
    /// Sets the amount that is done.
    pub(super) fn set(&self, done: u64) {
        if let Some(bar) = &self.bar {
            return bar.set_position(done);
        }
        let now = self.reporter.clock.now();
        if now.since(self.last_line.get()) >= LINE_INTERVAL {
            self.last_line.set(now);
            let (label, done, total) = (&self.label, HumanCount(done), HumanCount(self.total));
            self.reporter.line(&format!("{label}: {done} of {total}"));
        }
    }

    /// Changes the total.
    pub(super) fn set_total(&mut self, total: u64) {
        self.total = total;
        if let Some(bar) = &self.bar {
            bar.set_length(total);
        }
    }
}

impl Drop for Bar<'_> {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}

/// Formats a duration in milliseconds below one second, and otherwise in seconds.
pub(super) fn format_duration(duration: Duration) -> String {
    let seconds = duration.as_secs_f64();
    if seconds < 1.0 { format!("{:.0} ms", seconds * 1e3) } else { format!("{seconds:.1} s") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_spoken_in_their_own_unit() {
        assert_eq!(format_duration(Duration::from_millis(640)), "640 ms");
        assert_eq!(format_duration(Duration::from_millis(2640)), "2.6 s");
    }
}
