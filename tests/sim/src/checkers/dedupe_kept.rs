//! Every leader knows the ids of the acknowledged messages. It answers a repeated publish with the
//! original sequence, and does not store it again.

use jetwake::ids::Sequence;

use crate::client::Told;
use crate::network::Machine;

/// Checks the response to a repeated publish of the message at `place`. A rejection is allowed.
pub(crate) fn check(
    machine: Machine,
    id: &str,
    told: &Told,
    place: Sequence,
) -> Result<(), String> {
    match told {
        Told::Acknowledged { sequence, duplicate: true } if *sequence == place => Ok(()),
        Told::Refused { .. } => Ok(()),
        told => Err(format!("{machine} was given {id} again, which is {place}, and says {told:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_id_is_found() {
        let check = |sequence, duplicate| {
            let told = Told::Acknowledged { sequence: Sequence::new(sequence), duplicate };
            check(Machine(0), "c0-1", &told, Sequence::new(4))
        };
        assert_eq!(check(4, true), Ok(()));
        assert!(check(5, true).is_err());
        assert!(check(9, false).unwrap_err().contains("given c0-1 again, which is 4"));
    }
}
