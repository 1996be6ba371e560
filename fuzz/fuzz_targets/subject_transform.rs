//! The fuzz target `subject_transform`.
#![no_main]

jetwake_fuzz::target!(checks::subjects::subject_transform);
