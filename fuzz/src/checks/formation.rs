//! A server's stored roster, and the cards of other servers.

use jetwake::event::Opened;
use jetwake::internals::formation::{Card, Formation, Roster, Route};
use jetwake::time::{Duration, Time};

/// Takes each line as a card or a refusal. The identity never changes, and each roster can be read again.
pub fn formation(bytes: &[u8]) {
    let own = Card { name: "a".into(), address: "a:1".into(), process: 1, ..Card::default() };
    let mut formation =
        Formation::with_disk(own, Roster::decode(bytes), Opened::default(), Vec::new());
    formation.set_routes(vec![Route { address: "b:1".into(), name: None }]);
    let (mut now, mut calls) = (Time::ZERO, formation.step(Time::ZERO).calls);
    for line in bytes.split(|byte| *byte == b'\n') {
        let (identity, card) = (formation.identity(), serde_json::from_slice::<Card>(line));
        now = now + Duration::from_secs(1);
        match (calls.pop(), card.map_err(|why| why.to_string())) {
            (Some(address), Err(_)) if line.starts_with(b"[") => {
                formation.called(now, &address, Ok(vec![Err(String::from_utf8_lossy(line).into())]))
            }
            (Some(address), card) => formation.called(now, &address, card.map(|it| vec![Ok(it)])),
            (None, card) => _ = card.and_then(|card| formation.greet(now, card)),
        }
        let step = formation.step(now);
        calls.extend(step.calls);
        if let Some(roster) = step.store {
            assert_eq!(Roster::decode(&roster.encode()).as_ref(), Some(&roster));
            formation.stored(now, Ok(roster));
        }
        assert!(identity.is_none() || formation.identity() == identity);
    }
}
