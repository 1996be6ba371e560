//! The bytes in flight of a node's catchups stay within its budget, and are zero at the end,
//! whatever happened to the followers.

use jetwake::limits::Limits;

use crate::network::Machine;

/// Checks a node's bytes in flight. One catchup may exceed the budget by what it reads and sends at
/// once.
pub(crate) fn check(machine: Machine, in_flight: u64, limits: &Limits) -> Result<(), String> {
    let most = limits.stream_catchups_in_flight.get().max(limits.stream_catchup_bytes.get());
    let at_once = 4 * (limits.load.get() + limits.message.get());
    if in_flight > most.saturating_add(at_once) {
        return Err(format!("{machine} has {in_flight} bytes of catchups in flight, of {most}"));
    }
    Ok(())
}

/// Checks that a node has no bytes in flight once all catchups have ended.
pub(crate) fn check_end(machine: Machine, in_flight: u64) -> Result<(), String> {
    if in_flight > 0 {
        return Err(format!("{machine} has {in_flight} bytes in flight after its catchups"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use jetwake::ids::ByteCount;

    #[test]
    fn finds_excess_and_leaked_bytes_in_flight() {
        let limits = Limits {
            stream_catchups_in_flight: ByteCount::new(1_000),
            stream_catchup_bytes: ByteCount::new(500),
            load: ByteCount::new(10),
            message: ByteCount::new(10),
            ..Limits::default()
        };
        assert_eq!(check(Machine(0), 1_080, &limits), Ok(()));
        assert!(check(Machine(0), 1_081, &limits).is_err());
        assert_eq!(check_end(Machine(0), 0), Ok(()));
        assert!(check_end(Machine(2), 7).unwrap_err().contains("n3 has 7 bytes"));
    }
}
