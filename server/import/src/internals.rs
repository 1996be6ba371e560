//! What jetwake's other crates and its tests need of this one. It promises nothing.

pub use crate::client::{Connection, Dial, Message};
pub use crate::convert::Conversion;
pub use crate::exchange::Board;
pub use crate::run::{Import, Target};
pub use crate::standby::Standby;
pub use crate::store::keys::StoreKeys;
pub use crate::store::{Store, Summary};
