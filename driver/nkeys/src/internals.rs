//! What jetwake's other crates need of this one. It promises nothing.

pub use crate::pair::{KeyPair, split_credentials};
pub use crate::text::KeyKind;
