//! The fuzz target `peer_messages`.
#![no_main]

jetwake_fuzz::target!(checks::cluster::peer_messages);
