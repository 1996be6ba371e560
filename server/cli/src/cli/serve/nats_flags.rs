//! nats-server's command line: Go's syntax, and the flags that have no effect here.

use std::ffi::OsString;
use std::path::Path;

use clap::{Arg, Args, Command};
use jetwake_serve::Config;
use jetwake_serve::internals::Flags;

use super::ServeArguments;
use crate::cli::Failure;

#[derive(Args)]
pub(super) struct UnusedArguments {
    /// Log lines always have a time, in UTC.
    #[arg(short = 'T', long, alias = "logtime_utc", hide = true)]
    logtime: bool,
    #[arg(short, long, hide = true)]
    syslog: bool,
    #[arg(short, long = "remote_syslog", hide = true)]
    remote_syslog: Option<String>,
    #[arg(long, hide = true)]
    profile: Option<u16>,
    #[arg(long = "max_traced_msg_len", hide = true)]
    max_traced_msg_len: Option<u64>,
    #[arg(long = "https_port", alias = "ms", hide = true)]
    https_port: Option<u16>,
}

impl UnusedArguments {
    pub(super) fn apply(&self, config: &mut Config) -> Result<(), Failure> {
        if self.https_port.is_some_and(|port| port > 0) {
            return Err(Failure::Usage(
                "--https_port: monitoring has no TLS; put a proxy in front of --http-port".into(),
            ));
        }
        if self.syslog || self.remote_syslog.is_some() {
            config.warn("--syslog and --remote_syslog have no effect: jetwake logs to stderr or to --log-file");
        }
        self.profile.iter().for_each(|_| config.ignore_flag("profile"));
        self.max_traced_msg_len.iter().for_each(|_| config.ignore_flag("max_traced_msg_len"));
        Ok(())
    }
}

fn is_named(flag: &Arg, name: &str) -> bool {
    let mut long = flag.get_all_aliases().into_iter().flatten().chain(flag.get_long());
    let mut short = flag.get_all_short_aliases().into_iter().flatten().chain(flag.get_short());
    long.any(|it| it == name) || short.any(|it| name.chars().eq([it]))
}

/// Rewrites a command line of `serve` for the parser: Go programs take every flag with one dash or two,
/// and a switch with a value. Other commands stay as they are.
pub(in crate::cli) fn normalize(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let program = arguments.first().map(Path::new).and_then(Path::file_name);
    let is_renamed = program.is_some_and(|name| name == "nats-server");
    if is_renamed {
        arguments.splice(1..1, ["serve".into(), "--as-nats-server".into()]);
    }
    if arguments.get(1).is_none_or(|command| command != "serve" && command != "convert") {
        return arguments;
    }
    let (mut command, mut is_value) = (ServeArguments::augment_args(Command::new("serve")), false);
    command.build();
    arguments.retain_mut(|argument| {
        if std::mem::take(&mut is_value) {
            return true;
        }
        let Some(flag) = argument.to_str().and_then(|text| text.strip_prefix('-')) else {
            return true;
        };
        let flag = flag.strip_prefix('-').unwrap_or(flag);
        let (name, value) = flag.split_at(flag.find('=').unwrap_or(flag.len()));
        let name = if is_renamed && name == "log" { "log-file" } else { name };
        let Some(known) = command.get_arguments().find(|it| is_named(it, name)) else {
            return true;
        };
        let is_switch = !known.get_action().takes_values();
        is_value = !is_switch && value.is_empty();
        let value = match &*value.to_lowercase() {
            "=true" | "=t" | "=1" if is_switch => "",
            // The switches that open a door may not be dropped, because the file could set them.
            "=false" | "=f" | "=0" if is_switch && !name.starts_with("insecure") => return false,
            _ => value,
        };
        *argument = format!("{}{name}{value}", if name.len() == 1 { "-" } else { "--" }).into();
        true
    });
    arguments
}
