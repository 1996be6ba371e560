//! Stream catchup: a follower whose log was replaced by a snapshot fetches its missing messages.

pub(crate) mod cancel;
pub(crate) mod follower;
pub(crate) mod leader;
pub(crate) mod peers;
pub(crate) mod response;
mod session;
