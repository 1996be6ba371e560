//! The fuzz target `client_messages`.
#![no_main]

jetwake_fuzz::target!(checks::clients::client_messages);
