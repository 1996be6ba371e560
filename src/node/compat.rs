//! Names that exist only for programs written against earlier releases.

pub use super::InvariantViolation as Unsound;
