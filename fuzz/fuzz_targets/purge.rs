//! The fuzz target `purge`.
#![no_main]

jetwake_fuzz::target!(checks::formats::purge, structured::purge; json);
