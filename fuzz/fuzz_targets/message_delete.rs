//! The fuzz target `message_delete`.
#![no_main]

jetwake_fuzz::target!(checks::formats::message_delete, structured::message_delete; json);
