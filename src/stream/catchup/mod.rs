//! Stream catchup: a follower whose log was replaced by a snapshot fetches its missing messages.

pub(super) mod cancel;
pub(super) mod follower;
pub mod leader;
pub mod peers;
