//! The fuzz target `consumer_op`.
#![no_main]

jetwake_fuzz::target!(checks::formats::consumer_op, structured::consumer_op);
