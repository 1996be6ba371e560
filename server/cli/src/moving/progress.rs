//! The command's output. No failure to write stops a move, which may be in its pause.

use std::fmt::Display;
use std::io::{IsTerminal, Write, stderr, stdout};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::Instant;

use crate::text::printable;

/// The time between two lines of progress, where there is no terminal for a bar.
const LINE_INTERVAL: Duration = Duration::from_secs(2);

/// Prints a result on stdout.
pub(super) fn say(text: impl Display) {
    let _ = writeln!(stdout(), "{}", printable(&text.to_string()));
}

/// Prints a problem on stderr.
pub(super) fn warn(text: impl Display) {
    let _ = writeln!(stderr(), "{}", printable(&text.to_string()));
}

/// The progress of one long step, on stderr.
pub(super) struct Progress {
    label: String,
    bar: Option<ProgressBar>,
    next_line: Instant,
}

impl Progress {
    pub(super) fn new(stream: &str, step: &str) -> Self {
        let label = printable(&format!("{stream}: {step}")).into_owned();
        let bar = stderr().is_terminal().then(|| {
            // The template is a constant. If it were invalid, the default style would do.
            let style = ProgressStyle::with_template("{msg} [{bar:30}] {human_pos} of {human_len}")
                .unwrap_or_else(|_| ProgressStyle::default_bar());
            ProgressBar::new(0).with_style(style.progress_chars("=> ")).with_message(label.clone())
        });
        Self { label, bar, next_line: Instant::now() + LINE_INTERVAL }
    }

    pub(super) fn show(&mut self, done: u64, total: u64) {
        let total = total.max(done);
        if let Some(bar) = &self.bar {
            bar.set_length(total);
            bar.set_position(done);
        } else if self.next_line <= Instant::now() {
            self.next_line = Instant::now() + LINE_INTERVAL;
            warn(format!("{} {done} of {total}", self.label));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
