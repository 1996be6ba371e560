//! The fuzz target `peer_state`.
#![no_main]

jetwake_fuzz::target!(checks::formats::peer_state, structured::peer_state);
