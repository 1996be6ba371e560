//! The fuzz target `publish_ack`.
#![no_main]

jetwake_fuzz::target!(checks::formats::publish_ack, structured::publish_ack; json);
