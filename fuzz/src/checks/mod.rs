//! Checks of bytes as they come. A function that returns has found nothing.
//!
//! They know nothing of a fuzzer, so that the project's tests can replay the corpora through them.

pub mod backups;
pub mod catchups;
pub mod clients;
pub mod cluster;
pub mod delivery;
mod draws;
pub mod formation;
pub mod formats;
pub mod indexes;
#[cfg(feature = "simulator")]
pub mod lives;
pub mod machines;
mod memory;
mod one_group;
#[cfg(feature = "simulator")]
pub mod publishes;
pub mod replicas;
pub mod subjects;
pub mod traces;

/// A check of any bytes.
pub type Check = fn(&[u8]);

/// The check of each target that needs the core and the simulator alone, under the target's name.
pub const CHECKS: &[(&str, Check)] = &[
    ("account_usage", formats::account_usage),
    ("api_response", formats::api_response),
    ("append_entry", formats::append_entry),
    ("append_response", formats::append_response),
    ("assignment_report", formats::assignment_report),
    ("backup", backups::backup),
    ("batch_message", formats::batch_message),
    #[cfg(feature = "simulator")]
    ("catchup_cluster", catchups::catchup_cluster),
    ("catchup_follower", catchups::catchup_follower),
    ("catchup_leader", catchups::catchup_leader),
    ("catchup_network", catchups::catchup_network),
    ("catchup_state", formats::catchup_state),
    ("client_messages", clients::client_messages),
    ("cluster_info", formats::cluster_info),
    ("comparison", formats::comparison),
    ("consumer_assignment", formats::consumer_assignment),
    ("consumer_info", formats::consumer_info),
    ("consumer_op", formats::consumer_op),
    ("consumer_state", formats::consumer_state),
    ("control", formats::control),
    ("delete_range", formats::delete_range),
    ("delivery", delivery::delivery),
    ("formation", formation::formation),
    ("go_time", formats::go_time),
    ("legacy_stream_state", formats::legacy_stream_state),
    ("message_delete", formats::message_delete),
    ("meta_snapshot", formats::meta_snapshot),
    ("peer_messages", cluster::peer_messages),
    ("peer_state", formats::peer_state),
    #[cfg(feature = "simulator")]
    ("publish", publishes::publish),
    ("publish_ack", formats::publish_ack),
    ("purge", formats::purge),
    #[cfg(feature = "simulator")]
    ("raft_group", lives::raft_group),
    ("raft_snapshot", formats::raft_snapshot),
    ("record_request", formats::record_request),
    ("replicas", replicas::replicas),
    ("resend", formats::resend),
    ("s2_block", formats::s2_block),
    ("s2_stream", formats::s2_stream),
    ("saved_index", indexes::saved_index),
    ("sequence_set", formats::sequence_set),
    ("snapshot_transfer", formats::snapshot_transfer),
    ("state_machine", machines::state_machine),
    ("stored_state", cluster::stored_state),
    ("stream_assignment", formats::stream_assignment),
    ("stream_info", formats::stream_info),
    ("stream_message", formats::stream_message),
    ("stream_op", formats::stream_op),
    ("stream_state", formats::stream_state),
    ("subject", subjects::subject),
    ("subject_transform", subjects::subject_transform),
    ("sync_request", formats::sync_request),
    ("term_and_vote", formats::term_and_vote),
    ("trace", traces::trace),
    ("vote", formats::vote),
];
