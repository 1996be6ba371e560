//! What the log says about a configuration that the server accepts.

use jetwake_router::Role;

use super::{Config, GLOBAL, MAX_STORED_PAYLOAD, is_loopback};
use crate::LOG;

/// The end of a refusal that nats-server's defaults lift.
pub(crate) const OR_NATS_DEFAULTS: &str =
    "or select nats-server's defaults with JETWAKE_NATS_DEFAULTS=true";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Note {
    Info(String),
    Warning(String),
}

impl Config {
    /// Logs the settings that have no effect, and warns of each way in without credentials.
    pub(crate) fn log_notes(&self) {
        let warnings = self.open_doors().into_iter().chain(self.payload_warning());
        let warnings = warnings.chain(self.callout_warnings()).chain(self.global_warning());
        let notes = self.notes.iter().cloned().chain(self.way_to_operate().map(Note::Info));
        for note in notes.chain(warnings.map(Note::Warning)) {
            match note {
                Note::Info(text) => tracing::info!(target: LOG, "{text}"),
                Note::Warning(text) => tracing::warn!(target: LOG, "{text}"),
            }
        }
    }

    /// Names the way to a rescue, if no client may ask a cluster for one.
    fn way_to_operate(&self) -> Option<String> {
        let has_operator = self.logins.iter().any(|it| it.role != Role::Application)
            || self.has_unlisted_users()
            || self.logins.is_empty() && !self.reserves_operations();
        (self.is_clustered() && self.jetstream.is_some() && !has_operator).then(|| {
            format!(
                "no client may remove a server or rescue the cluster, because the system account has no user: \
                 add `accounts {{ {:?} {{ users: [{{user: NAME, password: SECRET}}] }} }}` and reload, or run \
                 `{}`",
                self.system_account_name(),
                self.rescue_command()
            )
        })
    }

    /// The command that reaches this server on its port for routes.
    fn rescue_command(&self) -> String {
        let cluster = &self.cluster;
        let login =
            if cluster.authorization.is_some() { "JETWAKE_ROUTE_LOGIN=USER:PASSWORD " } else { "" };
        let defaults = if self.nats_defaults && cluster.tls.is_some() {
            "JETWAKE_NATS_DEFAULTS=true "
        } else {
            ""
        };
        let address = self
            .route_listen()
            .map_or("HOST:PORT".into(), |it| it.replace("0.0.0.0:", "127.0.0.1:"));
        let security = cluster.tls.as_ref().map_or("--insecure-plaintext".into(), |it| {
            format!("--ca {:?} --certificate {:?} --key {:?}", it.ca, it.certificate, it.key)
        });
        let (name, cluster) = (&self.server_name, self.cluster_name());
        format!(
            "{login}{defaults}jetwake rescue --node {name}={address} --cluster {cluster} {security}"
        )
    }

    fn open_doors(&self) -> Vec<String> {
        let mut doors = Vec::new();
        if self.is_exposed() {
            doors.push(format!("clients need no credentials on {}: any host that reaches the port can read and delete all data; configure users", self.host));
        }
        doors.extend(self.websocket_warnings());
        doors.extend(self.leaf_warnings());
        if let Some(http) =
            self.http.as_deref().filter(|it| self.nats_defaults && !is_loopback(*it))
        {
            doors.push(format!("monitoring needs no credentials on {http}: any host that reaches the port sees the names of streams and clients"));
        }
        if self.operator.is_some() && !self.logins.is_empty() {
            doors.push(
                "a user or token has no effect beside an operator: every client needs a JWT".into(),
            );
        }
        doors.extend(self.route_warnings());
        doors
    }

    fn global_warning(&self) -> Option<String> {
        let has_users = self.logins.iter().any(|login| login.account.is_empty());
        (self.jetstream.is_some() && self.global_needs_stream && has_users).then(|| format!("beside other accounts, the users of `authorization` have JetStream only while their account has a stream: to give it to them, list {GLOBAL} in `accounts`"))
    }

    fn payload_warning(&self) -> Option<String> {
        let of_clients = self.max_payload();
        (self.jetstream.is_some() && of_clients > MAX_STORED_PAYLOAD).then(|| format!("max_payload: clients may send {of_clients} bytes, and by default a stream stores at most {MAX_STORED_PAYLOAD}"))
    }
}
