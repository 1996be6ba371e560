//! `jetwake replay` of what a tap recorded: of a real cluster, and of clusters that break the rules.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use bytes::Bytes;
use jetwake::ids::{Index, PeerId, Term};
use jetwake::wire::{AppendEntryBuilder, AppendResponse, EntryKind, VoteRequest, VoteResponse};
use serde_json::{Value, json};

/// The group whose messages are made up here.
const GROUP: &str = "S-R3F-abcdefgh";

fn replay(path: &Path, more: &[&str]) -> Output {
    let mut program = Command::new(env!("CARGO_BIN_EXE_jetwake"));
    program.arg("replay").arg(path).args(more).output().expect("the program runs")
}

fn stdout(output: &Output) -> &str {
    std::str::from_utf8(&output.stdout).expect("UTF-8")
}

fn stderr(output: &Output) -> &str {
    std::str::from_utf8(&output.stderr).expect("UTF-8")
}

/// What is told for programs, by the names of the lines.
fn told<'a>(lines: &'a [Value], name: &str) -> Vec<&'a Value> {
    lines.iter().filter_map(|line| line.get(name)).collect()
}

fn lines(output: &Output) -> Vec<Value> {
    stdout(output).lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

fn golden() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../tests/golden/trace.jsonl")
}

#[test]
fn a_real_cluster_keeps_the_rules() {
    let output = replay(&golden(), &["--json"]);
    assert!(output.status.success(), "{}", stderr(&output));
    let lines = lines(&output);
    assert!(told(&lines, "broken").is_empty() && told(&lines, "gap").is_empty());
    let state = told(&lines, "state")[0];
    assert_eq!(
        state["groups"],
        json!({
            "S-R3F-BxW1M5cy": {"leader": null, "term": 2, "elections": 1, "first": 1, "last": 111,
                "commit": 111, "lacks": 0, "broken": 0},
            "_meta_": {"leader": "esFhDys3", "term": 1, "elections": 0, "first": 4, "last": 4,
                "commit": 4, "lacks": 0, "broken": 0},
        })
    );
}

/// Where candidates await votes.
const VOTES_1: &str = "$NRG.R.vvvvvvv1";
const VOTES_2: &str = "$NRG.R.vvvvvvv2";
const VOTES_3: &str = "$NRG.R.vvvvvvv3";
/// Where leaders await answers.
const ANSWERS: &str = "$NRG.R.aaaaaaaa";
/// Where somebody waits for what it lacks.
const CATCHUP: &str = "$NRG.CR.cccccccc";

/// A recording that is made up.
#[derive(Default)]
struct Made {
    text: String,
    us: u64,
}

impl Made {
    fn say(mut self, subject: &str, reply: &str, bytes: &[u8]) -> Self {
        self.us += 1000;
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let line = json!({"us": self.us, "subject": subject, "reply": reply, "hex": hex});
        self.text += &format!("{line}\n");
        self
    }

    /// A leader appends an entry in its term behind a term and index, or nothing if that is empty.
    fn append(self, leader: (&str, u64), behind: (u64, u64), commit: u64, entry: &str) -> Self {
        let bytes = append_entry((leader.0, leader.1, 0), behind, commit, entry);
        self.say(&format!("$NRG.AE.{GROUP}"), ANSWERS, &bytes)
    }

    /// Somebody asks for what it lacks, and gets this, from a leader of the last of the terms.
    fn feed(self, leader: (&str, u64, u64), behind: (u64, u64), entry: &str) -> Self {
        let (term, index, peer) = (Term::ZERO, Index::ZERO, PeerId::from_name("n3"));
        let lacks = AppendResponse { term, index, peer, success: false };
        let bytes = append_entry(leader, behind, 0, entry);
        self.say(ANSWERS, CATCHUP, &lacks.to_bytes()).say(CATCHUP, "", &bytes)
    }

    fn ask_votes(self, candidate: &str, term: u64, inbox: &str) -> Self {
        let request = VoteRequest {
            term: Term::new(term),
            last_term: Term::ZERO,
            last_index: Index::ZERO,
            candidate: PeerId::from_name(candidate),
        };
        self.say(&format!("$NRG.V.{GROUP}"), inbox, &request.to_bytes())
    }

    fn vote(self, voter: &str, term: u64, inbox: &str) -> Self {
        let (term, peer) = (Term::new(term), PeerId::from_name(voter));
        let vote = VoteResponse { term, peer, granted: true, empty: false };
        self.say(inbox, "", &vote.to_bytes())
    }

    /// Replays it.
    fn play(&self, more: &[&str]) -> Output {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("made.jsonl");
        std::fs::write(&path, &self.text).expect("written");
        replay(&path, more)
    }

    /// The rules that are broken in it, and the group in the end.
    fn judged(&self) -> (Vec<String>, Value) {
        let output = self.play(&["--json"]);
        let lines = lines(&output);
        let rules = told(&lines, "broken").into_iter();
        let rules: Vec<_> = rules.map(|one| one["rule"].as_str().expect("text").into()).collect();
        assert_eq!(output.status.code(), Some(i32::from(!rules.is_empty())), "{}", stderr(&output));
        let state = told(&lines, "state")[0]["groups"][GROUP].clone();
        assert_eq!(state["broken"], rules.len(), "{state}");
        (rules, state)
    }
}

fn append_entry(
    (leader, term, leader_term): (&str, u64, u64),
    (previous_term, previous): (u64, u64),
    commit: u64,
    entry: &str,
) -> Bytes {
    let mut builder = AppendEntryBuilder::new();
    assert!(entry.is_empty() || builder.push(EntryKind::Normal, entry.as_bytes()));
    builder.finish(
        PeerId::from_name(leader),
        Term::new(term),
        Index::new(commit),
        Term::new(previous_term),
        Index::new(previous),
        Term::new(leader_term),
    )
}

/// Two records of `n1`, the first of them committed.
fn begun() -> Made {
    let made = Made::default().ask_votes("n1", 1, VOTES_1).vote("n2", 1, VOTES_1);
    made.append(("n1", 1), (0, 0), 0, "a").append(("n1", 1), (1, 1), 1, "b")
}

#[test]
fn who_leads_and_how_far_the_log_is_comes_from_a_member_of_ours() {
    let (broken, state) = begun().judged();
    assert!(broken.is_empty());
    let leader = PeerId::from_name("n1").to_string();
    assert_eq!(
        state,
        json!({"leader": leader, "term": 1, "elections": 1, "first": 1, "last": 2, "commit": 1,
            "lacks": 0, "broken": 0})
    );
    // A leader that is silent for longer than an election takes leads no more.
    let mut made = begun();
    made.us += 60_000_000;
    let (_, state) = made.ask_votes("n2", 2, VOTES_2).judged();
    assert_eq!((&state["leader"], &state["term"]), (&Value::Null, &json!(2)));
}

#[test]
fn a_reader_that_has_read_enough_is_no_failure() {
    // More than is written at once.
    let made = (1..500).fold(Made::default(), |made, term| made.ask_votes("n1", term, VOTES_1));
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), &made.text).expect("written");
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let mut program = Command::new(env!("CARGO_BIN_EXE_jetwake"));
    let ended = program.arg("replay").arg(file.path()).stdout(writer).output();
    let ended = ended.expect("the program runs");
    assert!(ended.status.success() && ended.stderr.is_empty(), "{ended:?}");
}

#[test]
fn what_no_group_may_do_is_told() {
    let cases = [
        ("one_leader", begun().append(("n2", 1), (1, 2), 1, "c")),
        ("one_leader", begun().feed(("n2", 1, 1), (0, 0), "a")),
        ("one_vote", begun().ask_votes("n3", 1, VOTES_3).vote("n2", 1, VOTES_3)),
        ("one_vote", begun().ask_votes("n2", 1, VOTES_3)),
        ("commit_goes_on", begun().append(("n1", 1), (1, 2), 0, "")),
        ("same_entries", begun().append(("n1", 1), (1, 1), 1, "B")),
        ("same_entries", begun().feed(("n1", 1, 1), (1, 1), "B")),
        ("committed_stays", begun().append(("n2", 2), (0, 0), 0, "A")),
        ("committed_stays", begun().append(("n2", 2), (2, 1), 0, "")),
        (
            "committed_stays",
            begun().append(("n2", 2), (1, 2), 2, "c").feed(("n2", 2, 2), (0, 0), "A"),
        ),
        ("refused", begun().append(("n1", 1 << 40), (1, 2), 1, "")),
    ];
    for (rule, made) in cases {
        assert_eq!(made.judged().0, [rule], "{}", made.text);
    }
    let output = begun().append(("n2", 1), (1, 2), 1, "c").play(&[]);
    assert!(stdout(&output).contains("rule violation at line 5: "), "{}", stdout(&output));
    assert_eq!(stderr(&output), "error: found 1 invariant violation\n");
}

#[test]
fn what_may_happen_breaks_no_rule() {
    let cases = [
        // The second record was on no quorum's disks.
        begun().append(("n2", 2), (1, 1), 1, "B").append(("n2", 2), (2, 2), 2, ""),
        // Who was deposed has not heard of it.
        begun().append(("n2", 2), (1, 1), 1, "B").append(("n2", 2), (2, 2), 2, "").append(
            ("n1", 1),
            (1, 2),
            1,
            "c",
        ),
        begun().append(("n2", 2), (1, 1), 0, "B"),
        begun().feed(("n1", 1, 1), (0, 0), "a").feed(("n1", 1, 0), (1, 1), "b"),
        // It began with a record that was not committed.
        Made::default()
            .append(("n1", 5), (5, 100), 90, "")
            .append(("n2", 6), (5, 99), 99, "other")
            .append(("n2", 6), (6, 100), 100, ""),
    ];
    for made in cases {
        assert_eq!(made.judged().0, [""; 0], "{}", made.text);
    }
}

#[test]
fn what_is_not_in_a_recording_is_told() {
    let made = begun().append(("n1", 1), (1, 5), 4, "f").append(("n1", 1), (1, 6), 6, "");
    let (broken, state) = made.judged();
    assert!(broken.is_empty());
    assert_eq!(
        ["first", "last", "commit", "lacks"].map(|name| &state[name]),
        [1, 6, 6, 3],
        "{state}"
    );
    let output = made.play(&[]);
    assert!(
        stdout(&output).contains("records 3 to 5 are missing from the recording"),
        "{}",
        stdout(&output)
    );
    // In the gap another leader may have come, and other records.
    let unheard = begun().append(("n2", 2), (2, 5), 5, "").feed(("n2", 2, 2), (1, 1), "B");
    assert_eq!(unheard.judged().0, [""; 0]);
}

#[test]
fn groups_are_told_apart() {
    let output = replay(&golden(), &["--group", "_meta_"]);
    let text = stdout(&output);
    assert!(text.contains("\n_meta_ ") && !text.contains("\nS-R3F-BxW1M5cy "), "{text}");
}

/// Red when a name that is not spelt right looks like a group in which nothing happened.
#[test]
fn a_group_that_is_not_in_the_recording_is_named() {
    let output = replay(&golden(), &["--group", "_mta_"]);
    assert_eq!((output.status.code(), stdout(&output)), (Some(1), ""));
    assert_eq!(stderr(&output), "error: group _mta_: not found in the recording\n");
    let both = replay(&golden(), &["--group", "_mta_", "--group", "_meta_"]);
    assert_eq!(both.status.code(), Some(1));
    assert!(stdout(&both).contains("\n_meta_ "), "{}", stdout(&both));
}

#[test]
fn bad_input_is_named_with_its_line() {
    let mut late = begun();
    late.us = 0;
    let cases = [
        ("broken\n".to_owned(), "made.jsonl:1: not a recorded message"),
        (begun().text + "{}\n", "made.jsonl:5: not a recorded message: missing field `us`"),
        (
            late.append(("n1", 1), (1, 2), 1, "").text,
            "made.jsonl:5: the timestamp decreases from 4000",
        ),
    ];
    for (text, expected) in cases {
        let output = Made { text, us: 0 }.play(&[]);
        assert_eq!(output.status.code(), Some(1));
        assert!(stderr(&output).contains(expected), "{}", stderr(&output));
    }
    // Whoever killed the tap wants to know all the same.
    let mut cut = begun();
    cut.text.truncate(cut.text.len() - 9);
    let output = cut.play(&[]);
    assert!(output.status.success());
    assert!(stderr(&output).contains("made.jsonl:4: ends in the middle"), "{}", stderr(&output));
    assert!(stdout(&output).contains(GROUP));
}
