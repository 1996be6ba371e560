//! The holder of a certificate: which server it is, or which rights it has as a client.

use x509_parser::prelude::{GeneralName, X509Certificate, X509Name, parse_x509_certificate};

use super::rights::Rights;

/// The start of the common name of a CA that `jetwake certify` created.
pub(super) const AUTHORITY_NAME: &str = "jetwake authority";

/// The fields of a certificate that identify its holder.
#[derive(Debug)]
pub(super) struct Identity {
    pub(super) common_name: String,
    pub(super) rights: Rights,
    /// Whether the certificate is for a server, as opposed to a client.
    pub(super) is_server: bool,
    dns_names: Vec<String>,
    from_certify: bool,
}

/// Parses a certificate without verifying it.
pub(super) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, String> {
    parse_x509_certificate(der).map(|(_, parsed)| parsed).map_err(|why| why.to_string())
}

/// The first common name in a distinguished name; empty if there is none.
pub(super) fn common_name<'a>(name: &'a X509Name<'_>) -> &'a str {
    name.iter_common_name().find_map(|name| name.as_str().ok()).unwrap_or_default()
}

impl Identity {
    /// Reads the identity from a certificate without verifying it.
    pub(super) fn of(der: &[u8]) -> Result<Self, String> {
        let certificate = parse(der)?;
        let names = certificate.subject_alternative_name().map_err(|why| why.to_string())?;
        let dns_names: Vec<String> = (names.iter().flat_map(|names| &names.value.general_names))
            .filter_map(|name| match name {
                GeneralName::DNSName(name) => Some((*name).to_owned()),
                _ => None,
            })
            .collect();
        let marked = |rights: &Rights| {
            let marker = rights.marker().unwrap_or_default();
            dns_names.iter().any(|name| name.eq_ignore_ascii_case(marker))
        };
        let rights = [Rights::ReadOnly, Rights::Publisher].into_iter().find(marked);
        let usage = certificate.extended_key_usage().map_err(|why| why.to_string())?;
        Ok(Self {
            common_name: common_name(certificate.subject()).to_owned(),
            rights: rights.unwrap_or(Rights::Full),
            // A certificate without the extension is valid for any purpose (RFC 5280, 4.2.1.12).
            is_server: rights.is_none() && usage.is_none_or(|usage| usage.value.server_auth),
            dns_names,
            from_certify: common_name(certificate.issuer()).starts_with(AUTHORITY_NAME),
        })
    }

    /// Whether this is a server's certificate that may have been made for nats-server.
    pub(super) const fn may_name_hosts(&self) -> bool {
        self.is_server && !self.from_certify
    }

    /// Whether a wildcard covers a host name. Unlike Go, rustls takes none before a single label.
    pub(super) fn has_wildcard_for(&self, host: &str) -> bool {
        let mut domains = self.dns_names.iter().filter_map(|name| name.strip_prefix("*."));
        let labels = host.split_once('.').filter(|_| host.parse::<std::net::IpAddr>().is_err());
        labels.is_some_and(|(_, domain)| domains.any(|it| it.eq_ignore_ascii_case(domain)))
    }

    /// Checks that this is the certificate of the server `name` and of no other server. `servers`
    /// are the server names that the caller knows.
    pub(super) fn check_server(&self, name: &str, servers: &[String]) -> Result<(), String> {
        let Self { common_name, dns_names, .. } = self;
        let refuse =
            |why| Err(format!("the certificate does not identify the server {name:?}: {why}"));
        if !self.is_server {
            return refuse(format!("it belongs to the client {common_name:?}"));
        }
        if !dns_names.iter().any(|found| found == name) {
            return refuse(format!("it is not valid for name {name:?}, only for {dns_names:?}"));
        }
        if common_name == name {
            return Ok(());
        }
        // `certify` writes the server's name first, then hosts that all servers share. Another CA
        // may write a fully qualified host name first.
        if dns_names.first() == Some(common_name)
            && (self.from_certify || !common_name.contains('.'))
        {
            return refuse(format!("it belongs to the server {common_name:?}"));
        }
        let names = || dns_names.iter().chain([common_name]);
        match servers.iter().find(|other| *other != name && names().any(|found| found == *other)) {
            Some(other) => refuse(format!(
                "it also names the server {other:?}, and its common name is not {name:?}"
            )),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    #[test]
    fn a_wildcard_covers_one_label_of_a_host_name() {
        let params = CertificateParams::new(["*.nats", "*.0.0.1"].map(String::from)).unwrap();
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let identity = Identity::of(certificate.der()).unwrap();
        let hosts = ["a.NATS", "nats", "a.b.nats", "a.nats.org", "127.0.0.1"];
        assert_eq!(hosts.map(|it| identity.has_wildcard_for(it)), hosts.map(|it| it == "a.NATS"));
    }

    #[test]
    fn a_certificate_of_another_ca_is_a_servers_if_that_is_unambiguous() {
        let both = &[ServerAuth, ClientAuth][..];
        let cases = [
            ("n1", "n1", both, ""),
            ("n1", "n1", &[], ""),
            ("n1", "n2 n1", both, ""),
            ("Example Corp", "n1", both, ""),
            ("db7.example.com", "db7.example.com n1", both, ""),
            ("n1", "n1", &[ClientAuth], "belongs to the client"),
            ("n1", "n1 publisher.jetwake.invalid", both, "belongs to the client"),
            ("N1", "N1", both, "not valid for name"),
            ("n1", "other", both, "not valid for name"),
            ("n9", "n9 n1", both, "belongs to the server \"n9\""),
            ("Example Corp", "n1 n2", both, "also names the server \"n2\""),
            ("n2", "n1", both, "also names the server \"n2\""),
        ];
        for (common_name, names, usages, expected) in cases {
            let names: Vec<_> = names.split(' ').map(String::from).collect();
            let mut params = CertificateParams::new(names.clone()).unwrap();
            params.distinguished_name.push(DnType::CommonName, common_name);
            params.extended_key_usages = usages.to_vec();
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            let identity = Identity::of(certificate.der()).unwrap();
            let error = identity.check_server("n1", &["n1".into(), "n2".into()]).err();
            let error = error.unwrap_or_default();
            assert!(error.contains(expected), "{common_name} {names:?}: {error:?}");
            assert_eq!(error.is_empty(), expected.is_empty(), "{common_name} {names:?}: {error}");
        }
    }
}
