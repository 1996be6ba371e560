//! Processes that run beside a test. None outlives its test, even if that panics.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError, channel};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

use super::{PATIENCE, tempdir, wait_for};

/// A process with piped input and output. Dropping it sends SIGKILL.
pub(crate) struct Process {
    pub(crate) child: Child,
    lines: Receiver<String>,
}

impl Process {
    pub(crate) fn spawn(command: &mut Command) -> Self {
        Self::spawn_head(command, usize::MAX)
    }

    /// Closes the process's output after so many lines, as `head` does.
    pub(crate) fn spawn_head(command: &mut Command, count: usize) -> Self {
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = spawned.unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let stdout = BufReader::new(child.stdout.take().expect("stdout is piped"));
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            stdout.lines().map_while(Result::ok).take(count).try_for_each(|line| sender.send(line))
        });
        Self { child, lines }
    }

    /// Writes a line to its input.
    pub(crate) fn send(&mut self, line: impl std::fmt::Display) {
        let stdin = self.child.stdin.as_mut().expect("stdin is open");
        stdin.write_all(format!("{line}\n").as_bytes()).expect("the process reads");
    }

    /// Waits for the next line of its output. Returns `None` at the end.
    pub(crate) fn line(&self) -> Option<String> {
        let line = self.lines.recv_timeout(PATIENCE);
        assert_ne!(line, Err(RecvTimeoutError::Timeout), "the process prints nothing");
        line.ok()
    }

    /// Like [`line`](Self::line), but other tasks run in the meantime.
    pub(crate) async fn next_line(&mut self) -> Option<String> {
        let start = tokio::time::Instant::now();
        loop {
            match self.lines.try_recv() {
                Err(TryRecvError::Empty) => assert!(start.elapsed() < PATIENCE, "no output"),
                line => return line.ok(),
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Waits until a node is ready, and returns its address.
    pub(crate) fn listening(&self) -> String {
        let line = self.line().expect("the node starts");
        line.strip_prefix("listening on ").expect(&line).to_owned()
    }

    /// After `STOP`, waits until all threads have stopped. On a busy machine they run on for a while.
    pub(crate) fn signal(&self, signal: Signal) {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, signal).expect("the process runs");
        if signal == Signal::STOP {
            let states = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            waitid(WaitId::Pid(pid), states).expect("the process is a child");
        }
    }

    /// Waits until it exits by itself, and returns its exit code.
    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        wait_for("the process to exit", || self.child.try_wait().expect("a status")).code()
    }

    /// Waits until it exits, which must be a success without further output.
    pub(crate) fn ends_well(mut self) {
        assert_eq!(self.line(), None);
        assert!(self.child.wait().expect("a status").success());
    }

    /// Closes its input, and returns the rest of its output once it has succeeded.
    pub(crate) fn finish(mut self) -> String {
        drop(self.child.stdin.take());
        let rest = std::iter::from_fn(|| self.line()).map(|line| line + "\n").collect();
        self.ends_well();
        rest
    }

    /// Closes its input, which stops a node or server gracefully.
    pub(crate) fn stop(self) {
        assert_eq!(self.finish(), "");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait());
    }
}

/// A field of a process's status in Linux, such as `VmRSS` or its peak `VmHWM`, in bytes.
pub(crate) fn memory(process: u32, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).expect("a Linux process");
    let (_, rest) = status.split_once(&format!("{field}:")).expect(field);
    rest.split_whitespace().next().and_then(|kib| kib.parse::<u64>().ok()).expect(field) << 10
}

/// Numbered processes with their files in one temporary directory. If the test fails, their logs
/// are printed.
pub(crate) struct Processes {
    name: fn(usize) -> String,
    /// Every process that has ever started.
    slots: BTreeMap<usize, Option<Process>>,
    root: tempfile::TempDir,
}

impl Processes {
    pub(crate) fn new(name: fn(usize) -> String) -> Self {
        Self { name, slots: BTreeMap::new(), root: tempdir() }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// A process's data directory.
    pub(crate) fn dir(&self, index: usize) -> PathBuf {
        self.path(&(self.name)(index))
    }

    pub(crate) fn file(&self, index: usize, extension: &str) -> PathBuf {
        self.dir(index).with_extension(extension)
    }

    /// Everything that a process has logged, in all its runs.
    pub(crate) fn log(&self, index: usize) -> String {
        fs::read_to_string(self.file(index, "log")).unwrap_or_default()
    }

    /// Waits until a process's log contains a text.
    pub(crate) async fn logs(&self, index: usize, text: &str) {
        super::eventually(text, async || self.log(index).contains(text)).await;
    }

    /// Starts a process, and appends its error output to its log.
    pub(crate) fn launch(&mut self, index: usize, command: &mut Command) -> &mut Process {
        let log = File::options().create(true).append(true).open(self.file(index, "log"));
        // Every cluster has nodes of both kinds, whatever the machine's cores.
        command.env("JETWAKE_NETWORK_THREADS", ["on", "off"][index % 2]);
        command.env("JETWAKE_RESIDENT_MESSAGES", ["2000000", "10", "3000"][index % 3]);
        let process = Process::spawn(command.stderr(log.expect("a log file")));
        self.slots.entry(index).or_default().insert(process)
    }

    /// Starts `jetwake serve`, and waits until it is ready.
    pub(crate) fn launch_server(&mut self, index: usize, command: &mut Command) {
        let starts = |this: &Self| this.log(index).matches("Server is ready").count();
        let before = starts(self);
        self.launch(index, command);
        wait_for("the server to start", || {
            let status = self.process_mut(index).child.try_wait().expect("a status");
            assert_eq!(status, None, "the server has exited");
            starts(self) > before
        });
    }

    pub(crate) fn runs(&self, index: usize) -> bool {
        self.slots.get(&index).is_some_and(Option::is_some)
    }

    /// The numbers of the processes that run.
    pub(crate) fn running(&self) -> Vec<usize> {
        self.slots.keys().copied().filter(|index| self.runs(*index)).collect()
    }

    pub(crate) fn process(&self, index: usize) -> &Process {
        self.slots[&index].as_ref().expect("the process runs")
    }

    pub(crate) fn process_mut(&mut self, index: usize) -> &mut Process {
        self.slots.entry(index).or_default().as_mut().expect("the process runs")
    }

    /// The sum of a [`memory`] field over the processes that run.
    pub(crate) fn memory(&self, field: &str) -> u64 {
        self.slots.values().flatten().map(|process| memory(process.child.id(), field)).sum()
    }

    /// Sends SIGKILL to a process, if it runs.
    pub(crate) fn kill(&mut self, index: usize) {
        self.slots.insert(index, None);
    }

    /// Stops a process gracefully.
    pub(crate) fn stop(&mut self, index: usize) {
        self.slots.insert(index, None).flatten().expect("the process runs").stop();
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        let started: Vec<_> = std::mem::take(&mut self.slots).into_keys().collect();
        for index in started.into_iter().filter(|_| std::thread::panicking()) {
            eprintln!("-- log of {}\n{}", (self.name)(index), self.log(index));
        }
    }
}

/// Gives a rig the methods of the [`Processes`] in one of its fields.
macro_rules! deref_to_processes {
    ($rig:ty, $field:ident) => {
        impl std::ops::Deref for $rig {
            type Target = crate::support::Processes;

            fn deref(&self) -> &Self::Target {
                &self.$field
            }
        }

        impl std::ops::DerefMut for $rig {
            fn deref_mut(&mut self) -> &mut Self::Target {
                &mut self.$field
            }
        }
    };
}
pub(crate) use deref_to_processes;
