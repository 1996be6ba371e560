//! `jetwake convert`: turns the streams of a settings file into ordinary streams.

use anyhow::anyhow;
use jetwake_serve::Config;
use jetwake_serve::internals::{ConvertedStream, convert};

use super::{Failure, block_on, heap};
use crate::text::printable;

pub(super) const ABOUT: &str = "Turn the streams of an old node's settings into ordinary streams";

pub(super) const LONG_ABOUT: &str = "\
Turn the streams of an old node's settings into ordinary streams.

Stop all nodes. Then run this command on all of them at the same time, with the flags and the \
configuration that `jetwake serve` will have. It admits no clients, and exits when all servers are \
done. It deletes an old stream only after it has compared the new one. If it is interrupted, run it \
again on all servers. docs/procedures/from-node.md has the steps.";

pub(super) const EXAMPLE: &str = "\
On the server n1 of three:
  jetwake convert --config n1.conf --dir data/n1
  jetwake serve --config n1.conf --dir data/n1";

pub(super) fn run(config: Config) -> Result<(), Failure> {
    heap::fit_to_budget(config.max_memory);
    let streams = block_on(async { Ok(convert(config).await?) })?;
    if streams.is_empty() {
        println!("found no stream to convert");
    }
    let mut failures = Vec::new();
    for ConvertedStream { name, messages, .. } in streams {
        match messages {
            Ok(messages) => println!("converted stream {}: {messages} messages", printable(&name)),
            Err(why) => failures.push(format!("stream {name:?} stays as it was: {why}")),
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(anyhow!(failures.join("\n")).into()) }
}
