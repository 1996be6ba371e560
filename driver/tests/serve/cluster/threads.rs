//! Servers whose streams run on several threads.

use std::time::Duration;

use async_nats::jetstream::{self, message::PublishMessage, stream};
use futures_util::future::join_all;
use rustix::process::Signal;

use super::start_with_flags;
use crate::Servers;
use crate::support::{certify, eventually, jetwake, utf8};

const STREAMS: usize = 12;
const EACH: u64 = 30;

async fn publish(context: &jetstream::Context, stream: usize, round: u64) {
    for sequence in round * EACH + 1..=(round + 1) * EACH {
        let send = async || {
            let message = PublishMessage::build().message_id(sequence.to_string());
            context.send_publish(format!("S{stream}"), message).await?.await
        };
        assert_eq!(eventually("an ack", send).await.sequence, sequence);
    }
}

#[tokio::test]
async fn kills_lose_nothing_while_the_number_of_threads_changes_and_a_trace_replays() {
    let mut servers = Servers::new();
    certify(&servers.path("certs"), "n0 n1 n2").succeeds();
    let traces = [0, 1, 2].map(|round| servers.path(&format!("trace-{round}")));
    for (round, counts) in (0..).zip([["4", "4", "4"], ["1", "3", "7"], ["4", "1", "2"]]) {
        for (index, count) in counts.into_iter().enumerate() {
            let flags = ["--threads", count, "--trace-file", utf8(&traces[round as usize])];
            start_with_flags(&mut servers, index, "", &flags[..if index == 0 { 4 } else { 2 }])
                .await;
        }
        let mut context = jetstream::new(servers.client(0).await);
        context.set_timeout(Duration::from_secs(2));
        for name in (0..STREAMS).filter(|_| round == 0).map(|at| format!("S{at}")) {
            let config = stream::Config { name, num_replicas: 3, ..Default::default() };
            eventually("a stream", async || context.create_stream(config.clone()).await).await;
        }
        let kill = async {
            let has_begun = async || {
                context
                    .get_stream("S0")
                    .await
                    .is_ok_and(|it| it.cached_info().state.messages > round * EACH)
            };
            eventually("a new message", has_begun).await;
            servers.kill(2);
        };
        tokio::join!(join_all((0..STREAMS).map(|at| publish(&context, at, round))), kill);
        if round < 2 {
            (0..2).for_each(|index| servers.kill(index));
        }
    }
    #[cfg(target_os = "linux")]
    {
        let tasks =
            std::fs::read_dir(format!("/proc/{}/task", servers.process(0).child.id())).unwrap();
        let mut names =
            tasks.flat_map(|it| std::fs::read_to_string(it.unwrap().path().join("comm")));
        assert!(names.any(|name| name.starts_with("shard-")));
    }
    servers.process(0).signal(Signal::TERM);
    assert_eq!(servers.process_mut(0).exit_code(), Some(0));
    let replay = jetwake(&["replay", utf8(&traces[2])]).output().unwrap();
    assert!(String::from_utf8_lossy(&replay.stdout).contains("all match the trace"), "{replay:?}");
}
