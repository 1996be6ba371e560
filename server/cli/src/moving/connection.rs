//! What the command's connection to the old cluster shows of the servers' configurations.

use anyhow::{Result, ensure};
use async_nats::{HeaderMap, Request};

use super::info::Refusal;
use super::progress::warn;
use super::side::{PATIENCE, Side};

/// Checks that the other side takes the largest message of this server, by sending it one. A server
/// ends a leaf connection at a larger message than its own `max_payload`, and a mirror would repeat
/// that without end. No request reveals the limit.
pub(super) async fn check_payload(target: &Side) -> Result<()> {
    if target.is_connected() {
        return Ok(());
    }
    // As a header, because an advisory would repeat a body.
    let (mut headers, size) = (HeaderMap::new(), target.client.server_info().max_payload);
    let frame = "NATS/1.0\r\nPadding: \r\n\r\n".len();
    headers.insert("Padding", "x".repeat(size.saturating_sub(frame)));
    let request = Request::new().headers(headers).timeout(Some(PATIENCE));
    let response = target.request(target.subject("INFO"), request).await;
    ensure!(
        response.err().is_none_or(|error| Refusal::code_of(&error).is_some()),
        "a message of the largest size does not reach {}: give its servers a max_payload of {size}",
        target.domain
    );
    Ok(())
}

/// Warns if the server has users. It checks their permissions after it has mapped a subject, and
/// shows them to nobody else.
pub(super) async fn warn_of_permissions(target: &Side) {
    let is_named = async || {
        let user = target.request("$SYS.REQ.USER.INFO".into(), Request::new()).await;
        !user.is_ok_and(|user| user["data"]["user"].as_str().is_none_or(str::is_empty))
    };
    // A server with `no_auth_user` has users, but requires no login.
    if target.client.server_info().auth_required || is_named().await {
        let prefix = target.prefix();
        warn(format!(
            "warning: permissions apply after mappings. Before you load them, each allow or deny \
             entry for $JS.API.X needs one for {prefix}.X, and each for $KV.X one for {prefix}.$KV.X"
        ));
    }
}
