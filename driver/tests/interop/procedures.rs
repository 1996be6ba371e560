//! Runs the manual's procedures in bash, as a reader would.
//!
//! Each `sh` block must succeed. A `text` block after it has lines that it must print, in that order.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};

use super::bed::{build, nats_tool, nsc_tool, upstream};
use crate::support::{PROGRAM, Ports, ensure, tempdir, tree, utf8, wait_for};

/// The line that the script prints after each block.
const END: &str = "-- end of the block --\n";

#[derive(Default)]
struct Block {
    commands: String,
    output: String,
}

fn read(page: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../docs/{page}.md"));
    fs::read_to_string(path).unwrap()
}

fn blocks(page: &str) -> Vec<Block> {
    let (text, mut blocks) = (read(page), Vec::<Block>::new());
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let Some((indent, language)) = line.split_once("```") else { continue };
        let body = lines.by_ref().take_while(|line| line.trim() != "```");
        let body = body.map(|line| line.strip_prefix(indent).unwrap_or(line).to_owned() + "\n");
        match (language, body.collect()) {
            ("sh", commands) => blocks.push(Block { commands, ..Block::default() }),
            ("text", output) => blocks.last_mut().expect("commands come first").output = output,
            _ => {}
        }
    }
    assert!(!blocks.is_empty(), "{page} has no commands");
    blocks
}

/// Whether a line has the words of a pattern, in which `…` stands for any text.
fn fits(pattern: &str, line: &str) -> bool {
    let [pattern, line] = [pattern, line].map(|it| Vec::from_iter(it.split_whitespace()).join(" "));
    let Some((first, rest)) = pattern.split_once('…') else { return pattern == line };
    let (middle, last) = rest.rsplit_once('…').unwrap_or(("", rest));
    let inner = line.strip_prefix(first).and_then(|it| it.strip_suffix(last));
    let after = |text, part| str::split_once(text, part).map(|(_, after)| after);
    inner.and_then(|inner| middle.split('…').try_fold(inner, after)).is_some()
}

/// A shell in an empty directory. Dropping it kills the servers that it has started.
struct Shell {
    process: Child,
    root: tempfile::TempDir,
}

impl Shell {
    fn start(script: &str, programs: &[(&str, &Path)]) -> Self {
        let root = tempdir();
        let [bin, work] = ["bin", "work"].map(|name| root.path().join(name));
        [&bin, &work].into_iter().for_each(|dir| fs::create_dir(dir).unwrap());
        programs.iter().for_each(|(name, path)| symlink(path, bin.join(name)).unwrap());
        let output = File::create(root.path().join("output.log")).unwrap();
        let mut bash = Command::new("bash");
        bash.args(["-ec", script]).current_dir(work).process_group(0).env_clear();
        bash.env("PATH", format!("{}:{}", utf8(&bin), std::env::var("PATH").unwrap()));
        bash.env("HOME", root.path()).stdin(Stdio::null());
        let process = bash.stderr(output.try_clone().unwrap()).stdout(output).spawn().unwrap();
        Self { process, root }
    }

    /// Waits until the block with this number has succeeded, and returns what it has printed.
    fn output_of(&mut self, number: usize, commands: &str) -> String {
        wait_for(commands, || {
            let status = self.process.try_wait().unwrap();
            let printed = fs::read_to_string(self.root.path().join("output.log")).unwrap();
            let parts: Vec<_> = printed.split(END).collect();
            let is_done = parts.len() > number + 1;
            assert!(is_done || status.is_none(), "{commands}has failed");
            ensure(is_done, "it still runs").map(|()| parts[number].to_owned())
        })
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.process), Signal::KILL);
        let _ = self.process.wait();
        let logs = tree(self.root.path()).into_iter().filter(|it| utf8(it).ends_with(".log"));
        for log in logs.filter(|_| std::thread::panicking()) {
            eprintln!("-- {}\n{}", log.display(), fs::read_to_string(&log).unwrap_or_default());
        }
    }
}

/// Follows these pages in one shell.
fn follow(pages: &[&str]) {
    run(&Vec::from_iter(pages.iter().flat_map(|page| blocks(page))), Path::new(PROGRAM));
}

/// Runs the blocks with `program` as `jetwake`, and with free ports in place of theirs.
fn run(blocks: &[Block], program: &Path) {
    let Some(nats) = nats_tool() else { return };
    let mut script: String =
        blocks.iter().map(|block| format!("{}printf %s '{END}'\n", block.commands)).collect();
    let ports = Ports::claim();
    let usual = ["4222", "6222", "7422", "8222"];
    for port in usual {
        script = script.replace(port, &format!("<{port}>"));
    }
    for (index, port) in usual.iter().enumerate() {
        let free = ports.address(index).replace("127.0.0.1:", "");
        script = script.replace(&format!("<{port}>"), &free);
    }
    let mut programs = vec![("jetwake", program), ("nats", &nats), ("nats-server", upstream())];
    programs.extend(script.contains("nsc ").then(|| ("nsc", nsc_tool())));
    let mut shell = Shell::start(&script, &programs);
    for (number, Block { commands, output }) in blocks.iter().enumerate() {
        let printed = shell.output_of(number, commands);
        let mut lines = printed.lines();
        for expected in output.lines().filter(|line| *line != "…") {
            let is_there = lines.any(|line| fits(expected, line));
            assert!(is_there, "{commands}did not print {expected:?}, but:\n{printed}");
        }
    }
}

#[test]
fn the_first_steps_lead_to_publishing_consuming_and_copying() {
    follow(&["start", "publishing", "consuming", "mirrors"]);
}

/// A module of the tests builds the program, so that Go reuses its packages.
#[test]
fn the_client_program_stores_each_order_once() {
    if nats_tool().is_none() {
        return;
    }
    let (page, dir) = (read("client"), tempdir());
    let (source, _) = page.split_once("```go\n").unwrap().1.split_once("```").unwrap();
    let main = dir.path().join("main.go");
    fs::write(&main, source).unwrap();
    let program = build("publisher", "go.mod", utf8(&main), "invoices");
    let mut steps = blocks("start");
    for Block { commands, output } in blocks("client") {
        assert!(commands.ends_with("go run .\n"), "{commands}");
        steps.push(Block { commands: format!("'{}'\n", utf8(&program)), output });
    }
    run(&steps, Path::new(PROGRAM));
}

#[test]
fn a_nats_server_is_replaced_and_comes_back() {
    follow(&["procedures/swap"]);
}

#[test]
fn a_running_nats_server_moves_stream_by_stream() {
    follow(&["procedures/move"]);
}

/// `JETWAKE_PREVIOUS` names the release that runs before the upgrade, and after the way back.
#[test]
fn a_cluster_upgrades_and_goes_back() {
    let previous = std::env::var("JETWAKE_PREVIOUS").unwrap_or(PROGRAM.into());
    let (mut cluster, mut upgrade) = (blocks("procedures/cluster"), blocks("procedures/upgrade"));
    // The first 0.2.0 needs the servers' names in its routes.
    for block in cluster.iter_mut().filter(|_| previous != PROGRAM) {
        for n in 1..=3 {
            let named = format!("'n{n}=127.0.0.{n}:6222'");
            block.commands = block.commands.replace(&format!("nats://127.0.0.{n}:6222"), &named);
        }
    }
    // The page leaves it to the reader how to install the new program.
    let check = upgrade.iter_mut().find(|block| block.commands.starts_with("jetwake serve --test"));
    check.unwrap().commands.insert_str(0, &format!("ln -sf '{PROGRAM}' ../bin/jetwake\n"));
    cluster.append(&mut upgrade);
    run(&cluster, Path::new(&previous));
}

#[test]
fn volume_snapshots_restore_a_server_and_the_cluster() {
    follow(&["procedures/cluster", "procedures/snapshots"]);
}

#[test]
fn a_server_is_replaced_under_both_names() {
    follow(&["procedures/cluster", "procedures/replace"]);
}

#[test]
fn a_cluster_is_rescued() {
    follow(&["procedures/cluster", "procedures/rescue"]);
}

#[test]
fn an_edge_goes_on_without_its_hub() {
    follow(&["procedures/edge"]);
}

#[test]
fn two_accounts_share_a_stream() {
    follow(&["procedures/share"]);
}

#[test]
fn an_operator_pushes_an_account_and_revokes_a_user() {
    follow(&["procedures/operator"]);
}

/// nats-server runs the procedure until its last step, which needs its accounts and its stream.
#[test]
fn an_operators_accounts_and_streams_are_taken_over() {
    let mut steps = blocks("procedures/operator");
    let last = steps.pop().unwrap();
    for Block { commands, output } in &mut steps {
        *commands = commands.replace("jetwake serve", "nats-server");
        output.clear();
    }
    let commands = "kill %1; wait; rm server.log\n\
        JETWAKE_NATS_DEFAULTS=true jetwake serve -c acme.conf 2> server.log &\n\
        until grep 'Server is ready' server.log; do sleep 1; done\n\
        nats --creds alice.creds stream get ORDERS 1\n";
    steps.extend([Block { commands: commands.into(), output: "one chair".into() }, last]);
    run(&steps, Path::new(PROGRAM));
}
