//! The fuzz target `auth_account`.
#![no_main]

jetwake_fuzz::target!(operator::account; json);
