//! The fuzz target `auth_claims`.
#![no_main]

jetwake_fuzz::target!(claims::response; json);
