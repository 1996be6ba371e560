//! Runs each command in the table of `docs/troubleshooting.md` on `jetwake serve`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use super::bed::nats_tool;
use crate::support::{
    Ended, PROGRAM, Ports, Processes, Run, assert_contains, deref_to_processes, ensure, jetwake,
    json_lines, utf8, wait_for,
};

const TIMERS: [&str; 4] =
    ["election_min=2s", "election_max=3s", "heartbeat=300ms", "lost_quorum=4s"];

/// The servers `n1` to `n4`, and an operator's shell.
struct Operator {
    processes: Processes,
    ports: Ports,
    nats: PathBuf,
    /// The commands of the table that have not run.
    unused: BTreeSet<&'static str>,
    group: String,
}

deref_to_processes!(Operator, processes);

impl Operator {
    fn new(nats: PathBuf) -> Self {
        let manual = include_str!("../../../docs/troubleshooting.md");
        let rows = manual.lines().skip_while(|line| !line.starts_with("| symptom"));
        let cells = rows.map_while(|row| row.split('|').nth(2));
        let unused: BTreeSet<_> = cells.filter_map(|cell| cell.split('`').nth(1)).collect();
        assert!(unused.len() > 10, "{unused:?}");
        let processes = Processes::new(|index| format!("n{}", index + 1));
        Self { processes, ports: Ports::claim(), nats, unused, group: String::new() }
    }

    fn route(&self, index: usize) -> String {
        format!("n{}={}", index + 1, self.ports.address(8 + index))
    }

    fn configure(&self, servers: usize) {
        let routes: Vec<_> = (0..servers).map(|index| self.route(index)).collect();
        for index in 0..servers {
            let (listen, http) = (self.ports.address(index), self.ports.address(4 + index));
            let text = format!(
                "server_name: n{}\nlisten: {listen}\nhttp: {http}\nlame_duck_grace_period: 0.2\n\
                 cluster {{ routes: {routes:?} }}",
                index + 1
            );
            std::fs::write(self.file(index, "conf"), text).unwrap();
        }
    }

    fn start(&mut self, index: usize) {
        let (conf, dir) = (self.file(index, "conf"), self.dir(index));
        let mut serve =
            jetwake(&["serve", "--until-stdin-closes", "-c", utf8(&conf), "-sd", utf8(&dir)]);
        serve.args(TIMERS.map(|timer| format!("--timer={timer}")));
        self.launch(index, serve.args((index == 3).then_some("--joins")));
    }

    /// Runs a command line with the variables of one server.
    fn shell(&mut self, index: usize, line: &str) -> Ended {
        self.unused.remove(line);
        let nodes: Vec<_> = self.running().into_iter().map(|index| self.route(index)).collect();
        let functions = r#"jetwake() { "$PROGRAM" "$@"; }; nats() { "$TOOL" "$@"; }"#;
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(format!("{functions}; {line}"));
        shell.envs([
            ("PROGRAM", Path::new(PROGRAM)),
            ("TOOL", &self.nats),
            ("DIR", &self.dir(index)),
        ]);
        shell.envs(["NEWDIR", "HOME", "XDG_CONFIG_HOME"].map(|name| (name, self.path(name))));
        shell.env("NATS_URL", format!("nats://{}", self.ports.address(index)));
        shell.env("HTTP", self.ports.address(4 + index)).env("no_proxy", "*");
        shell.env("JETWAKE_NODES", nodes.join(",")).env("JETWAKE_INSECURE_PLAINTEXT", "true");
        shell.envs(self.runs(index).then(|| ("PID", self.process(index).child.id().to_string())));
        shell.env("GROUP", &self.group).run()
    }

    fn await_health(&mut self) {
        for index in self.running() {
            wait_for("health", || self.shell(index, "curl -fsS $HTTP/healthz").result());
        }
        wait_for("current replicas", || self.shell(0, "jetwake info --check").result());
    }

    fn await_conflict(&mut self, index: usize) {
        wait_for("the conflict", || {
            let health = self.shell(index, "curl -sS $HTTP/healthz").printed();
            ensure(health.contains("conflict") && self.log(index).contains("conflict"), health)
        });
    }

    /// Stores a message once, and returns its sequence.
    fn publish(&mut self, index: usize, text: &str) -> u64 {
        wait_for("an ack", || {
            let ended =
                self.shell(index, &format!("nats req --raw -H Nats-Msg-Id:{text} ORDERS {text}"));
            let ack: Value = serde_json::from_str(&ended.printed()).unwrap_or_default();
            ack["seq"].as_u64().filter(|sequence| *sequence > 0).ok_or(ended)
        })
    }
}

#[test]
fn each_command_of_the_manual_cures_its_symptom() {
    let Some(nats) = nats_tool() else { return };
    let mut it = Operator::new(nats);
    it.configure(3);
    (0..3).for_each(|index| it.start(index));
    it.await_health();
    it.shell(0, "nats stream add ORDERS --subjects ORDERS --replicas 3 --defaults").succeeds();
    assert_eq!(["a", "b", "c"].map(|text| it.publish(0, text)), [1, 2, 3]);
    it.shell(0, "nats stream purge ORDERS --keep 2 --force").succeeds();

    it.configure(4);
    (0..3).for_each(|index| _ = it.shell(index, "kill -HUP $PID").succeeds());
    it.start(3);
    wait_for("the routes", || it.log(3).matches("route established").count() >= 3);
    it.shell(0, "jetwake peer add --meta n4").succeeds();
    it.await_health();
    it.kill(3);
    it.shell(0, "jetwake peer remove --meta n4").succeeds();
    it.configure(3);
    assert_contains(it.shell(0, "jetwake rescue").succeeds(), "no group is stuck");

    // n1 misses a message. Then n2 loses its disk, and n3 stays down until after the rescue.
    it.shell(0, "kill -USR2 $PID").succeeds();
    assert_eq!(it.process_mut(0).exit_code(), Some(0));
    assert_eq!(it.publish(1, "missed"), 4);
    (0..3).for_each(|index| it.kill(index));
    std::fs::remove_dir_all(it.dir(1)).unwrap();
    (0..2).for_each(|index| it.start(index));
    wait_for("the hint", || {
        let health = it.shell(0, "curl -sS $HTTP/healthz").printed();
        ensure(health.contains("jetwake rescue") && it.log(0).contains("jetwake rescue"), health)
    });
    it.shell(0, "jetwake rescue ORDRES --confirm")
        .fails(1, "no running server has a replica of ORDRES");
    let list = it.shell(1, "jetwake rescue --server $NATS_URL");
    list.fails(1, "nothing was changed");
    for part in [
        "meta .meta",
        "stream ORDERS: the best survivor is n1",
        "2 messages up to sequence 3",
        "n3: unreachable",
    ] {
        assert_contains(list.printed(), part);
    }
    it.shell(1, "jetwake rescue --server $NATS_URL --confirm").succeeds();
    assert!(it.publish(1, "d") > 1 << 32);
    it.shell(0, "nats stream edit ORDERS --replicas 2 --force").succeeds();
    it.shell(0, "nats consumer add ORDERS C --pull --defaults").succeeds();
    it.start(2);
    it.await_conflict(2);
    wait_for("the choices", || it.shell(1, "jetwake rescue --server $NATS_URL --confirm").result());
    it.await_health();
    it.shell(0, "nats stream edit ORDERS --replicas 3 --force").succeeds();
    let get = format!("jetwake get ORDERS --count 0 --format json --node {}", it.route(2));
    wait_for("the third replica", || {
        it.shell(2, &format!("{get} && jetwake info --check")).result()
    });

    it.stop(2);
    let listed = it.shell(2, "jetwake check $DIR").succeeds();
    let is_set_aside = |word: &&str| word.starts_with("S-") && word.contains("aside");
    it.group = listed.split([' ', ')']).find(is_set_aside).expect(&listed).into();
    let exported = json_lines(&it.shell(2, "jetwake check $DIR --export $GROUP").succeeds());
    assert_contains(exported.last().expect("a message"), "missed");
    it.shell(2, "jetwake check $DIR --discard $GROUP").succeeds();
    assert!(!it.shell(2, "jetwake check $DIR --salvage $NEWDIR").succeeds().contains(&it.group));
    it.shell(2, "rm -r $DIR && mv $NEWDIR $DIR").succeeds();
    assert_contains(it.shell(2, "jetwake declare-restore $DIR").succeeds(), "marked as restored");
    it.start(2);
    it.await_health();
    assert_eq!(json_lines(&it.shell(2, &get).succeeds()).len(), 3);
    assert_eq!(it.unused, BTreeSet::new());
}

#[test]
fn an_operator_keeps_the_history_of_a_server_that_a_rescue_has_left_out() {
    let Some(nats) = nats_tool() else { return };
    let mut operator = Operator::new(nats);
    operator.configure(3);
    (0..3).for_each(|index| operator.start(index));
    operator.await_health();
    let add = "nats stream add ORDERS --subjects ORDERS --replicas 3 --defaults";
    operator.shell(0, add).succeeds();
    operator.publish(0, "common");
    operator.await_health();
    operator.stop(0);
    operator.publish(1, "missed");
    (1..3).for_each(|index| operator.stop(index));
    operator.start(0);
    let confirm = "jetwake rescue --server $NATS_URL --confirm";
    wait_for("the rescue", || operator.shell(0, confirm).result());
    operator.publish(0, "rescued");

    operator.start(2);
    operator.await_conflict(2);
    operator.shell(2, "jetwake declare-restore $DIR").fails(1, "in use");
    let list = operator.shell(0, "jetwake rescue --server $NATS_URL");
    list.fails(1, "add --confirm, or --keep n3");
    assert_contains(
        list.printed(),
        "stream ORDERS: conflict: n1 serves, and n3 has another history",
    );
    assert_contains(list.printed(), "only the history on n3 has, up to sequence 2");
    operator
        .shell(0, "jetwake rescue --server $NATS_URL --keep n9")
        .fails(1, "has no replica of a listed group");
    operator.shell(0, "jetwake rescue --server $NATS_URL --keep n3").succeeds();
    let get = "jetwake get ORDERS --count 0 --format payload";
    wait_for("the chosen history", || {
        let payloads = operator.shell(0, get).printed();
        ensure(payloads == "common\nmissed\n", payloads)
    });
}
