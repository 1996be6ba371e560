//! The command line, with one file per command.
//!
//! A usage error exits with 2 and says what was expected. Any other failure exits with 1. Results
//! go to stdout, everything else to stderr.

mod access;
#[cfg(feature = "nats")]
mod adopt;
mod certify;
mod check;
mod completions;
mod convert;
mod declare_restore;
mod decode;
mod demo;
mod flags;
mod fork;
mod get;
mod heap;
mod import;
mod info;
mod keys;
mod log;
#[cfg(feature = "nats")]
mod moving;
#[cfg(feature = "nats")]
mod nats_access;
mod peer;
mod print;
mod publish;
mod replay;
mod rescue;
mod serve;
#[cfg(feature = "nats")]
mod shadow;
mod signals;
mod sim;
#[cfg(feature = "nats")]
mod tap;

use std::fmt::Display;
use std::io::{IsTerminal, Write};
use std::pin::Pin;
use std::process::ExitCode;

use crate::decode::shorten;
use crate::text::printable;
use clap::{Parser, Subcommand};
use rustix::fs::Mode;
use tracing::level_filters::LevelFilter;

use jetwake_net::internals::redact_urls;
use log::{LogArguments, LogFormat};

/// Maximum bytes of the error that ends the program; it can quote input of any length.
const MAX_ERROR_BYTES: usize = 16 * 1024;

/// A NATS server whose JetStream acknowledges a message only once a quorum has it on disk.
#[derive(Parser)]
#[command(name = "jetwake", version, max_term_width = 100, after_help = FIRST_STEPS)]
struct CommandLine {
    #[command(flatten)]
    log: LogArguments,

    #[command(subcommand)]
    command: Command,
}

const FIRST_STEPS: &str = "\
Start a durable JetStream for NATS clients on 127.0.0.1:4222:
  jetwake serve

Start a cluster of three on one machine:
  ROUTES=nats://127.0.0.1:6221
  jetwake serve --name n1 --port 4222 --cluster 127.0.0.1:6221 --routes $ROUTES &
  jetwake serve --name n2 --port 4223 --cluster 127.0.0.1:6222 --routes $ROUTES &
  jetwake serve --name n3 --port 4224 --cluster 127.0.0.1:6223 --routes $ROUTES &

The commands by their purpose:
  Run a server             serve, certify, demo
  Come from nats-server    import, move
  Come from jetwake node   convert
  Repair a cluster         check, declare-restore, rescue, peer, fork
  Test and debug           sim, replay
  Inspect nats-servers     tap, shadow, adopt, decode
  Use jetwake's protocol   pub, get, info";

const NODE_WAS_REMOVED: &str = "\
error: `jetwake node` was removed. `jetwake serve` opens its data directory, and `jetwake convert` turns the \
streams of its settings into ordinary ones: see `jetwake convert --help`.";

#[derive(Subcommand)]
enum Command {
    Serve(Box<serve::ServeArguments>),
    Certify(certify::CertifyArguments),
    Demo(demo::DemoArguments),
    Import(import::ImportArguments),
    #[cfg(feature = "nats")]
    Move(Box<moving::MoveArguments>),
    #[command(about = convert::ABOUT, long_about = convert::LONG_ABOUT, after_help = convert::EXAMPLE)]
    #[command(mut_arg("in_memory", |flag| flag.hide(true)), mut_arg("signal", |flag| flag.hide(true)))]
    Convert(Box<serve::ServeArguments>),
    Check(check::CheckArguments),
    DeclareRestore(declare_restore::DeclareRestoreArguments),
    Rescue(rescue::RescueArguments),
    Peer(peer::PeerArguments),
    Fork(fork::ForkArguments),
    Sim(sim::SimArguments),
    Replay(replay::ReplayArguments),
    #[cfg(feature = "nats")]
    Tap(tap::TapArguments),
    #[cfg(feature = "nats")]
    Shadow(Box<shadow::ShadowArguments>),
    #[cfg(feature = "nats")]
    Adopt(Box<adopt::AdoptArguments>),
    Decode(crate::decode::DecodeArguments),
    Pub(publish::PublishArguments),
    Get(get::GetArguments),
    Info(info::InfoArguments),
    Completions(completions::CompletionsArguments),
}

/// The reason why a command failed.
enum Failure {
    /// A usage error: exit code 2.
    Usage(String),
    /// Any other error: exit code 1.
    Other(anyhow::Error),
}

impl<E: Into<anyhow::Error>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Other(error.into())
    }
}

/// Runs the program.
pub fn main() -> ExitCode {
    if std::env::args_os().nth(1).is_some_and(|command| command == "node") {
        print_stderr(NODE_WAS_REMOVED);
        return ExitCode::from(2);
    }
    let CommandLine { log, command } =
        match CommandLine::try_parse_from(serve::normalize(std::env::args_os().collect())) {
            Ok(parsed) => parsed,
            Err(help) if !help.use_stderr() => help.exit(),
            // The error quotes the argument, which may be a URL with a password.
            Err(error) => {
                print_stderr(error.to_string().trim_end());
                return ExitCode::from(2);
            }
        };
    let serving = match &command {
        Command::Serve(arguments) | Command::Convert(arguments) => match arguments
            .run_instead()
            .and_then(|done| (!done).then(|| arguments.load()).transpose())
        {
            Ok(Some(config)) => Some(config),
            Ok(None) => return ExitCode::SUCCESS,
            Err(failure) => return report(failure, LogFormat::Text),
        },
        _ => None,
    };
    let (default_level, stores_payloads) = match command {
        Command::Serve(_) | Command::Convert(_) if serving.as_ref().is_some_and(|it| it.debug) => {
            (LevelFilter::DEBUG, true)
        }
        Command::Import(ref import) if import.check => (LevelFilter::WARN, true),
        Command::Serve(_) | Command::Import(_) | Command::Convert(_) => (LevelFilter::INFO, true),
        #[cfg(feature = "nats")]
        Command::Adopt(_) => (LevelFilter::INFO, true),
        #[cfg(feature = "nats")]
        Command::Shadow(_) | Command::Tap(_) => (LevelFilter::WARN, true),
        _ => (LevelFilter::WARN, false),
    };
    if stores_payloads {
        // The storage engine creates its files with the default mode.
        rustix::process::umask(Mode::from_raw_mode(0o077));
    }
    let format =
        match log.install(default_level, serving.as_ref().and_then(|it| it.log_file.as_deref())) {
            Ok(format) => format,
            Err(failure) => return report(failure, LogFormat::Text),
        };
    run(command, serving).map_or_else(|failure| report(failure, format), |()| ExitCode::SUCCESS)
}

/// `serving` is the configuration of `serve`, which the logger has needed already.
fn run(command: Command, serving: Option<jetwake_serve::Config>) -> Result<(), Failure> {
    match command {
        Command::Serve(arguments) => {
            let Some(config) = serving else { return Ok(()) };
            heap::fit_to_budget(config.max_memory);
            serve::run(&arguments, &config)
        }
        Command::Convert(_) => serving.map_or(Ok(()), convert::run),
        Command::Import(arguments) => import::run(arguments),
        #[cfg(feature = "nats")]
        Command::Move(arguments) => moving::run(*arguments),
        Command::Demo(arguments) => demo::run(arguments),
        Command::Pub(arguments) => publish::run(arguments),
        Command::Get(arguments) => get::run(arguments),
        Command::Info(arguments) => info::run(arguments),
        Command::Peer(arguments) => peer::run(arguments),
        Command::Rescue(arguments) => rescue::run(arguments),
        #[cfg(feature = "nats")]
        Command::Adopt(arguments) => adopt::run(*arguments),
        Command::Certify(arguments) => certify::run(arguments),
        Command::Check(arguments) => check::run(&arguments),
        Command::DeclareRestore(arguments) => declare_restore::run(&arguments),
        Command::Fork(arguments) => fork::run(&arguments),
        Command::Replay(arguments) => replay::run(arguments),
        Command::Sim(arguments) => sim::run(arguments),
        Command::Decode(arguments) => decode::run(&arguments),
        #[cfg(feature = "nats")]
        Command::Tap(arguments) => tap::run(arguments),
        #[cfg(feature = "nats")]
        Command::Shadow(arguments) => shadow::run(*arguments),
        Command::Completions(arguments) => completions::run(&arguments),
    }
}

/// Prints the error that ends the program, and returns the exit code.
fn report(failure: Failure, format: LogFormat) -> ExitCode {
    let (error, hint, code) = match failure {
        Failure::Usage(why) => (why, "\n\nFor more information, try '--help'.", 2),
        // The reader closed the pipe, as `head` does. That is not a failure.
        Failure::Other(error) if error.downcast_ref().is_some_and(is_closed_pipe) => {
            return ExitCode::SUCCESS;
        }
        Failure::Other(error) => (format!("{error:#}"), "", 1),
    };
    let error = redact_urls(&error);
    let error = shorten(&error, MAX_ERROR_BYTES);
    if format == LogFormat::Json && LevelFilter::current() != LevelFilter::OFF {
        tracing::error!("{error}");
    } else {
        print_stderr(&format!("error: {error}{hint}"));
    }
    ExitCode::from(code)
}

fn is_closed_pipe(error: &std::io::Error) -> bool {
    error.kind() == std::io::ErrorKind::BrokenPipe
}

/// Prints lines on stderr, without control characters or credentials in URLs. A write error is
/// ignored, because there is nowhere to report it.
fn print_stderr(text: &str) {
    let text = redact_urls(text);
    let lines: Vec<_> = text.split('\n').map(printable).collect();
    let _ = writeln!(std::io::stderr(), "{}", lines.join("\n"));
}

/// Whether output is coloured: on a terminal, unless `NO_COLOR` is set or `TERM` is `dumb`.
fn uses_colours(output: &impl IsTerminal) -> bool {
    output.is_terminal()
        && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && std::env::var_os("TERM").is_none_or(|value| value != "dumb")
}

/// Returns the flag's value if it was given, and otherwise parses an environment variable. An empty
/// variable counts as unset.
fn flag_or_variable<T, E: Display>(
    flag: Option<T>,
    name: &str,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<Option<T>, Failure> {
    let value = std::env::var_os(name).filter(|value| flag.is_none() && !value.is_empty());
    let Some(value) = value else { return Ok(flag) };
    let invalid = |why: &dyn Display| Failure::Usage(format!("{name}={value:?}: {why}"));
    let text = value.to_str().ok_or_else(|| invalid(&"expected UTF-8"))?;
    parse(text.trim()).map(Some).map_err(|why| invalid(&why))
}

/// Runs a future on a single-threaded runtime.
fn block_on<T>(future: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    // With the future's own type, each caller would compile the scheduler again.
    let future: Pin<Box<dyn Future<Output = _> + '_>> = Box::pin(future);
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(future)
}

/// Splits `NAME=VALUE`.
fn name_and_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() && !value.is_empty() => {
            Ok((name.to_owned(), value.to_owned()))
        }
        _ => Err("expected NAME=VALUE".into()),
    }
}
