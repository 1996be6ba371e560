//! `jetwake decode`: decodes captured protocol messages.

use std::io::{BufWriter, Write, stdin, stdout};

use crate::decode::{DecodeArguments, DecodeError, run as decode};

use super::{Failure, uses_colours};

pub(super) fn run(arguments: &DecodeArguments) -> Result<(), Failure> {
    let out = stdout();
    let colours = uses_colours(&out);
    let mut out = BufWriter::new(out.lock());
    let done = decode(arguments, stdin().lock(), &mut out, colours);
    // Print the output so far, even after a failure.
    let flushed = out.flush();
    match done {
        Ok(()) => Ok(flushed?),
        Err(DecodeError::Usage(why)) => Err(Failure::Usage(why)),
        Err(DecodeError::Io(error)) => Err(error.into()),
        Err(error) => Err(error.into()),
    }
}
