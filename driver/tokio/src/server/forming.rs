//! Prepares the formation of a server that has routes.

use std::sync::Arc;

use jetwake::event::Opened;
use jetwake::internals::formation::{Card, Formation};
use jetwake_disk::internals::roster;
use jetwake_net::internals::discovery::Start;

use crate::disk::DiskError;
use crate::randomness;
use crate::settings::ServerConfig;

/// Takes the meta group's disk, which is the last of `opened`.
pub(super) fn start(
    server: &ServerConfig,
    opened: &mut Vec<Opened>,
) -> Result<Option<Start>, DiskError> {
    let Some((routing, jetstream)) = server.routing.clone().zip(server.jetstream.as_ref()) else {
        return Ok(None);
    };
    let disk = opened.pop().unwrap_or_default();
    let own = Card {
        name: server.name.clone(),
        process: randomness::draw(),
        address: server.listen.clone(),
        joins: jetstream.joins,
        ..Card::default()
    };
    let founders =
        jetstream.servers.iter().flat_map(|list| list.split(',')).map(|it| it.trim().into());
    let dir = server.dir.clone();
    let formation = Formation::with_disk(own, roster::read(&dir)?, disk, founders.collect());
    let store = Arc::new(move |it: &_| roster::write(&dir, it).map_err(|why| why.to_string()));
    Ok(Some(Start { formation, routing, store }))
}
