//! Real servers that start on a disk without a free block.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::faults::{DIR, on_small_disk};
use crate::support::{Ports, Processes, certify, ensure, eventually, jetwake, node_name, tree};

struct Servers {
    processes: Processes,
    ports: Ports,
    disk: PathBuf,
    count: usize,
}

impl Servers {
    async fn start(&mut self) -> async_nats::Client {
        let route = |at| format!("{}={}", node_name(at), self.ports.address(3 + at));
        let routes = (0..self.count).map(route).collect::<Vec<_>>().join(",");
        for at in 0..self.count {
            let name = node_name(at);
            let conf = self.processes.file(at, "conf");
            fs::write(&conf, format!("server_name: {name}\nlisten: {}", self.ports.address(at)))
                .unwrap();
            let mut command = jetwake(&[
                "serve",
                "--until-stdin-closes",
                "-sd",
                &name,
                "--pid",
                &format!("{name}.pid"),
            ]);
            command.args(["--ports_file_dir", ".", "-c"]).arg(conf).current_dir(&self.disk);
            if self.count > 1 {
                command.args(["--routes", &routes, "--ca", "ca.pem"]);
                command.args([
                    "--certificate",
                    &format!("{name}.pem"),
                    "--key",
                    &format!("{name}.key"),
                ]);
            }
            self.processes.launch(at, &mut command);
        }
        eventually("a connection", async || async_nats::connect(self.ports.address(0)).await).await
    }
}

async fn insist(client: &async_nats::Client, subject: &str, body: Value) -> Value {
    let attempt = async || {
        let response = client.request(subject.to_owned(), body.to_string().into()).await;
        let response = response.map_err(|error| error.to_string())?;
        let response: Value = serde_json::from_slice(&response.payload).unwrap();
        ensure(response["error"].is_null(), response.to_string()).map(|()| response)
    };
    eventually(subject, attempt).await
}

/// Takes all free space. Because of the links, the deletion of a file frees none either.
fn fill(disk: &Path, ballast: &Path) {
    fs::create_dir_all(ballast).unwrap();
    for (number, file) in tree(disk).iter().filter(|it| it.is_file()).enumerate() {
        fs::hard_link(file, ballast.join(number.to_string())).unwrap();
    }
    fs::write(ballast.join("rest"), vec![1; 72 << 20]).unwrap_err();
}

#[test]
fn servers_start_and_serve_reads_on_a_full_disk_and_use_the_space_that_returns() {
    on_small_disk("full_start::child_with_servers");
}

#[tokio::test]
async fn child_with_servers() {
    let Some(mount) = std::env::var_os(DIR).map(PathBuf::from) else { return };
    let disk = mount.join("servers");
    let ballast = mount.join("ballast");
    for count in [1, 3] {
        certify(&disk, "n1 n2 n3").succeeds();
        let processes = Processes::new(node_name);
        let mut servers = Servers { processes, ports: Ports::claim(), disk: disk.clone(), count };
        let client = servers.start().await;
        // Their elections do not fit into the rest of a block.
        let names: Vec<_> = (0..24).map(|number| format!("S{number}")).collect();
        for name in &names {
            let config = json!({ "name": name, "num_replicas": count });
            insist(&client, &format!("$JS.API.STREAM.CREATE.{name}"), config).await;
            insist(&client, name, json!(1)).await;
        }
        (0..count).for_each(|at| servers.processes.stop(at));
        for name in ["lock", "format.backup", "server.backup"] {
            fs::remove_file(disk.join(node_name(0)).join(name)).unwrap();
        }
        for round in ["after a stop", "after a kill"] {
            (0..count).for_each(|at| servers.processes.kill(at));
            fill(&disk, &ballast.join(round));
            let client = servers.start().await;
            for name in &names {
                let subject = format!("$JS.API.STREAM.MSG.GET.{name}");
                assert_eq!(
                    insist(&client, &subject, json!({ "seq": 1 })).await["message"]["data"],
                    "MQ=="
                );
            }
        }
        fs::remove_dir_all(&ballast).unwrap();
        let client = async_nats::connect(servers.ports.address(0)).await.unwrap();
        let config = json!({ "name": "LARGE", "num_replicas": count, "max_bytes": 20 << 20 });
        insist(&client, "$JS.API.STREAM.CREATE.LARGE", config).await;
        insist(&client, "LARGE", json!(1)).await;
        drop(servers);
        fs::remove_dir_all(&disk).unwrap();
    }
    println!("full disk: seen");
}
