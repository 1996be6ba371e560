//! The fuzz target `assignment_report`.
#![no_main]

jetwake_fuzz::target!(checks::formats::assignment_report, structured::assignment_report; json);
