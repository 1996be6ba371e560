//! Runs `tests/interop/operator`, which varies each claim of operator mode and compares both servers.

use std::process::Command;

use crate::bed;
use crate::support::{PROGRAM, Run, env_number};

#[test]
fn every_claim_has_the_effect_that_it_has_on_nats_server() {
    if bed::server_program().is_none() {
        return;
    }
    let mut command = Command::new(bed::build("operator", "go.mod", ".", "operator"));
    command.arg("-nats-server").arg(bed::upstream()).args(["-jetwake", PROGRAM]);
    command.args(["-seed", &env_number("JETWAKE_SEED", 1).to_string()]).run().succeeds();
}
