//! The steps of a login with a user's JWT.

use std::sync::Arc;

use jetwake_auth::internals::{Applicant, Credential, Pass, PublicKey, Zone};

use super::{Authority, Standing, await_node};
use crate::admission::Failure;
use crate::aside;
use crate::callout::Answer;
use crate::shared::{Shared, wall_clock};

/// Decides about a client. All cryptography runs [aside].
pub(crate) async fn log_in(
    shared: &Arc<Shared>,
    authority: &Authority,
    applicant: Applicant,
) -> Result<Pass, Failure> {
    let services = shared.callouts.as_ref().ok_or(Failure::Unavailable)?;
    let standing = authority.standing();
    let (credential, mut applicant) =
        aside::compute(move || verify(&standing, applicant)).await??;
    let (pass, standing) =
        admit(shared, authority, &services.zone, &applicant, &credential).await?;
    let sentinel = credential.account();
    let delegating =
        standing.registry.account(sentinel).filter(|account| pass.needs_callout(account));
    let Some(settings) = delegating.and_then(|account| account.callout()).cloned() else {
        return Ok(pass);
    };
    applicant.sentinel = standing.registry.review(wall_clock(), &pass).ok();
    let answer = services.ask(shared, &settings, applicant).await?;
    let admit_anew = async {
        // The sentinel and its account may have changed while the service was asked.
        let standing = authority.standing();
        standing.registry.review(wall_clock(), &pass).map_err(|dismissal| dismissal.cause)?;
        let account = standing
            .registry
            .account(sentinel)
            .filter(|account| account.callout() == Some(&settings));
        let account = account
            .cloned()
            .ok_or_else(|| Failure::Refused("the account's authorization has changed".into()))?;
        let is_strict = standing.registry.has_strict_operator(&account);
        let algorithms = standing.mode.trust.algorithms;
        let Answer { callout, applicant, user_key, payload } = answer;
        let credential = aside::compute(move || {
            callout.judge_for(wall_clock(), algorithms, (&account, is_strict), user_key, &payload)
        })
        .await??;
        admit(shared, authority, &services.zone, &applicant, &credential).await
    };
    admit_anew.await.map(|(pass, _)| pass).map_err(|failure| failure.of_callout(&settings.account))
}

/// Verifies the client's JWT. As in nats-server, the default sentinel stands in if it offers no user's JWT.
fn verify(
    standing: &Standing,
    mut applicant: Applicant,
) -> Result<(Credential, Applicant), Failure> {
    let own = match &*applicant.connect.jwt {
        "" => Err("expected a user's JWT".into()),
        jwt => Credential::verify(jwt, &applicant).map_err(|refusal| refusal.to_string()),
    };
    let credential = match (own, &standing.mode.default_sentinel) {
        (Err(_), Some(sentinel)) if !Credential::is_offered_in(&applicant.connect.jwt) => {
            applicant.connect.jwt = sentinel.to_string();
            Credential::verify(sentinel, &applicant).map_err(|refusal| refusal.to_string())
        }
        (own, _) => own,
    };
    Ok((credential.map_err(Failure::Refused)?, applicant))
}

async fn admit(
    shared: &Shared,
    authority: &Authority,
    zone: &Zone,
    applicant: &Applicant,
    credential: &Credential,
) -> Result<(Pass, Arc<Standing>), Failure> {
    let standing = look_up(shared, authority, credential.account()).await;
    let pass = standing.registry.admit(wall_clock(), zone, applicant, credential);
    let pass = pass
        .map_err(|refusal| Failure::Refused(format!("{refusal} (user {:?})", credential.name())))?;
    Ok((pass, standing))
}

/// The accounts, after the other servers have been asked for one that this server lacks.
async fn look_up(shared: &Shared, authority: &Authority, key: PublicKey) -> Arc<Standing> {
    let has_account = |standing: &Arc<Standing>| {
        standing.registry.account(key).is_some_and(|account| account.is_valid(wall_clock()))
    };
    let standing = authority.standing();
    let Some(full) = standing.mode.full.as_ref().filter(|_| !has_account(&standing)) else {
        return standing;
    };
    if authority.is_clustered {
        let (_preference, mut standings) =
            (authority.rounds.prefer(key), authority.standing.subscribe());
        // A server that has just started may yet get a route.
        let has_routes = shared.route(|router| router.routed_servers().next().is_some());
        tokio::select! {
            () = async { drop(standings.wait_for(has_account).await) } => await_node(shared).await,
            () = authority.rounds.await_next(), if has_routes => {}
            () = tokio::time::sleep(full.timeout) => {}
        }
    }
    authority.standing()
}
