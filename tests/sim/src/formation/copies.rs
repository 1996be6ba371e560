//! Starts copies of a server's data directory beside the live cluster.

use jetwake::event::Opened;
use jetwake::internals::formation::{Card, Formation, Roster, Route, TICK};

use super::World;

impl World {
    /// Runs the formation of a copy whose routes name other hosts. It must dial no live server.
    pub(super) fn run_copy_elsewhere(&self, of: usize) -> Result<(), String> {
        let server = &self.servers[of];
        let own = Card { name: server.name.clone(), address: "copy".into(), ..Card::default() };
        let roster = server.roster.as_deref().and_then(Roster::decode);
        let mut copy = Formation::with_disk(own, roster, Opened::default(), Vec::new());
        let moved = |it: Route| Route { address: format!("test-{}", it.address), ..it };
        copy.set_routes(self.routes(of).into_iter().map(moved).collect());
        for now in (0..100).map(|ticks| self.now + TICK * ticks) {
            let step = copy.step(now);
            let mut dialed = step.calls.iter().chain(step.peers.values());
            if let Some(address) = dialed.find(|it| !self.resolve(it).is_empty()) {
                return Err(format!("a copy of server {of} dials {address}"));
            }
            step.calls.iter().for_each(|it| copy.called(now, it, Err("no response".into())));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use jetwake::time::Duration;

    use super::super::{Server, Shape};
    use super::*;

    #[test]
    fn a_copy_with_the_live_routes_stays_out_while_the_live_servers_restart() {
        for seed in 0..8 {
            let mut world = World { shape: Shape::Seeds(2), ..World::new(seed) };
            world.heal().unwrap();
            let copy = world.servers.len();
            let original = &world.servers[seed as usize % copy];
            world.servers.push(Server {
                name: original.name.clone(),
                address: "copy".into(),
                disk: original.disk.clone(),
                roster: original.roster.clone(),
                process: None,
                ..*original
            });
            world.start(copy);
            for at in 0..copy {
                world.advance(Duration::from_secs(5)).unwrap();
                world.servers[at].process = None;
                world.advance(Duration::from_secs(20)).unwrap();
                world.start(at);
            }
            world.advance(Duration::from_secs(20)).unwrap();
            assert_eq!((0..copy).find_map(|at| world.problem(at)), None, "seed {seed}");
            assert!(world.problem(copy).unwrap().contains("jetwake fork"), "seed {seed}");
        }
    }
}
