//! The request to a callout service, and the check of its response. Upstream: `auth_callout.go`.

use std::time::Duration;

use data_encoding::BASE32_NOPAD;
use jetwake::Time;
use jetwake_router::NATS_VERSION;
use ring::digest::{SHA512_256, digest};
use serde_json::json;

use crate::account::Account;
use crate::algorithm::AllowedAlgorithms;
use crate::applicant::{Applicant, TlsSession, without_empty};
use crate::key::{KeyKind, PublicKey, SigningKey};
use crate::pass::Credential;
use crate::refusal::{Refusal, require};
use crate::settings::{ANY_ACCOUNT, CalloutSettings};
use crate::times::Zone;
use crate::token::{ClaimType, MAX_TOKEN, Token, VERSION, unix_seconds};
use crate::user::{Grant, UserClaims};
use crate::xkey::{OVERHEAD, SharedKey};

/// The start of every JWT: `{"` in base64.
const JWT_PREFIX: &[u8] = b"eyJ";
const OTHER_ISSUER: &str = "iss: expected the configured issuer";
const OTHER_USER: &str = "sub: expected the user_nkey of the request";

/// The server, as a request describes it.
#[derive(Clone, Debug, Default)]
pub struct ServerDescription {
    /// The server's name.
    pub name: String,
    /// The host that it listens on.
    pub host: String,
    /// Its cluster's name, or empty.
    pub cluster: String,
    /// Its tags.
    pub tags: Vec<String>,
}

/// A message for [`CALLOUT_SUBJECT`](crate::internals::CALLOUT_SUBJECT).
#[non_exhaustive]
pub struct Request {
    /// The key that the response must name. No other request has it, so no response can be replayed.
    pub user_key: PublicKey,
    /// The message's header, or empty.
    pub header: String,
    /// The signed claims, which may be encrypted.
    pub payload: Vec<u8>,
}

/// A server's side of auth callout.
pub struct Callout {
    settings: CalloutSettings,
    server_key: SigningKey,
    encryption: Option<SharedKey>,
    local_zone: Zone,
}

impl Callout {
    /// Derives the server's two keys from secret random bytes. The zone applies to the `times` of
    /// users that name none.
    pub fn new(
        settings: CalloutSettings,
        [signing_seed, curve_seed]: [[u8; 32]; 2],
        local_zone: Zone,
    ) -> Self {
        Self {
            server_key: SigningKey::new(KeyKind::Server, &signing_seed),
            encryption: settings.xkey.map(|service| SharedKey::new(curve_seed, service)),
            settings,
            local_zone,
        }
    }

    /// The settings that it was created with.
    pub const fn settings(&self) -> &CalloutSettings {
        &self.settings
    }

    /// The key that signs the requests, which must also be the server's ID.
    pub const fn server_id(&self) -> PublicKey {
        self.server_key.public()
    }

    /// Describes a client to the service. Each request needs new random bytes.
    pub fn request(
        &self,
        now: Time,
        timeout: Duration,
        server: &ServerDescription,
        applicant: &Applicant,
        (key_bytes, nonce): ([u8; 32], [u8; 24]),
    ) -> Request {
        // Nothing is ever signed with this key, so it needs no private half.
        let user_key = PublicKey { kind: KeyKind::User, bytes: key_bytes };
        let xkey = self.encryption.as_ref().map(|shared| shared.own.to_string());
        let server_id = without_empty(json!({
            "name": server.name, "host": server.host, "id": self.server_id().to_string(),
            "version": NATS_VERSION, "cluster": server.cluster, "tags": server.tags, "xkey": xkey,
        }));
        let nats = without_empty(json!({
            "type": "authorization_request", "version": VERSION, "server_id": server_id,
            "user_nkey": user_key.to_string(), "client_info": applicant.client_info(),
            "connect_opts": applicant.connect.to_json(),
            "client_tls": applicant.tls.as_ref().map(TlsSession::to_json),
        }));
        let claims = json!({
            "jti": BASE32_NOPAD.encode(digest(&SHA512_256, &key_bytes).as_ref()),
            "iss": self.server_id().to_string(), "sub": self.settings.issuer.to_string(),
            "aud": "nats-authorization-request", "iat": unix_seconds(now),
            "exp": unix_seconds(now + timeout), "nats": nats,
        });
        let token = self.server_key.issue(claims.to_string().as_bytes()).into_bytes();
        let header = xkey.map(|xkey| format!("NATS/1.0\r\nNats-Server-Xkey: {xkey}\r\n\r\n"));
        let payload = match &self.encryption {
            Some(shared) => shared.seal(nonce, &token),
            None => token,
        };
        Request { user_key, header: header.unwrap_or_default(), payload }
    }

    /// Decides about a client by the payload of the first response to the request with this key.
    ///
    /// # Errors
    /// The service has refused the client, its response is invalid, or the client does not meet the
    /// conditions in it.
    pub fn judge(
        &self,
        now: Time,
        algorithms: AllowedAlgorithms,
        applicant: &Applicant,
        user_key: PublicKey,
        response: &[u8],
    ) -> Result<Grant, Refusal> {
        let user_key = user_key.to_string();
        let is_issuer = |token: &Token| require(token.issuer == self.settings.issuer, OTHER_ISSUER);
        let jwt = self.read_response(now, algorithms, &user_key, response, is_issuer);
        let jwt = jwt.map_err(|cause| cause.within("the response"))?;
        let grant = self.admit(now, algorithms, applicant, &user_key, &jwt);
        let mut grant = grant.map_err(|cause| cause.within("the user JWT"))?;
        self.settings.deny_requests(&grant.account, &mut grant.permissions);
        Ok(grant)
    }

    /// Like [`judge`](Self::judge), for the callout of an account in operator mode. A
    /// [`Registry`](crate::Registry) must then admit the credential. It also tells whether the account's
    /// operator [is strict](crate::Registry::has_strict_operator).
    ///
    /// # Errors
    /// The service has refused the client, or its response is invalid.
    pub fn judge_for(
        &self,
        now: Time,
        algorithms: AllowedAlgorithms,
        (account, is_strict): (&Account, bool),
        user_key: PublicKey,
        response: &[u8],
    ) -> Result<Credential, Refusal> {
        let user_key = user_key.to_string();
        let is_accounts = |token: &Token| {
            let named = token.issuer_account()?.unwrap_or(account.key);
            require(named == account.key, "issuer_account: expected the account of the callout")?;
            account.check_unscoped(token.issuer, is_strict)
        };
        let jwt = self.read_response(now, algorithms, &user_key, response, is_accounts);
        let jwt = jwt.map_err(|cause| cause.within("the response"))?;
        let read = || {
            let user = UserClaims::decode(&jwt)?;
            require(user.subject()? == user_key, OTHER_USER)?;
            let credential = Credential::from_callout(user)?;
            let target = credential.account().to_string();
            let mut allowed = self.settings.allowed_accounts.iter();
            if target != self.settings.account
                && !allowed.any(|name| *name == target || name == ANY_ACCOUNT)
            {
                return Err(Refusal::new(format!(
                    "account {target} is not among allowed_accounts"
                )));
            }
            Ok(credential)
        };
        read().map_err(|cause| cause.within("the user JWT"))
    }

    /// Returns the user JWT in a response.
    fn read_response(
        &self,
        now: Time,
        algorithms: AllowedAlgorithms,
        user_key: &str,
        response: &[u8],
        check_issuer: impl FnOnce(&Token) -> Result<(), Refusal>,
    ) -> Result<String, Refusal> {
        require(!response.is_empty(), "it is empty")?;
        require(response.len() <= MAX_TOKEN + OVERHEAD, "it is larger than 1 MiB")?;
        // A service may respond to an encrypted request in the clear.
        let shared = self.encryption.as_ref().filter(|_| !response.starts_with(JWT_PREFIX));
        let open = |shared: &SharedKey| {
            shared.open(response).ok_or_else(|| Refusal::new("it is not encrypted with the xkey"))
        };
        let opened = shared.map(open).transpose()?;
        let token = opened.as_deref().unwrap_or(response);
        let token = Token::decode(token, ClaimType::Response)?;
        algorithms.check(token.algorithm)?;
        let (claims, nats) = (token.claims(), token.claims().object("nats")?);
        check_issuer(&token)?;
        token.validity.remainder(now)?;
        require(claims.text("sub")? == user_key, OTHER_USER)?;
        let is_for_this_server = claims.text("aud")? == self.server_id().to_string();
        require(is_for_this_server, "aud: expected the ID of this server")?;
        let account = nats.text("issuer_account")?;
        let is_key = account.is_empty() || PublicKey::parse(KeyKind::Account, account).is_some();
        require(is_key, "issuer_account: expected the public key of an account")?;
        match (nats.text("error")?, nats.text("jwt")?) {
            ("", "") => Err(Refusal::new("it has neither a jwt nor an error")),
            ("", jwt) => Ok(jwt.into()),
            (error, _) => Err(Refusal::quoting("it has the error", error)),
        }
    }

    fn admit(
        &self,
        now: Time,
        algorithms: AllowedAlgorithms,
        applicant: &Applicant,
        user_key: &str,
        jwt: &str,
    ) -> Result<Grant, Refusal> {
        let user = UserClaims::decode(jwt)?;
        algorithms.check(user.0.algorithm)?;
        require(user.0.issuer == self.settings.issuer, OTHER_ISSUER)?;
        require(user.0.issuer_account() == Ok(None), "issuer_account: only for operator mode")?;
        require(user.subject()? == user_key, OTHER_USER)?;
        user.admit(now, &self.local_zone, applicant)
    }
}
