//! What the program's `main`, its tests and the fuzzers need of this crate. It promises nothing.

pub use crate::cli::main;

/// `jetwake decode`.
pub mod decode {
    pub use crate::decode::{DecodeArguments, DecodeError, Decoded, KINDS, Kind, Message, run};
}

/// `jetwake demo`.
pub mod demo {
    pub use crate::demo::{DemoError, Ending, Options, Source, run};
}

/// The tools' connection to a NATS server.
#[cfg(feature = "nats")]
pub mod nats_client {
    pub use crate::nats_client::connect;
}

/// `jetwake replay`.
pub mod replay {
    pub use crate::replay::{ReplayOptions, run};
}

/// `jetwake shadow`.
#[cfg(feature = "nats")]
pub mod shadow {
    pub use crate::shadow::{ShadowError, ShadowEvent, ShadowOptions, Summary, read_copy, run};
}

/// `jetwake tap`.
#[cfg(feature = "nats")]
pub mod tap {
    pub use crate::tap::{Show, TapError, TapOptions, run};
}
