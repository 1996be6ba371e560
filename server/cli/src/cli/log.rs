//! The log on stderr: its level, its format, and the lines of the storage engine.

mod file;

use std::fmt::Debug;
use std::io::{Write, stderr};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use clap::{Args, ValueEnum};
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::{Writer, debug_fn};
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Registry, reload};

pub(super) use self::file::LogFile;
use super::{Failure, flag_or_variable, uses_colours};
use crate::decode::JsonEscaper;
use crate::text::printable;

/// Libraries that use the `log` crate and report routine work at the info level.
const VERBOSE_LIBRARIES: [&str; 3] = ["fjall", "lsm_tree", "sfa"];

/// The file that receives the lines instead of stderr.
static FILE: Mutex<Option<LogFile>> = Mutex::new(None);
/// Changes the level, unless a flag or a variable has set it.
static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

fn log_file() -> MutexGuard<'static, Option<LogFile>> {
    FILE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Opens the log file again, after a rotation has moved it.
pub(super) fn reopen() {
    let reopened = log_file().as_mut().map(LogFile::reopen);
    if let Some(Err(why)) = reopened {
        tracing::error!("cannot reopen the {why:#}");
    }
}

/// Applies a server's limits on its log files.
pub(super) fn set_rotation(config: &jetwake_serve::Config) {
    if let Some(file) = log_file().as_mut() {
        (file.max_bytes, file.max_files) = (config.log_size_limit, config.log_max_num);
    }
}

/// Applies a server's reloaded settings.
pub(super) fn reconfigure(file: Option<LogFile>, debug: bool) {
    *log_file() = file;
    let level = if debug { LevelFilter::DEBUG } else { LevelFilter::INFO };
    let _ = FILTER.get().map(|handle| handle.reload(filter(level)));
}

fn filter(level: LevelFilter) -> Targets {
    let library_level = match level {
        LevelFilter::INFO => LevelFilter::WARN,
        LevelFilter::DEBUG => LevelFilter::INFO,
        level => level,
    };
    Targets::new()
        .with_default(level)
        .with_targets(VERBOSE_LIBRARIES.map(|name| (name, library_level)))
}

#[derive(Args)]
pub(super) struct LogArguments {
    /// The log level on stderr: off, error, warn, info, debug or trace [default: info for `serve`,
    /// `convert`, `import` and `adopt`, otherwise warn] [env: JETWAKE_LOG]
    #[arg(long, global = true, value_name = "LEVEL")]
    log: Option<LevelFilter>,

    /// The format of log lines; json writes one object per line [default: text] [env:
    /// JETWAKE_LOG_FORMAT]
    #[arg(long, global = true, value_enum, value_name = "FORMAT")]
    log_format: Option<LogFormat>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum LogFormat {
    Text,
    Json,
}

impl LogArguments {
    /// Installs the logger, which also receives the records of the `log` crate. A `file` receives
    /// the lines instead of stderr.
    pub(super) fn install(
        self,
        default: LevelFilter,
        file: Option<&Path>,
    ) -> Result<LogFormat, Failure> {
        *log_file() = match file.map(LogFile::open) {
            Some(Err(why)) if why.downcast_ref().is_some_and(jetwake_disk::internals::is_full) => {
                let _ = writeln!(stderr(), "{why:#}; the log goes to stderr until a reload");
                None
            }
            opened => opened.transpose()?,
        };
        let colours = file.is_none() && uses_colours(&stderr());
        let output = || -> Box<dyn Write> {
            let file = log_file().as_mut().map(LogFile::for_next_line);
            match file {
                Some(file) => Box::new(file),
                None => Box::new(stderr().lock()),
            }
        };
        let level = flag_or_variable(self.log, "JETWAKE_LOG", str::parse)?;
        let format = flag_or_variable(self.log_format, "JETWAKE_LOG_FORMAT", |text| {
            LogFormat::from_str(text, true).map_err(|_| "expected text or json")
        })?;
        let format = format.unwrap_or(LogFormat::Text);
        let (filter, handle) = reload::Layer::new(filter(level.unwrap_or(default)));
        if level.is_none() {
            let _ = FILTER.set(handle);
        }
        let lines = tracing_subscriber::fmt::layer().with_target(false);
        let lines = match format {
            LogFormat::Text => lines
                .with_ansi(colours)
                .fmt_fields(debug_fn(write_field))
                .with_writer(output)
                .boxed(),
            LogFormat::Json => {
                lines.json().flatten_event(true).with_writer(move || JsonEscaper(output())).boxed()
            }
        };
        tracing_subscriber::registry().with(filter).with(lines).init();
        Ok(format)
    }
}

/// Writes one field of a text line. Any field may quote a peer or a client, so all are escaped.
fn write_field(out: &mut Writer<'_>, field: &Field, value: &dyn Debug) -> std::fmt::Result {
    let value = format!("{value:?}");
    match field.name() {
        "message" => out.write_str(&printable(&value)),
        "log.module_path" | "log.file" | "log.line" => Ok(()),
        name => write!(out, " {name}={}", printable(&value)),
    }
}
