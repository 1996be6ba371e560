//! The JetStream service, as NATS clients see it.

use jetwake::time::Duration;

use crate::rig::Servers;

#[test]
fn only_the_leader_of_a_stream_subscribes_to_its_subjects() {
    let mut servers = Servers::serving(3);
    servers.api("STREAM.CREATE.S", r#"{"name":"S","subjects":["s.>"],"num_replicas":3}"#);
    servers.wait(Duration::from_secs(5));
    assert_eq!(servers.client_send("s.a", "", "", "one"), 1);
    assert_eq!(servers.js_publish("s.a", "two")["seq"], 2);
    assert_eq!(servers.request("t", "", ""), None);
}
