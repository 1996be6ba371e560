//! Checks that begin with a value from the core's `arbitrary` feature, so that the fuzzer need not
//! guess hashes, lengths and counts.
//!
//! They know nothing of a fuzzer, so that the project's tests can run them on random bytes.

mod events;
mod formats;

/// A check of the value that these bytes make. It fails if they make none.
pub type Check = fn(&[u8]) -> arbitrary::Result<()>;

macro_rules! checks {
    ($($module:ident { $($name:ident),* })*) => {
        $($(
            /// Runs the check of this name.
            ///
            /// # Errors
            /// If the input makes no value.
            pub fn $name(input: &[u8]) -> arbitrary::Result<()> {
                $module::$name(&mut arbitrary::Unstructured::new(input))
            }
        )*)*

        /// Every check, under its name.
        pub const CHECKS: &[(&str, Check)] = &[$($((stringify!($name), $name),)*)*];
    };
}

checks! {
    formats {
        account_usage, api_response, append_entry, assignment_report, batch_message, catchup_state,
        cluster_info, comparison, configure_stream, consumer_assignment, consumer_info, consumer_op,
        consumer_state, delete_range, legacy_stream_state, message_delete, meta_snapshot,
        peer_state, publish_ack, purge, raft_snapshot, sequence_set, snapshot_transfer,
        stream_assignment, stream_info, stream_message, stream_state, sync_request
    }
    events { interface, node_events }
}
