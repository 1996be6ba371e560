//! `jetwake replay` on a tap's recordings: of a real cluster, and of clusters that violate Raft.

use std::path::Path;

use bytes::Bytes;
use jetwake::ids::{Index, PeerId, Term};
use jetwake::wire::{AppendEntryBuilder, AppendResponse, EntryKind, VoteRequest, VoteResponse};
use serde_json::{Value, json};

use crate::support::{
    Ended, Run, assert_contains, assert_succeeds_unread, golden, hex, jetwake, json_lines, tempdir,
    utf8,
};

/// The group of the synthetic recordings.
const GROUP: &str = "S-R3F-abcdefgh";

fn replay(path: &Path, flags: &[&str]) -> Ended {
    jetwake(&["replay"]).arg(path).args(flags).run()
}

/// The values of the JSON lines that have this key.
fn reported(output: &Ended, key: &str) -> Vec<Value> {
    json_lines(&output.stdout).iter().filter_map(|line| line.get(key).cloned()).collect()
}

#[test]
fn a_real_cluster_violates_no_rule() {
    let output = replay(&golden("trace.jsonl"), &["--json"]);
    output.succeeds();
    assert!(reported(&output, "broken").is_empty() && reported(&output, "gap").is_empty());
    assert_eq!(
        reported(&output, "state")[0]["groups"],
        json!({
            "S-R3F-BxW1M5cy": {"leader": null, "term": 2, "elections": 1, "first": 1, "last": 111,
                "commit": 111, "lacks": 0, "broken": 0},
            "_meta_": {"leader": "esFhDys3", "term": 1, "elections": 0, "first": 4, "last": 4,
                "commit": 4, "lacks": 0, "broken": 0},
        })
    );
}

/// The inboxes of the candidates.
const VOTES_1: &str = "$NRG.R.vvvvvvv1";
const VOTES_2: &str = "$NRG.R.vvvvvvv2";
const VOTES_3: &str = "$NRG.R.vvvvvvv3";
/// The inbox of the leaders.
const ANSWERS: &str = "$NRG.R.aaaaaaaa";
/// The inbox of a follower that catches up.
const CATCHUP: &str = "$NRG.CR.cccccccc";

/// A synthetic recording.
#[derive(Default)]
struct Made {
    text: String,
    us: u64,
}

impl Made {
    fn say(mut self, subject: &str, reply: &str, bytes: &[u8]) -> Self {
        self.us += 1000;
        let line = json!({"us": self.us, "subject": subject, "reply": reply, "hex": hex(bytes)});
        self.text += &format!("{line}\n");
        self
    }

    /// A leader appends an entry in its term, after a term and index. An empty one is a heartbeat.
    fn append(self, leader: (&str, u64), after: (u64, u64), commit: u64, entry: &str) -> Self {
        let bytes = append_entry((leader.0, leader.1, 0), after, commit, entry);
        self.say(&format!("$NRG.AE.{GROUP}"), ANSWERS, &bytes)
    }

    /// A follower requests a catchup and receives this record. The last term is the leader's own.
    fn feed(self, leader: (&str, u64, u64), after: (u64, u64), entry: &str) -> Self {
        let (term, index, peer) = (Term::ZERO, Index::ZERO, PeerId::from_name("n3"));
        let request = AppendResponse { term, index, peer, success: false };
        let bytes = append_entry(leader, after, 0, entry);
        self.say(ANSWERS, CATCHUP, &request.to_bytes()).say(CATCHUP, "", &bytes)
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
    fn play(&self, more: &[&str]) -> Ended {
        let dir = tempdir();
        let path = dir.path().join("made.jsonl");
        std::fs::write(&path, &self.text).expect("written");
        replay(&path, more)
    }

    /// The rules that it violates, and the group's final state.
    fn judged(&self) -> (Vec<String>, Value) {
        let output = self.play(&["--json"]);
        let rules = reported(&output, "broken").into_iter();
        let rules: Vec<_> = rules.map(|one| one["rule"].as_str().expect("text").into()).collect();
        assert_eq!(output.code, Some(i32::from(!rules.is_empty())), "{}", output.stderr);
        let state = reported(&output, "state")[0]["groups"][GROUP].take();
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
fn the_leader_and_the_log_come_from_an_observing_member() {
    let (broken, state) = begun().judged();
    assert!(broken.is_empty());
    let leader = PeerId::from_name("n1").to_string();
    assert_eq!(
        state,
        json!({"leader": leader, "term": 1, "elections": 1, "first": 1, "last": 2, "commit": 1,
            "lacks": 0, "broken": 0})
    );
    // A leader that is silent for longer than the election timeout no longer counts as one.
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
    assert_succeeds_unread(&["replay", utf8(file.path())]);
}

#[test]
fn each_violation_is_reported() {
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
    assert_contains(&output.stdout, "rule violation at line 5: ");
    assert_eq!(output.stderr, "error: found 1 invariant violation\n");
}

#[test]
fn legal_histories_violate_no_rule() {
    // The second record was not on a quorum.
    let replaced = || begun().append(("n2", 2), (1, 1), 1, "B").append(("n2", 2), (2, 2), 2, "");
    let cases = [
        replaced(),
        // The deposed leader does not know that yet.
        replaced().append(("n1", 1), (1, 2), 1, "c"),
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
fn gaps_in_a_recording_are_reported() {
    let made = begun().append(("n1", 1), (1, 5), 4, "f").append(("n1", 1), (1, 6), 6, "");
    let (broken, state) = made.judged();
    assert!(broken.is_empty());
    assert_eq!(
        ["first", "last", "commit", "lacks"].map(|key| &state[key]),
        [1, 6, 6, 3],
        "{state}"
    );
    assert_contains(made.play(&[]).stdout, "records 3 to 5 are missing from the recording");
    // In the gap another leader may have come, and other records.
    let unheard = begun().append(("n2", 2), (2, 5), 5, "").feed(("n2", 2, 2), (1, 1), "B");
    assert_eq!(unheard.judged().0, [""; 0]);
}

#[test]
fn a_group_is_selected_by_its_name() {
    let text = replay(&golden("trace.jsonl"), &["--group", "_meta_"]).stdout;
    assert!(text.contains("\n_meta_ ") && !text.contains("\nS-R3F-BxW1M5cy "), "{text}");
}

/// Fails if a misspelled name looks like an idle group.
#[test]
fn a_group_that_is_not_in_the_recording_is_named() {
    let output = replay(&golden("trace.jsonl"), &["--group", "_mta_"]);
    assert_eq!((output.code, &*output.stdout), (Some(1), ""));
    assert_eq!(output.stderr, "error: group _mta_: not found in the recording\n");
    let both = replay(&golden("trace.jsonl"), &["--group", "_mta_", "--group", "_meta_"]);
    assert_eq!(both.code, Some(1));
    assert_contains(&both.stdout, "\n_meta_ ");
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
        Made { text, us: 0 }.play(&[]).fails(1, expected);
    }
    // The recording of a killed tap is still replayed.
    let mut cut = begun();
    cut.text.truncate(cut.text.len() - 9);
    let output = cut.play(&[]);
    assert_contains(output.succeeds(), GROUP);
    assert_contains(output.stderr, "made.jsonl:4: ends in the middle");
}
