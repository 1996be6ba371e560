//! The parts that serve API requests.

use super::backup::Transfers;
use super::delivery::Delivery;
use super::get::Gets;
use super::link::Link;
use super::retention::Retention;
use super::sourcing::Sourcing;

/// The parts below the API, which it borrows together.
#[derive(Debug)]
pub(super) struct Parts {
    pub(super) link: Link,
    pub(super) gets: Gets,
    pub(super) transfers: Transfers,
    pub(super) delivery: Delivery,
    pub(super) sourcing: Sourcing,
    pub(super) retention: Retention,
}

impl Parts {
    pub(super) fn new(link: Link) -> Self {
        let (gets, transfers, delivery, sourcing, retention) = Default::default();
        Self { link, gets, transfers, delivery, sourcing, retention }
    }
}
