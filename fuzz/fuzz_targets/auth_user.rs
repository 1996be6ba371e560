//! The fuzz target `auth_user`.
#![no_main]

jetwake_fuzz::target!(operator::user; json);
