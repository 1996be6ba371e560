//! The fuzz target `resend`.
#![no_main]

jetwake_fuzz::target!(checks::formats::resend);
