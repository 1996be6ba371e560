//! The URLs of routes, and the logins in them. No error repeats a password.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, OnceLock};

use jetwake_net::internals::discovery::CheckLogin;
use percent_encoding::percent_decode_str;
use ring::digest::{SHA256, digest};

use crate::config::Credentials;

/// Maximum bytes of a login, which is part of a hello.
const MAX_LOGIN: usize = 1024;

pub(super) struct RouteUrl {
    pub(super) address: String,
    pub(super) login: Option<Credentials>,
}

impl RouteUrl {
    pub(super) fn parse(url: &str) -> Result<Self, String> {
        let rest = url.split_once("://").map_or(url, |(_, rest)| rest).trim_end_matches('/');
        let (login, address) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let [user, password] =
            [user, password].map(|it| percent_decode_str(it).decode_utf8_lossy().into_owned());
        let login = (!user.is_empty()).then_some(Credentials::Password { user, password });
        Ok(Self { address: with_port(address)?, login })
    }
}

/// Checks a `HOST`, `HOST:PORT` or `:PORT`, and completes it.
pub(super) fn with_port(address: &str) -> Result<String, String> {
    let (host, port) =
        address.rsplit_once(':').filter(|_| !address.ends_with(']')).unwrap_or((address, "6222"));
    let is_odd = |it: char| it.is_whitespace() || it.is_control() || "/,".contains(it);
    if address.is_empty()
        || host.len() > 255
        || host.contains(is_odd)
        || port.parse::<u16>().is_err()
    {
        return Err("expected HOST or HOST:PORT".into());
    }
    Ok(format!("{}:{port}", if host.is_empty() { "0.0.0.0" } else { host }))
}

/// The first label of a `HOST:PORT`, unless the host is an IP address.
pub(super) fn first_label(address: &str) -> Option<&str> {
    let (host, _) = address.rsplit_once(':')?;
    host.split('.').next().filter(|_| !host.starts_with('[') && host.parse::<IpAddr>().is_err())
}

/// The `USER:PASSWORD` of a hello.
pub(super) fn login(credentials: &Credentials) -> Result<String, String> {
    match credentials {
        Credentials::Password { user, password } if user.len() + password.len() < MAX_LOGIN => {
            Ok(format!("{user}:{password}"))
        }
        _ => Err(format!("expected a user and a password of less than {MAX_LOGIN} bytes")),
    }
}

/// The digest of a login. The time that a comparison of two takes reveals nothing about the password.
pub(super) fn sum(login: &str) -> Vec<u8> {
    digest(&SHA256, login.as_bytes()).as_ref().to_vec()
}

/// The check of a hello's login against a user with a password or its bcrypt hash.
pub(super) fn checker(credentials: &Credentials) -> Result<CheckLogin, String> {
    let (mut user, valid, hashing) = (login(credentials)?, OnceLock::new(), Mutex::new(()));
    let expected = sum(&user);
    let hash = user.split_off(credentials.name().len() + 1);
    if hash.parse::<bcrypt::HashParts>().is_err() {
        valid.get_or_init(|| expected);
    }
    Ok(Arc::new(move |given| {
        let _turn = hashing.lock();
        let verifies = |password| bcrypt::verify(password, &hash).unwrap_or(false);
        if valid.get().is_none() && given.strip_prefix(&user).is_some_and(verifies) {
            valid.get_or_init(|| sum(given));
        }
        valid.get() == Some(&sum(given))
    }))
}
