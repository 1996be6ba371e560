//! The fuzz target `backup`.
#![no_main]

jetwake_fuzz::target!(checks::backups::backup);
