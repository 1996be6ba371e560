//! Stamps the system account's changes of JWTs with the time at which they enter the cluster.
//!
//! A server that gets them late, or in another order, can then still order them as all others do.

use jetwake::Time;

use crate::protocol::with_field;

/// The header with a stamp, in nanoseconds since 1970.
pub const STAMP: &str = "Jetwake-Stamp";

/// The wall time at some time of the router, once the driver has told it.
#[derive(Debug, Default)]
pub(crate) struct Stamps(pub(crate) Option<(Time, Time)>);

impl Stamps {
    /// The header with a stamp, if a message of the system account needs one.
    pub(crate) fn header(&self, now: Time, subject: &[u8], header: &[u8]) -> Option<Vec<u8>> {
        let is_change =
            subject.ends_with(b".CLAIMS.UPDATE") || subject == b"$SYS.REQ.CLAIMS.DELETE";
        let (wall, then) = self.0.filter(|_| is_change)?;
        let stamp = wall + now.since(then);
        Some(with_field(header, STAMP, stamp.as_nanos().to_string().as_bytes()))
    }
}
