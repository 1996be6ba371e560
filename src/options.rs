//! Optional behaviour and further limits of a node.

use serde::{Deserialize, Serialize};

/// Settings that a driver passes with [`Event::Options`](crate::event::Event::Options). Start from
/// [`Options::default`], which is how a node behaves without that event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Options {}
