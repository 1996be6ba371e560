//! Clients that wait for each response, and are served by the node's thread.
#![cfg(target_os = "linux")]

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::thread::sleep;
use std::time::Duration;

use crate::Servers;
use crate::support::assert_contains;
use crate::tls::{Client, certified, dial};

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

struct Publisher {
    stream: BufReader<Box<dyn Stream>>,
    published: u64,
}

impl Publisher {
    fn request(&mut self, subject: &str, payload: &str) -> String {
        let text = format!("PUB {subject} inbox {}\r\n{payload}\r\n", payload.len());
        self.stream.get_mut().write_all(text.as_bytes()).unwrap();
        let mut lines = (&mut self.stream).lines().map(Result::unwrap);
        lines.find(|line| line.starts_with('{')).unwrap()
    }

    fn publish(&mut self, count: u64, size: usize) {
        for _ in 0..count {
            self.published += 1;
            let ack = self.request("S", &"x".repeat(size));
            assert_contains(&ack, &format!("\"seq\":{}}}", self.published));
            // The node must be idle when the next request arrives.
            sleep(Duration::from_millis(1));
        }
    }

    /// The number of times that the clients' own threads wake during 400 publishes, after 200 others.
    fn wake_ups(&mut self, servers: &Servers) -> u64 {
        self.increase(servers, "clients", ("status", "voluntary_ctxt_switches:"))
    }

    /// The same for any counter of the threads with a name: its file in `/proc`, and its key.
    fn increase(&mut self, servers: &Servers, name: &str, (file, key): (&str, &str)) -> u64 {
        let count = || -> u64 {
            let tasks = fs::read_dir(format!("/proc/{}/task", servers.process(0).child.id()));
            let of_thread = |task: fs::DirEntry| {
                let read = |file| fs::read_to_string(task.path().join(file)).ok();
                read("comm").filter(|it| it.starts_with(name))?;
                let text = read(file)?;
                let line = text.lines().find_map(|it| it.strip_prefix(key));
                Some(line.unwrap().trim().parse::<u64>().unwrap())
            };
            tasks.unwrap().flatten().filter_map(of_thread).sum()
        };
        self.publish(200, 10);
        let before = count();
        self.publish(400, 10);
        count() - before
    }
}

#[tokio::test]
async fn a_waiting_client_wakes_only_the_node_and_keeps_its_connection_whenever_it_moves() {
    for has_tls in [false, true] {
        let (mut servers, files) = certified();
        let tls = if has_tls { format!("tls {{ {files} }}") } else { String::new() };
        servers.start(0, &tls, &["-js"]).await;
        let stream: Box<dyn Stream> = match has_tls {
            true => Box::new(Client::new(&servers).connect(&servers, "").unwrap()),
            false => Box::new(dial(&servers.address(0))),
        };
        let mut client = Publisher { stream: BufReader::new(stream), published: 0 };
        let login = if has_tls { "" } else { "CONNECT {\"verbose\":false}\r\n" };
        write!(client.stream.get_mut(), "{login}SUB inbox 1\r\n").unwrap();
        client.request("$JS.API.STREAM.CREATE.S", r#"{"name":"S","storage":"memory"}"#);

        // It leaves after a pause, and after a large message. It returns each time.
        for (pause, size) in [(0, 10), (500, 10), (0, 500_000)] {
            sleep(Duration::from_millis(pause));
            client.publish(1, size);
            let wake_ups = client.wake_ups(&servers);
            assert!(wake_ups < 400, "{wake_ups} after {pause} ms and {size} bytes");
        }
        // TLS reports an error unless the server ends the connection in order.
        std::thread::scope(|scope| {
            scope.spawn(|| servers.stop(0));
            client.stream.read_to_end(&mut Vec::new()).unwrap();
        });
    }
}

/// The data directory is in memory, so that its fsyncs are fast on any machine.
#[tokio::test]
async fn the_nodes_thread_writes_the_commits_of_a_waiting_client() {
    let (mut servers, memory) = (Servers::new(), tempfile::tempdir_in("/dev/shm").unwrap());
    std::os::unix::fs::symlink(memory.path(), servers.dir(0)).unwrap();
    servers.start(0, "", &["-js"]).await;
    let stream: Box<dyn Stream> = Box::new(dial(&servers.address(0)));
    let mut client = Publisher { stream: BufReader::new(stream), published: 0 };
    write!(client.stream.get_mut(), "CONNECT {{\"verbose\":false}}\r\nSUB inbox 1\r\n").unwrap();
    client.request("$JS.API.STREAM.CREATE.S", r#"{"name":"S"}"#);
    let bytes = client.increase(&servers, "node", ("io", "wchar:"));
    assert!(bytes > 200 * 4096, "most of 400 commits write a page of parity, but found {bytes}");

    servers.kill(0);
    servers.start(0, "", &["-js"]).await;
    let info = servers.client(0).await.request("$JS.API.STREAM.INFO.S", "".into()).await.unwrap();
    assert_contains(info.payload.escape_ascii(), "messages\\\":600,");
}
