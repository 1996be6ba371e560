//! The JetStream limits of a configuration file give the same responses in both servers.

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{Servers, System};

const FILE: &str = "jetstream { store_dir: DIR, max_file: 100K, max_mem: 100K, limits {
    max_ack_pending: 50, max_request_batch: 7, duplicate_window: '90s', default_max_consumers: 1
    batch { max_msgs: 1 }
} }
accounts {
    A { users: [{ user: a }], jetstream { max_mem: 0, max_file: 3500, max_ack_pending: 20 } }
    B { users: [{ user: b }], jetstream {
        max_bytes: true, mem_max_stream_bytes: 100, disk_max_stream_bytes: 200, max_ack_pending: 50
    } }
    C { users: [{ user: c }], jetstream: on }
}";

/// Each line has a user, an operation, a stream, and the fields of a configuration.
const SCRIPT: &str = r#"a INFO
b INFO
a CREATE M "storage":"memory"
a CREATE S "max_bytes":3501
a CREATE S "max_bytes":3500
a CREATE T
a UPDATE S "max_bytes":3501
a UPDATE S
a CREATE T "max_consumers":2
a PUB S
a PUB T
a PUB S
a PUB T
a CONSUMER S "max_ack_pending":21
a CONSUMER S "max_batch":8
a CONSUMER S
a CONSUMER S
a CONSUMER T
a CONSUMER T
b CREATE S
b CREATE S "max_bytes":201
b CREATE S "max_bytes":200
b CREATE M "max_bytes":101,"storage":"memory"
b UPDATE S "max_bytes":201
b UPDATE S
c CREATE S "duplicate_window":91000000000
c CREATE S "pedantic":true
c CREATE S "max_age":5000000000
c CONSUMER S "max_ack_pending":51
c UPDATE S "max_bytes":99801
c UPDATE S "max_bytes":50000,"allow_atomic":true
c BATCH S 1
c BATCH S 2
a RELOAD
a PUB T
a PUB T"#;

async fn play(system: System) -> Vec<Value> {
    let mut servers = Servers::new(system);
    let file = FILE.replace("DIR", &format!("{:?}", servers.dir(0)));
    servers.configure(0, &file);
    assert!(servers.start(0, &[], &[]));
    let mut results = Vec::new();
    for (number, line) in SCRIPT.lines().enumerate() {
        let mut words = line.split(' ');
        let [user, operation, name, fields] = [(); 4].map(|()| words.next().unwrap_or(""));
        let config = || serde_json::from_str::<Value>(&format!("{{{fields}}}")).unwrap();
        let mut headers = async_nats::HeaderMap::new();
        let (subject, payload) = match operation {
            "INFO" => ("$JS.API.INFO".into(), String::new()),
            "RELOAD" => {
                servers.configure(0, &file.replace("3500", "4500"));
                servers.process(0).signal(Signal::HUP);
                assert!(servers.succeeds(0, "Reloaded server configuration"));
                ("$JS.API.INFO".into(), String::new())
            }
            "PUB" => (name.into(), "x".repeat(1000)),
            "BATCH" => {
                headers.insert("Nats-Batch-Id", "b");
                headers.insert("Nats-Batch-Sequence", fields);
                (name.into(), String::new())
            }
            "CONSUMER" => {
                let mut config = config();
                (config["durable_name"], config["ack_policy"]) =
                    (json!(number.to_string()), json!("explicit"));
                let request = json!({ "stream_name": name, "config": config });
                (format!("$JS.API.CONSUMER.CREATE.{name}.{number}"), request.to_string())
            }
            _ => {
                let mut config = config();
                config["name"] = name.into();
                (format!("$JS.API.STREAM.{operation}.{name}"), config.to_string())
            }
        };
        let options =
            async_nats::ConnectOptions::with_user_and_password(user.into(), String::new());
        let client = options.connect(servers.ports.address(0)).await.unwrap();
        let response =
            client.request_with_headers(subject, headers, payload.into()).await.expect(line);
        let response: Value = serde_json::from_slice(&response.payload).unwrap_or_default();
        let defaults =
            ["duplicate_window", "max_ack_pending", "max_batch"].map(|it| &response["config"][it]);
        results.push(json!([response["error"], response["limits"], defaults]));
    }
    results
}

#[tokio::test]
async fn limits_give_the_same_errors_and_defaults() {
    if crate::bed::server_program().is_none() {
        return;
    }
    let (theirs, ours) = (play(System::Nats).await, play(System::Jetwake).await);
    for (line, (theirs, ours)) in SCRIPT.lines().zip(theirs.iter().zip(&ours)) {
        assert_eq!(ours, theirs, "{line}");
    }
    assert_eq!(ours.iter().filter(|it| it[0].is_object()).count(), 19);
}
