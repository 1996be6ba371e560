//! The fuzz target `cluster_info`.
#![no_main]

jetwake_fuzz::target!(checks::formats::cluster_info, structured::cluster_info; json);
