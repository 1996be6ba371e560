//! The changes that the flags of the command line make to a configuration.

use std::sync::LazyLock;

use jetwake_tokio::internals::set_limit;

use super::notes::Note;
use super::{Config, Credentials, host_and_port};
use crate::error::ServeError;

/// The effects of those flags that do more than set one field of a [`Config`].
pub trait Flags {
    /// Serves monitoring on this port of the host that a file has named for it. The default is `127.0.0.1`,
    /// or with [`Config::nats_defaults`] the host for clients.
    fn set_http_port(&mut self, port: u16);

    /// Turns JetStream on, with the settings that a file has given while it left JetStream off.
    fn enable_jetstream(&mut self);

    /// Sets the host for clients, and for monitoring if that [follows it](Self::set_http_port).
    fn set_host(&mut self, host: &str);

    /// Sets the only login, as a flag does. It keeps the permissions of the one that it replaces.
    ///
    /// # Errors
    /// A file lists users, or has another kind of login. nats-server would ignore one of the two.
    fn set_login(&mut self, credentials: Credentials) -> Result<(), ServeError>;

    /// Gives a random name to a server of a cluster that stores nothing and has only the default
    /// name. It is the same throughout the process, so that a reload does not change it.
    fn name_if_needed(&mut self);

    /// Records a flag that only tunes nats-server, for the log.
    fn ignore_flag(&mut self, flag: &str);

    /// Records a warning for the log.
    fn warn(&mut self, text: impl Into<String>);

    /// Sets one of the [`Config::node_limits`] by its name, to a number or a text with a unit.
    ///
    /// # Errors
    /// There is no such limit, or it cannot have that value.
    fn set_limit(&mut self, name: &str, value: &str) -> Result<(), ServeError>;
}

impl Flags for Config {
    fn set_http_port(&mut self, port: u16) {
        let default = if self.nats_defaults { &self.host } else { "127.0.0.1" };
        self.http = Some(host_and_port(self.http_host.as_deref().unwrap_or(default), port));
        self.http_port = Some(port);
    }

    fn enable_jetstream(&mut self) {
        let jetstream = self.jetstream.get_or_insert_default();
        if let Some(mut idle) = self.idle_jetstream.take() {
            idle.joins |= jetstream.joins;
            *jetstream = idle;
        }
    }

    fn set_host(&mut self, host: &str) {
        let follows =
            self.http_port.filter(|port| self.http == Some(host_and_port(&self.host, *port)));
        self.host = host.into();
        if let Some(port) = follows {
            self.set_http_port(port);
        }
    }

    fn set_login(&mut self, credentials: Credentials) -> Result<(), ServeError> {
        self.places.remove("0");
        let kind = std::mem::discriminant(&credentials);
        match (&mut self.logins[..], &self.users_listed) {
            ([], None) => self.logins.push(credentials.into()),
            ([only], None) if std::mem::discriminant(&only.credentials) == kind => {
                only.credentials = credentials
            }
            (_, place) => {
                let place =
                    place.as_deref().unwrap_or("authorization: found another kind of login");
                return Err(ServeError::setting(
                    "--user or --auth",
                    format!("{place}: remove that or the flag"),
                ));
            }
        }
        Ok(())
    }

    fn name_if_needed(&mut self) {
        static NUMBER: LazyLock<u64> = LazyLock::new(jetwake_net::internals::randomness::draw);
        let is_unnamed = self.server_name == Self::in_memory().server_name;
        if is_unnamed && self.is_clustered() && self.jetstream.is_none() {
            self.server_name = format!("jetwake-{:016x}", *NUMBER);
        }
    }

    fn ignore_flag(&mut self, flag: &str) {
        self.notes.push(Note::Info(format!("--{flag}: has no effect in jetwake")));
    }

    fn warn(&mut self, text: impl Into<String>) {
        self.notes.push(Note::Warning(text.into()));
    }

    fn set_limit(&mut self, name: &str, value: &str) -> Result<(), ServeError> {
        let value = value.parse::<i64>().map_or_else(|_| value.into(), Into::into);
        set_limit(&mut self.node_limits, name, &value)?;
        self.has_message_limit |= name == "message";
        Ok(())
    }
}
