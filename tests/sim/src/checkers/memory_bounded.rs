//! The records that a group keeps in memory stay within the limits, however long its log is and
//! however far a member lags.

use jetwake::limits::Limits;

use super::{Rule, Scene, Seen, Sight};
use crate::network::Machine;

#[derive(Debug)]
pub(super) struct MemoryBounded {
    cache: u64,
    load: u64,
    held: u64,
    /// The size of the largest record so far. Each cache may hold one record beyond its limit.
    largest: u64,
}

impl MemoryBounded {
    pub(super) const fn new(limits: &Limits) -> Self {
        let (cache, load) = (limits.log_cache.get(), limits.load.get());
        Self { cache, load, held: limits.follower_held.get(), largest: 0 }
    }
}

impl Rule for MemoryBounded {
    const NAME: &str = "memory is bounded";
    const SIGHTS: &[Sight] = &[Sight::Writes, Sight::Stands];

    fn see(&mut self, machine: Machine, seen: &Seen<'_>, _: &Scene<'_>) -> Result<(), String> {
        if let Some((.., record)) = seen.append() {
            self.largest = self.largest.max(record.len() as u64);
        }
        let Seen::Stands { group, status } = seen else { return Ok(()) };
        let (cached, held) = (status.cached.get(), status.held.get());
        let most = self.cache.max(self.largest) + self.load + self.largest;
        match (cached > most, held > self.held) {
            (true, _) => {
                Err(format!("{machine} {group} has {cached} bytes of records in memory, of {most}"))
            }
            (_, true) => Err(format!(
                "{machine} {group} keeps {held} bytes for the end of a catchup, of {}",
                self.held
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::stage::Stage;
    use super::*;
    use jetwake::ids::ByteCount;
    use jetwake::status::Status;

    fn status(cached: u64, held: u64) -> Status {
        let mut status = Status::default();
        (status.cached, status.held) = (ByteCount::new(cached), ByteCount::new(held));
        status
    }

    #[test]
    fn finds_a_group_above_its_memory_limits() {
        let limits = Limits {
            log_cache: ByteCount::new(100),
            load: ByteCount::new(50),
            follower_held: ByteCount::new(30),
            ..Limits::default()
        };
        let mut stage = Stage::new();
        let mut checker = MemoryBounded::new(&limits);
        assert_eq!(stage.stands(&mut checker, 0, &status(150, 30)), Ok(()));
        let found = stage.stands(&mut checker, 0, &status(151, 0));
        assert!(found.unwrap_err().contains("151 bytes of records in memory, of 150"));
        assert!(stage.stands(&mut checker, 0, &status(0, 31)).is_err());
        checker.largest = 200;
        assert_eq!(stage.stands(&mut checker, 0, &status(450, 30)), Ok(()));
        assert!(stage.stands(&mut checker, 0, &status(451, 0)).is_err());
    }
}
