//! The messages on `$JSC.BACKUP`, between the node that runs a backup or restore and the leaders of
//! other groups.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ids::Sequence;

/// A request or response that concerns one transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Transfer {
    /// The restore goes on.
    Renew,
    /// To the meta leader: create a consumer with this configuration, in JSON.
    Create(Bytes),
    /// To the meta leader: the restore is complete.
    Finish,
    /// To the meta leader: remove the stream.
    Cancel,
    /// From the meta leader: a consumer cannot be created, for this reason.
    Refused(String),
    /// To a consumer's leader: start from this state.
    Install {
        /// The consumer's name.
        consumer: String,
        /// The consumer's state, encoded as in its snapshot.
        state: Bytes,
    },
    /// From a consumer's leader: the state is committed.
    Installed {
        /// The consumer's name.
        consumer: String,
    },
    /// To a consumer's leader: send the committed state, once the consumer serves clients.
    Query {
        /// The consumer's name.
        consumer: String,
    },
    /// The response to a query.
    State {
        /// The consumer's name.
        consumer: String,
        /// The consumer's state, encoded as in its snapshot.
        state: Bytes,
        /// The acknowledged messages that the stream has yet to remove.
        acked: Vec<Sequence>,
    },
}
