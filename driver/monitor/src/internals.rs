//! What `jetwake-tokio` and `jetwake-serve` need of this crate. It promises nothing.

pub use crate::commits::Commits;
pub use crate::inspector::{About, Inspector, Pages};
pub use crate::monitor::{Handshake, Monitor};
pub use crate::probe::{Infos, Probe, Purpose, Sample};
pub use crate::status::Peers;
pub use crate::status::accounts::AccountLimits;
pub use crate::system::envelope;
