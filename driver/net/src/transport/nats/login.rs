//! The credentials of a NATS connection. Key files are read for every login, so that a reconnect
//! uses renewed ones.

use std::io;
use std::path::{Path, PathBuf};

use jetwake_nkeys::internals::{KeyPair, split_credentials};
use serde::Serialize;

use super::urls::UserInfo;
use super::{NatsAccess, NatsError};
use crate::LOG;
use crate::transport::pem;

/// The one kind of credentials that a connection uses.
#[derive(Clone)]
pub enum Login {
    /// None.
    Anonymous,
    /// A file with a user's JWT and seed.
    Credentials(PathBuf),
    /// A file with a seed.
    Nkey(PathBuf),
    /// A token.
    Token(String),
    /// A user and a password.
    User {
        /// The user's name.
        name: String,
        /// The password, which may be empty.
        password: String,
    },
}

/// The fields of `CONNECT` that authenticate a connection.
#[derive(Default, Serialize)]
pub struct Proof {
    /// The user's JWT.
    pub jwt: Option<String>,
    /// The public key that has signed the nonce, unless the JWT names it.
    pub nkey: Option<String>,
    /// `CONNECT` has it as `sig`, in base64.
    #[serde(skip)]
    pub signature: Option<Vec<u8>>,
    /// The token.
    pub auth_token: Option<String>,
    /// The user's name.
    pub user: Option<String>,
    /// The user's password.
    pub pass: Option<String>,
}

impl Login {
    /// Selects the credentials: from the fields, else the URL, else the environment.
    pub(super) fn new(access: &NatsAccess, in_url: Option<UserInfo>) -> Self {
        if let Some(file) = &access.credentials {
            return Self::Credentials(file.clone());
        }
        if let Some(file) = &access.nkey {
            return Self::Nkey(file.clone());
        }
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let in_environment = variable("JETWAKE_NATS_USER")
            .map(|name| UserInfo { name, password: variable("JETWAKE_NATS_PASSWORD") });
        let in_fields = access.user.clone().map(|name| UserInfo { name, password: None });
        let may_be_token = in_fields.is_none() && in_url.is_some();
        // A password without a user in the environment is for any user.
        let for_any = variable("JETWAKE_NATS_PASSWORD").filter(|_| in_environment.is_none());
        let sources: Vec<_> = [in_fields, in_url, in_environment].into_iter().flatten().collect();
        let Some(UserInfo { name, .. }) = sources.first() else {
            if access.password.is_some() {
                tracing::warn!(target: LOG, "the NATS password is not used, because there is no user");
            }
            return Self::Anonymous;
        };
        // One user's password is never sent for another.
        let mut own = sources.iter().filter(|source| source.name == *name);
        let password = access.password.clone().or_else(|| own.find_map(|it| it.password.clone()));
        match password.or(for_any) {
            None if may_be_token => Self::Token(name.clone()),
            password => Self::User { name: name.clone(), password: password.unwrap_or_default() },
        }
    }

    /// Answers a server's nonce.
    pub fn prove(&self, nonce: &[u8]) -> Result<Proof, NatsError> {
        let invalid = |file: &Path, why| NatsError::File {
            path: file.to_owned(),
            why: io::Error::new(io::ErrorKind::InvalidData, why),
        };
        let read = |file: &Path| {
            pem::read(file).map_err(|why| NatsError::File { path: file.to_owned(), why })
        };
        let key_of = |file: &Path, seed: &str| {
            KeyPair::from_seed(seed).ok_or_else(|| invalid(file, "expected an nkey seed"))
        };
        let mut proof = Proof::default();
        match self {
            Self::Anonymous => {}
            Self::Credentials(file) => {
                let text = read(file)?;
                let Some((jwt, seed)) = split_credentials(&text) else {
                    return Err(invalid(file, "expected a user JWT and an nkey seed"));
                };
                proof.jwt = Some(jwt.into());
                proof.signature = Some(key_of(file, seed)?.sign(nonce));
            }
            Self::Nkey(file) => {
                let key = key_of(file, &read(file)?)?;
                proof.nkey = Some(key.public_text());
                proof.signature = Some(key.sign(nonce));
            }
            Self::Token(token) => proof.auth_token = Some(token.clone()),
            Self::User { name, password } => {
                (proof.user, proof.pass) = (Some(name.clone()), Some(password.clone()));
            }
        }
        Ok(proof)
    }
}
