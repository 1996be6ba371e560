//! The networks from which a user may connect. Upstream: `validateSrc` in `jwt.go`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::json::Fields;
use crate::refusal::{Refusal, require};

struct Network {
    /// An IPv4 network has its mapped form.
    address: Ipv6Addr,
    mask: Ipv6Addr,
}

fn mapped(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    }
}

impl Network {
    fn parse(text: &str) -> Option<Self> {
        let (address, digits) = text.split_once('/')?;
        let address: IpAddr = address.parse().ok()?;
        let length: u32 = digits.parse().ok().filter(|_| !digits.starts_with('+'))?;
        let width = if address.is_ipv4() { Ipv4Addr::BITS } else { Ipv6Addr::BITS };
        let mask = u128::MAX.checked_shl(width.checked_sub(length)?).unwrap_or(0).into();
        Some(Self { address: mapped(address) & mask, mask })
    }

    /// As in Go, `::/0` contains no IPv4 address.
    fn contains(&self, host: IpAddr) -> bool {
        let is_same_family = self.address.to_canonical().is_ipv4() == host.to_canonical().is_ipv4();
        is_same_family && mapped(host) & self.mask == self.address
    }
}

/// The entries of `src`, which is a list, or one string with commas.
pub(crate) fn sources(user: Fields<'_>) -> Result<Vec<&str>, Refusal> {
    match user.text("src") {
        Ok(joined) => {
            Ok(joined.split(',').map(str::trim).filter(|text| !text.is_empty()).collect())
        }
        Err(_) => user.texts("src"),
    }
}

fn network(text: &str) -> Result<Network, Refusal> {
    Network::parse(text).ok_or_else(|| Refusal::quoting("src: expected a network, found", text))
}

/// Checks that each entry of `src` is a network.
pub(crate) fn validate_sources(user: Fields<'_>) -> Result<(), Refusal> {
    sources(user)?.into_iter().try_for_each(|text| network(text).map(drop))
}

/// Checks a host against `src`. The first match ends the search, also before an invalid entry of a scope.
pub(crate) fn check_source(user: Fields<'_>, host: Option<IpAddr>) -> Result<(), Refusal> {
    let texts = sources(user)?;
    for text in &texts {
        let network = network(text)?;
        if host.is_some_and(|host| network.contains(host)) {
            return Ok(());
        }
    }
    require(texts.is_empty(), "src: the client's address is in none of the networks")
}
