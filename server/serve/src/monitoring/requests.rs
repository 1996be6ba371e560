//! Answers the requests below `$SYS.REQ`. Upstream: `events.go`.
//!
//! Invariant: the response to an action is sent after the action, and is an error unless it was done.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use jetwake_monitor::internals::envelope;
use jetwake_router::Request;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::Instant;

use super::{Monitoring, REPORT};
use crate::Server;

/// Maximum requests of operators that are answered at once.
const CONCURRENT: usize = 16;
const IMPORT: &str = "$SYS.REQ.SERVER.PING.IMPORT";

/// Takes the outcome of a reload that an operator has requested.
pub(crate) type Reload = oneshot::Sender<Result<(), String>>;

impl Server {
    /// The operators' requests to reload, as from `nats server config reload`. For each, read the
    /// configuration, call [`reload`](Self::reload), and send the outcome. Only the last receiver gets
    /// them, and without one they fail.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// # let server = jetwake_serve::Server::start(jetwake_serve::Config::in_memory()).await?;
    /// # let client = async_nats::connect(server.url()).await?;
    /// let subject = format!("$SYS.REQ.SERVER.{}.RELOAD", client.server_info().server_id);
    /// let response = client.request(subject, "".into()).await?;
    /// assert!(str::from_utf8(&response.payload)?.contains("does not reload"));
    /// # Ok(())
    /// # }
    /// ```
    pub fn reload_requests(&self) -> mpsc::Receiver<oneshot::Sender<Result<(), String>>> {
        let (sender, requests) = mpsc::channel(1);
        *self.shared.reloads.lock().unwrap_or_else(PoisonError::into_inner) = Some(sender);
        requests
    }
}

impl Monitoring {
    pub(super) async fn serve_requests(&self) {
        let turns = Arc::new(Semaphore::new(CONCURRENT));
        while let Ok(turn) = Arc::clone(&turns).acquire_owned().await {
            let Some(request) = self.shared.route(|router| router.request()) else {
                self.shared.requested.notified().await;
                continue;
            };
            if request.is_about_own_account() {
                // Any client can send these, so they get a fifth of the thread at most.
                let start = Instant::now();
                self.answer(&request).await;
                tokio::time::sleep((4 * start.elapsed()).min(Duration::from_millis(250))).await;
            } else {
                let this = self.clone();
                tokio::spawn(async move {
                    this.answer(&request).await;
                    drop(turn);
                });
            }
        }
    }

    async fn answer(&self, request: &Request) {
        let server = || self.shared.route(|router| router.describe_server());
        let jsz = self.inspector.answer_jsz(&request.subject, &request.payload, server).await;
        let payload = match &*request.subject {
            _ if jsz.is_some() => jsz.map(String::into_bytes),
            REPORT => Some(self.inspector.report().await),
            IMPORT => {
                let answer = self.shared.import.borrow().clone();
                answer.and_then(|answer| answer(&request.payload))
            }
            _ => match self.response(request).await {
                Some(mut response) => {
                    if let Some(server) = response.get_mut("server") {
                        *server = self.shared.route(|router| router.describe_server());
                    }
                    // A list of all streams can have many megabytes.
                    tokio::task::spawn_blocking(move || response.to_string().into()).await.ok()
                }
                None => None,
            },
        };
        if let Some(payload) = payload {
            self.shared.route(|router| router.respond(self.shared.now(), request, &payload));
        }
    }

    async fn response(&self, request: &Request) -> Option<Value> {
        let id = self.shared.route(|router| router.identity().id.clone());
        let options = || self.inspector.options(&request.payload);
        let result = match request.subject.split('.').skip(2).collect::<Vec<_>>()[..] {
            ["SERVER", target, action @ ("KICK" | "LDM" | "RELOAD")] if target == id => {
                if let Err(why) = self.act(action, options()?).await {
                    self.shared.route(|router| router.refuse(self.shared.now(), request, &why));
                    return None;
                }
                Ok(Value::Null)
            }
            ["SERVER", ..] => {
                return self.inspector.answer(&request.subject, &request.payload).await;
            }
            ["ACCOUNT", account, "CONNS"] => {
                return self.shared.route(|router| router.account_connections(account));
            }
            [_, account, page] => match options()? {
                Ok(options) => self.account_page(request, account, page, options).await?,
                Err(why) => Err(why),
            },
            _ => return None,
        };
        Some(envelope(
            Value::Null,
            result.map_err(|why| json!({ "status_code": 400, "error": why })),
        ))
    }

    async fn act(&self, action: &str, options: Result<Value, String>) -> Result<(), String> {
        let cid = options?["cid"].as_u64().ok_or("cid: expected a client's number");
        match action {
            "KICK" => Ok(self.shared.route(|router| router.kick(cid?))?),
            "LDM" => Ok(self.shared.route(|router| router.ask_to_move(cid?))?),
            _ => {
                const UNHEARD: &str = "the program that runs this server does not reload now";
                let program =
                    self.shared.reloads.lock().unwrap_or_else(PoisonError::into_inner).clone();
                let (reload, outcome) = oneshot::channel();
                program.ok_or(UNHEARD)?.send(reload).await.map_err(|_| UNHEARD)?;
                outcome.await.map_err(|_| UNHEARD)?
            }
        }
    }

    async fn account_page(
        &self,
        request: &Request,
        account: &str,
        page: &str,
        mut options: Value,
    ) -> Option<Result<Value, String>> {
        let (name, part) = match page {
            "STATZ" => ("accstatz", ""),
            "CONNZ" => ("connz", ""),
            "SUBSZ" => ("subsz", ""),
            "LEAFZ" => ("leafz", ""),
            "INFO" => ("accountz", "/account_detail"),
            "JSZ" => ("jsz", "/account_details/0"),
            _ => return None,
        };
        let found = if request.is_about_own_account() {
            self.shared.route(|router| router.own_page(request, name, &options))?
        } else {
            if (account, page) != ("PING", "STATZ") {
                (options["acc"], options["account"]) = (account.into(), account.into());
            }
            if page == "SUBSZ" {
                options["subscriptions"] = true.into();
            }
            let found = self.inspector.page(name, &options).await?;
            found.map_err(|failure| failure["error"].as_str().unwrap_or_default().into())
        };
        match found {
            Ok(page) if page["account_statz"] == json!([]) && options["include_unused"] != true => {
                None
            }
            Ok(mut page) => {
                let missing = || format!("account {account:?} not found, or without JetStream");
                Some(page.pointer_mut(part).map(Value::take).ok_or_else(missing))
            }
            Err(why) => Some(Err(why)),
        }
    }
}
