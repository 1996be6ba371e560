//! Answers the `$SYS.REQ.SERVER` requests behind `nats server list`, `report` and `check`.
//! Upstream: `events.go`.

use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use humantime::format_rfc3339_nanos;
use jetwake_net::transport::nats::NatsAccess;
use jetwake_net::transport::{Transport, TransportError};
use serde_json::{Value, json};

use super::{About, Inspector};

/// The version of nats-server whose responses these are. The tools enable features by it.
const VERSION: &str = "2.15.3";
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
        let ends = ["PING".into(), "PING.*".into(), format!("{}.*", self.about.id)];
        let subjects = ends.map(|end: String| format!("$SYS.REQ.SERVER.{end}")).into();
        let answer = move |request: jetwake::event::ClientMessage| {
            let inspector = self.clone();
            async move {
                inspector.answer(str::from_utf8(&request.subject).ok()?, &request.payload).await
            }
        };
        transport.answer_nats_requests(access, subjects, answer).await
    }

    /// The response to `$SYS.REQ.SERVER.<PING or ID>[.<PAGE>]`, unless it is for other servers.
    pub async fn answer(&self, subject: &str, payload: &[u8]) -> Option<String> {
        let (about, options) = (&*self.about, serde_json::from_slice(payload).unwrap_or_default());
        let mut tokens = subject.splitn(5, '.').skip(3);
        let (target, name) = (tokens.next()?, tokens.next().unwrap_or("STATSZ").to_lowercase());
        if !["PING", &about.id].contains(&target) || !about.is_selected(&options) {
            return None;
        }
        let server = json!({
            "name": about.name, "host": about.host, "id": about.id, "cluster": about.cluster,
            "domain": about.domain, "ver": VERSION, "tags": about.tags,
            "seq": self.responses.fetch_add(1, Ordering::Relaxed) + 1,
            "jetstream": !about.disabled, "flags": if about.disabled { 0 } else { FLAGS },
            "time": format_rfc3339_nanos(now()).to_string(),
        });
        let response = match &*name {
            "idz" => server,
            "statsz" => json!({ "server": server, "statsz": self.statsz(&options).await? }),
            _ => match self.page(&name, &options).await {
                Some(Err(failure)) if name != "healthz" => {
                    json!({ "server": server, "error": { "code": 503, "description": failure["error"] } })
                }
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
                    json!({ "server": server, "data": data })
                }
                // An error would make the tools discard the pages of the NATS servers.
                None if about.pages.is_none() && target == "PING" => return None,
                None => {
                    let description = format!("jetwake does not support {}", name.to_uppercase());
                    json!({ "server": server, "error": { "code": 501, "description": description } })
                }
            },
        };
        Some(response.to_string())
    }

    async fn statsz(&self, options: &Value) -> Option<Value> {
        let own = self.about.pages.as_ref().and_then(|pages| pages("statsz", options));
        let mut statsz = own
            .unwrap_or_else(|| json!({ "start": format_rfc3339_nanos(self.started).to_string() }));
        let mut varz = self.page("varz", options).await?.ok()?;
        for key in ["jetstream", "mem", "cpu", "cores"] {
            statsz[key] = varz[key].take();
        }
        Some(statsz)
    }
}

/// Adds the process's resident memory, and its mean use of a processor in percent. Both are zero
/// on a system without `/proc`.
pub(crate) fn add_process(page: &mut Value, uptime: Duration) {
    let read =
        |file: &str| std::fs::read_to_string(format!("/proc/self/{file}")).unwrap_or_default();
    let (status, stat) = (read("status"), read("stat"));
    let resident = status
        .split_once("VmRSS:")
        .and_then(|(_, rest)| rest.split_whitespace().next()?.parse::<u64>().ok());
    // After the name: user and system time are the 12th and 13th fields, in hundredths of a second.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks: f64 = fields.skip(11).take(2).filter_map(|field| field.parse::<f64>().ok()).sum();
    page["mem"] = (resident.unwrap_or(0) << 10).into();
    page["cpu"] = (ticks / uptime.as_secs_f64().max(1.0)).round().into();
    page["cores"] = std::thread::available_parallelism().map_or(1, usize::from).into();
}
