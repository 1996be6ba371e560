//! Typed outcomes of a stream, and linearizable reads under faults.

use bytes::Bytes;
use jetwake::command::{Outcome, RequestError, Success};
use jetwake::event::{Query, Request};
use jetwake::ids::{RequestId, Sequence};
use jetwake::wire::ApiError;
use jetwake_sim::{ClientPlan, Cluster, Dice, Machine, Setup};

use crate::common::{GROUP, led, seconds};

fn publish(subject: &'static str, id: &str) -> Request {
    let header = format!("NATS/1.0\r\nNats-Msg-Id: {id}\r\n\r\n").into();
    Request::Publish { subject: subject.into(), header, payload: Bytes::new() }
}

fn outcome(cluster: &mut Cluster, id: RequestId) -> Outcome {
    cluster.wait("an outcome", cluster.patience(), |cluster| cluster.outcome_of(id).is_some());
    cluster.outcome_of(id).cloned().expect("the outcome has arrived")
}

fn call(cluster: &mut Cluster, machine: Machine, request: Request) -> Outcome {
    let id = cluster.submit(machine, GROUP, request);
    outcome(cluster, id)
}

#[test]
fn a_stream_gives_typed_outcomes() {
    let (mut cluster, leader) = led(1, Setup::stream(3));
    for again in [false, true] {
        let stored = call(&mut cluster, leader, publish("s.a", "1"));
        let Ok(Success::Stored { sequence, duplicate, .. }) = stored else { panic!("{stored:?}") };
        assert_eq!((sequence, duplicate), (Sequence::new(1), again));
    }
    let refused = Err(RequestError::Refused(ApiError::STREAM_NOT_MATCH));
    assert_eq!(call(&mut cluster, leader, publish("other", "2")), refused);
    assert!(matches!(call(&mut cluster, leader, Request::Info), Ok(Success::Done(_))));

    let last = Request::Linearizable(Query::Last { filter: "s.a".into() });
    let read = call(&mut cluster, leader, last.clone());
    let Ok(Success::Messages { messages, .. }) = read else { panic!("{read:?}") };
    assert_eq!(messages.iter().map(|message| message.sequence.get()).collect::<Vec<_>>(), [1]);
    let (follower, elsewhere) = (cluster.followers(GROUP)[0], Some(cluster.process(leader).peer));
    for request in [last.clone(), publish("s.a", "3")] {
        let redirected = Err(RequestError::NotLeader { leader: elsewhere });
        assert_eq!(call(&mut cluster, follower, request), redirected);
    }

    cluster.isolate(leader);
    let [write, read] =
        [publish("s.a", "4"), last].map(|request| cluster.submit(leader, GROUP, request));
    assert_eq!(outcome(&mut cluster, write), Err(RequestError::Unknown));
    assert_eq!(outcome(&mut cluster, read), Err(RequestError::NotLeader { leader: None }));
}

#[test]
fn reads_stay_linearizable_while_a_deposed_leader_is_asked() {
    for setup in [Setup::plain(3), Setup::stream(3)] {
        let mut cluster = Cluster::new(1, setup);
        let leader = cluster.wait_for_leader(GROUP);
        cluster.add_client(ClientPlan::default());
        cluster.add_reader(Dice::new(1));
        cluster.run_for(seconds(3));
        cluster.pause(leader);
        cluster.isolate(leader);
        cluster.run_for(seconds(12));
        cluster.resume(leader);
        cluster.run_for(seconds(3));
        cluster.settle_soundly();
        let covered = cluster.coverage();
        assert!(
            covered.get("linearizable reads") > 10 && covered.get("linearizable reads refused") > 0,
            "{covered}"
        );
    }
}
