//! Separates the URLs of NATS servers from the credentials in them.

use std::fmt;
use std::net::Ipv6Addr;

use percent_encoding::percent_decode_str;

use super::NatsError;

/// The URL of a server, without credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Url {
    pub(super) scheme: &'static str,
    pub(super) host: String,
    pub(super) port: Option<u16>,
}

impl Url {
    /// Parses `HOST` or `HOST:PORT`. An IPv6 address is in brackets.
    pub(super) fn parse(scheme: &str, address: &str) -> Option<Self> {
        let known = ["nats", "tls", "ws", "wss"];
        let scheme = known.into_iter().find(|known| known.eq_ignore_ascii_case(scheme))?;
        let (host, port) = match address.rsplit_once(':') {
            Some(parts) if !address.ends_with(']') => parts,
            _ => (address, ""),
        };
        let is_invalid = |it: char| it.is_control() || " #/:<>?@[\\]^|".contains(it);
        let host = match host.strip_prefix('[') {
            Some(rest) => rest.strip_suffix(']')?.parse::<Ipv6Addr>().ok()?.to_string(),
            None if host.is_empty() || host.contains(is_invalid) => return None,
            None => host.to_owned(),
        };
        let port = if port.is_empty() { None } else { Some(port.parse().ok()?) };
        Some(Self { scheme, host, port })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme, shown_host(&self.host))?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

/// A host as it is written before a port.
pub(super) fn shown_host(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

/// The part of a URL before its `@`, percent-decoded. A name without a password is a token.
#[derive(PartialEq, Eq)]
pub(super) struct UserInfo {
    pub(super) name: String,
    pub(super) password: Option<String>,
}

/// The servers of one cluster. Errors never quote a URL: any part of a malformed one may be secret.
#[derive(Default)]
pub(super) struct Urls {
    pub(super) servers: Vec<Url>,
    pub(super) user_info: Option<UserInfo>,
}

impl Urls {
    /// Parses entries that each hold one URL, or several separated by commas.
    pub(super) fn parse(entries: &[String]) -> Result<Self, NatsError> {
        let mut urls = Self::default();
        for group in entries.iter().flat_map(|entry| split_before_schemes(entry)) {
            let (scheme, rest) = split_scheme(group).unwrap_or(("nats", group));
            // An unescaped password may contain '@', '/', '#' or ','.
            let (user_info, hosts) = rest.rsplit_once('@').unwrap_or(("", rest));
            if !user_info.is_empty() {
                let user_info = UserInfo::parse(user_info)?;
                if urls.user_info.as_ref().is_some_and(|first| *first != user_info) {
                    return Err(NatsError::Settings(
                        "servers: the URLs have different credentials",
                    ));
                }
                urls.user_info = Some(user_info);
            }
            for host in hosts.split(',').map(str::trim).filter(|host| !host.is_empty()) {
                let host = host.split(['/', '?', '#']).next().unwrap_or_default();
                urls.servers.push(Url::parse(scheme, host).ok_or(INVALID)?);
            }
        }
        if urls.servers.is_empty() {
            return Err(NatsError::Settings("servers: missing, expected a URL"));
        }
        Ok(urls)
    }
}

const INVALID: NatsError =
    NatsError::Settings("servers: invalid URL, expected nats://HOST:PORT or tls://HOST:PORT");

impl UserInfo {
    fn parse(text: &str) -> Result<Self, NatsError> {
        if text.contains('@') && text.contains(',') {
            return Err(NatsError::Settings(
                "servers: ambiguous list: begin each URL with nats:// or tls://, and write '@' in \
                 a password as %40",
            ));
        }
        let decode = |text| match percent_decode_str(text).decode_utf8() {
            Ok(decoded) => Ok(decoded.into_owned()),
            Err(_) => Err(NatsError::Settings("servers: a URL's credentials are not UTF-8")),
        };
        let (name, password) = text.split_once(':').map_or((text, None), |(a, b)| (a, Some(b)));
        Ok(Self { name: decode(name)?, password: password.map(decode).transpose()? })
    }
}

fn split_scheme(url: &str) -> Option<(&str, &str)> {
    url.split_once("://").filter(|(scheme, _)| scheme.chars().all(is_in_scheme))
}

const fn is_in_scheme(character: char) -> bool {
    character.is_ascii_alphabetic() || character == '-'
}

/// Splits a list at each comma that a scheme follows.
fn split_before_schemes(list: &str) -> Vec<&str> {
    let (mut groups, mut start) = (Vec::new(), 0);
    for (comma, _) in list.match_indices(',') {
        let mut after = list[comma + 1..].trim_start().split(|it| !is_in_scheme(it));
        let scheme = after.next().unwrap_or_default();
        if list[comma + 1..].trim_start()[scheme.len()..].starts_with("://") {
            groups.push(list[start..comma].trim());
            start = comma + 1;
        }
    }
    groups.push(list[start..].trim());
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_separated_from_servers() {
        let cases = [
            ("a:1, b:2,", "nats://a:1 nats://b:2"),
            ("nats://u:p@a:1, tls://u:p@[::1]:2", "nats://a:1 tls://[::1]:2 u Some(\"p\")"),
            ("tls://t%40ken@a,b", "tls://a tls://b t@ken None"),
            ("u:12,p/#?:%2C@a/?x", "nats://a u Some(\"12,p/#?:,\")"),
            ("nats://u:p@ss@a", "nats://a u Some(\"p@ss\")"),
            ("nats://u:p@a,nats://u:p@b", "nats://a nats://b u Some(\"p\")"),
            ("u:p@a,u:p@b", "nats: servers: ambiguous list"),
            ("nats://u:p@a,nats://u:q@b", "nats: servers: the URLs have different credentials"),
            ("nats://u:secret", "nats: servers: invalid URL"),
            ("NATS://[0::1],a:", "nats://[::1] nats://a"),
            ("::1", "nats: servers: invalid URL"),
            ("[a]:1", "nats: servers: invalid URL"),
            ("a b", "nats: servers: invalid URL"),
            (":1", "nats: servers: invalid URL"),
            ("http://u:secret@a", "nats: servers: invalid URL"),
            ("nats://u:secret@a:99999", "nats: servers: invalid URL"),
            ("nats://u:%ff@a", "nats: servers: a URL's credentials are not UTF-8"),
            (" , ", "nats: servers: missing"),
        ];
        for (entry, expected) in cases {
            match Urls::parse(&[entry.into()]) {
                Ok(Urls { servers, user_info }) => {
                    let user = user_info.map(|it| format!("{} {:?}", it.name, it.password));
                    let found = servers.iter().map(Url::to_string).chain(user);
                    assert_eq!(found.collect::<Vec<_>>().join(" "), expected);
                }
                Err(error) => {
                    let error = error.to_string();
                    assert!(error.starts_with(expected) && !error.contains("secret"), "{error}");
                }
            }
        }
    }
}
