//! Answers the `$SYS.REQ.SERVER` requests behind `nats server list`, `report` and `check`.
//! Upstream: `events.go`.

use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use humantime::format_rfc3339_nanos;
use jetwake_net::internals::Transport;
use jetwake_net::transport::TransportError;
use jetwake_net::transport::nats::NatsAccess;
use serde_json::{Value, json};

use super::inspector::{About, Inspector, failure};

/// The version of nats-server whose responses these are. The tools enable features by it.
const VERSION: &str = "2.15.4";
/// The capabilities in a response: JetStream, and binary stream snapshots.
const FLAGS: u64 = 3;

pub(crate) fn now() -> SystemTime {
    UNIX_EPOCH + UNIX_EPOCH.elapsed().unwrap_or_default()
}

impl About {
    /// Whether the filters of a request select this server.
    fn is_selected(&self, options: &Value) -> bool {
        let matches = |key: &str, own: &str| match options[key].as_str().unwrap_or_default() {
            "" => true,
            wanted if options["exact_match"] == true || key == "domain" => own == wanted,
            wanted => own.contains(wanted),
        };
        let mut tags = options["tags"].as_array().into_iter().flatten();
        matches("server_name", &self.name)
            && matches("cluster", &self.cluster)
            && matches("host", &self.host)
            && matches("domain", &self.domain)
            && tags.all(|tag| self.tags.iter().any(|own| tag == own))
    }
}

impl Inspector {
    /// Connects to a NATS server's system account, and answers its monitoring requests.
    pub async fn serve_system_account(
        self,
        transport: &mut Transport,
        access: NatsAccess,
    ) -> Result<(), TransportError> {
        let ends = ["PING".into(), "PING.*".into(), format!("{}.*", self.about().id)];
        let subjects = ends.map(|end: String| format!("$SYS.REQ.SERVER.{end}")).into();
        let answer = move |request: jetwake::event::ClientMessage| {
            let inspector = self.clone();
            async move {
                let subject = str::from_utf8(&request.subject).ok()?;
                Some(inspector.answer(subject, &request.payload).await?.to_string())
            }
        };
        transport.answer_nats_requests(access, subjects, answer).await
    }

    /// The options in a request's payload, or its fault; `None` if they select other servers.
    pub fn options(&self, payload: &[u8]) -> Option<Result<Value, String>> {
        let payload = if payload.trim_ascii().is_empty() { b"{}" } else { payload };
        match serde_json::from_slice::<Option<serde_json::Map<_, _>>>(payload) {
            Ok(options) => Some(options.unwrap_or_default().into())
                .filter(|it| self.about().is_selected(it))
                .map(Ok),
            Err(why) => Some(Err(format!("expected a JSON object: {why}"))),
        }
    }

    /// The `server` of the next response.
    pub fn describe_server(&self) -> Value {
        let about = self.about();
        json!({
            "name": about.name, "host": about.host, "id": about.id, "cluster": about.cluster,
            "domain": about.domain, "ver": VERSION, "tags": about.tags,
            "seq": self.responses.fetch_add(1, Ordering::Relaxed) + 1,
            "jetstream": !about.disabled, "flags": if about.disabled { 0 } else { FLAGS },
            "time": format_rfc3339_nanos(now()).to_string(),
        })
    }

    /// Like [`answer`](Self::answer) for a request for `JSZ`, whose page is never a tree in memory.
    /// `None` if the request is for another page, needs an error, or selects servers by their role.
    pub async fn answer_jsz(
        &self,
        subject: &str,
        payload: &[u8],
        server: impl FnOnce() -> Value,
    ) -> Option<String> {
        let target = subject.strip_prefix("$SYS.REQ.SERVER.")?.strip_suffix(".JSZ")?;
        let options =
            self.options(payload)?.ok().filter(|options| options["leader_only"] != true)?;
        if target != "PING" && target != self.about().id {
            return None;
        }
        let page = self.page_text("jsz", &options).await?.ok()?;
        Some(format!(r#"{{"data":{page},"server":{}}}"#, server()))
    }

    /// The response to `$SYS.REQ.SERVER.<PING or ID>[.<PAGE>]`, unless it is for other servers.
    pub async fn answer(&self, subject: &str, payload: &[u8]) -> Option<Value> {
        let (about, mut tokens) = (self.about(), subject.splitn(5, '.').skip(3));
        let target = tokens.next().filter(|target| ["PING", &about.id].contains(target))?;
        let name = tokens.next().unwrap_or("STATSZ").to_lowercase();
        let (options, server) = (self.options(payload)?, self.describe_server());
        let result = match (&*name, options) {
            ("idz", _) => return Some(server),
            (_, Err(why)) => Err(failure(400, &why)),
            ("statsz", _) => {
                return Some(json!({ "server": server, "statsz": self.statsz().await }));
            }
            (_, Ok(options)) => match self.page(&name, &options).await {
                Some(Err(failure)) if name != "healthz" => Err(failure),
                Some(Ok(mut data) | Err(mut data)) => {
                    if data["status"] == "ok" {
                        data["status_code"] = 200.into();
                    }
                    let meta = &data["meta_cluster"];
                    if options["leader_only"] == true
                        && !meta.is_null()
                        && meta["leader"] != *about.name
                    {
                        return None;
                    }
                    Ok(data)
                }
                // An error would make the tools discard the pages of the NATS servers.
                None if about.pages.is_none() && target == "PING" => return None,
                None => {
                    Err(failure(501, &format!("jetwake does not support {}", name.to_uppercase())))
                }
            },
        };
        let mut response = envelope(server, result);
        // The `nats` tool prints a profile's error only from here.
        if name == "profilez" {
            response["data"] = json!({ "error": response["error"]["description"] });
        }
        Some(response)
    }

    /// The statistics in a heartbeat, and in the response to a ping.
    pub async fn statsz(&self) -> Value {
        let own = self.about().page("statsz", &Value::Null).and_then(Result::ok);
        let bare = || json!({ "start": format_rfc3339_nanos(self.started).to_string() });
        let mut statsz = self.with_usage(own.unwrap_or_else(bare)).await;
        // The tools take any object for a running JetStream.
        if statsz["jetstream"] == json!({}) {
            statsz["jetstream"] = Value::Null;
        }
        statsz
    }
}

/// The response to a `$SYS` request, from the result of [`Inspector::page`].
pub fn envelope(server: Value, result: Result<Value, Value>) -> Value {
    let mut response = json!({ "server": server });
    match result {
        Ok(Value::Null) => {}
        Ok(data) => response["data"] = data,
        Err(it) => {
            response["error"] = json!({ "code": it["status_code"], "description": it["error"] })
        }
    }
    response
}
