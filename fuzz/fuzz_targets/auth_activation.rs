//! The fuzz target `auth_activation`.
#![no_main]

jetwake_fuzz::target!(operator::activation; json);
