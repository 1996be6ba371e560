//! The fuzz target `account_usage`.
#![no_main]

jetwake_fuzz::target!(checks::formats::account_usage, structured::account_usage);
