//! Senders slow down before the router's memory runs out.

use super::*;

#[test]
fn a_publisher_pauses_before_its_subscribers_exhaust_the_clients_memory() {
    let limits = Limits { max_client_memory: 5_000_000, ..Limits::default() };
    let mut mesh = Mesh::new(1, &limits, false);
    let [reader, publisher] = ["SUB a 1|", ""].map(|first| mesh.client(0, first));
    let pauses =
        [(); 4].map(|()| mesh.routers[0].receive(NOW, publisher.1, megabyte("a").as_bytes()));
    assert_eq!((pauses, mesh.closed(reader)), ([false, false, true, true], None));
}

fn with_budget(routers: usize, mib: usize) -> Mesh {
    Mesh::new(routers, &Limits { memory_budget: Some(mib << 20), ..Limits::default() }, false)
}

#[test]
fn only_output_counts_towards_the_budgets_mark_for_pauses() {
    let mut mesh = with_budget(1, 32);
    let all: String = (0..3000).map(|sid| format!("SUB a.{sid} {sid}|")).collect();
    let [_, publisher] = [&all, ""].map(|first| mesh.client(0, first));
    let pauses =
        [(); 3].map(|()| mesh.routers[0].receive(NOW, publisher.1, megabyte("a.1").as_bytes()));
    assert_eq!(pauses, [false, false, true]);
}
