//! The fuzz target `listener`.
#![no_main]

jetwake_fuzz::target!(listener::input);
