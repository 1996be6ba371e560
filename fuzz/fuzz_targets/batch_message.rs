//! The fuzz target `batch_message`.
#![no_main]

jetwake_fuzz::target!(checks::formats::batch_message, structured::batch_message);
