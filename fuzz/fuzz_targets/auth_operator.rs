//! The fuzz target `auth_operator`.
#![no_main]

jetwake_fuzz::target!(operator::operator; json);
