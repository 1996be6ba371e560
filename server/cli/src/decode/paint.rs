//! Optional ANSI styling of terminal output.

use clap::builder::styling::{AnsiColor, Style};

/// Styles text, or passes it through if colours are off.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Paint {
    colours: bool,
}

impl Paint {
    /// Styling is enabled if `colours` is true.
    pub(crate) const fn new(colours: bool) -> Self {
        Self { colours }
    }

    fn with(self, style: Style, text: &str) -> String {
        if self.colours { format!("{style}{text}{style:#}") } else { text.to_owned() }
    }

    /// Coloured text.
    pub(crate) fn coloured(self, colour: AnsiColor, text: &str) -> String {
        self.with(Style::new().fg_color(Some(colour.into())), text)
    }

    /// Bold text.
    pub(crate) fn strong(self, text: &str) -> String {
        self.with(Style::new().bold(), text)
    }

    /// Dimmed text.
    pub(crate) fn quiet(self, text: &str) -> String {
        self.with(Style::new().dimmed(), text)
    }
}
