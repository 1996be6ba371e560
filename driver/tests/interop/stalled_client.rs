//! A client that pulls without limit, and neither reads nor acknowledges.

use serde_json::{Value, json};

use super::rig::{Layout, Rig};
use crate::support::{ensure, eventually};

#[tokio::test]
async fn a_client_that_never_reads_holds_bounded_memory_and_blocks_no_other_consumer() {
    let Some(rig) = Rig::start(Layout::jetwake(1)).await else { return };
    let [mut client, mut stalled] = [(); 2].map(|()| rig.raw());
    let mut api = |subject: &str, request: Value| {
        let (subject, request) = (format!("$JS.API.{subject}"), request.to_string());
        assert_eq!(client.ask(subject.as_bytes(), b"", request.as_bytes())["error"], Value::Null);
    };
    api("STREAM.CREATE.S", json!({ "name": "S", "subjects": ["s.*"] }));
    // With so short a wait, redeliveries never end.
    for (name, ack_wait) in [("stalled", 1_000_000), ("healthy", 0)] {
        let config = json!({
            "durable_name": name, "filter_subject": format!("s.{name}"), "ack_policy": "explicit",
            "ack_wait": ack_wait, "max_ack_pending": -1,
        });
        api(&format!("CONSUMER.CREATE.S.{name}"), json!({ "stream_name": "S", "config": config }));
    }
    for sequence in 1..=8 {
        assert_eq!(client.ask(b"s.stalled", b"", &vec![b'x'; 500_000])["seq"], sequence);
    }
    stalled.request(b"$JS.API.CONSUMER.MSG.NEXT.S.stalled", b"", b"1000000000");
    stalled.flush();

    // The server disconnects the client at its `write_deadline`.
    let mut rounds = 0;
    client.send("SUB inbox 1\r\n");
    eventually("a slow consumer", async || {
        rounds += 1;
        client.ask(b"s.healthy", b"", rounds.to_string().as_bytes());
        client.publish(b"$JS.API.CONSUMER.MSG.NEXT.S.healthy inbox", b"", b"");
        assert_eq!(client.receive().payload, rounds.to_string().as_bytes());
        ensure(rig.log(0).contains("Slow Consumer"), rounds)
    })
    .await;
    eventually("the end of its pull", async || {
        let info = client.ask(b"$JS.API.CONSUMER.INFO.S.stalled", b"", b"");
        ensure(info["num_waiting"] == 0 && info["num_ack_pending"].as_u64() > Some(0), info)
    })
    .await;
    if cfg!(target_os = "linux") {
        let peak = rig.memory("VmHWM") >> 20;
        println!("{rounds} rounds, and a peak of {peak} MiB");
        assert!(peak < 128);
    }
}
