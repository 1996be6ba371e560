//! A stream's backup: an archive of entries inside an [S2 stream](super::s2_stream).
//!
//! The archive starts with `NATSARC1`. An entry is five varints (the name's length, a signed time,
//! a sequence, the header's length and the payload's length), then the name, header and payload.
//!
//! | Entry | Name | Payload |
//! |---|---|---|
//! | The stream's state | `state.json` | JSON, with the number of consumers |
//! | Each consumer | `consumers/` and its name | JSON of its `config` and `state` |
//! | Each message, in order | Its subject | Its payload |
//! | The end | Empty, and all numbers are zero | |
//!
//! jetwake adds the ids of removed messages that are still in the duplicate window, in S2 chunks that nats-server
//! skips. Each has `jetwake-ids`, and then ids as in a snapshot, by ascending sequences. It follows all
//! messages before its first id, and precedes the end of every later one. After the last message, each chunk
//! with `jetwake-schedules` has a further line of the schedules' state.
//!
//! The reader also takes the tar archive of a nats-server before 2.15.
//!
//! Upstream: `server/stream_backup.go` and `server/archive/archive.go`.

pub(super) mod reader;
mod tar;
pub(super) mod writer;

const MAGIC: &[u8] = b"NATSARC1";
const STATE: &str = "state.json";
const CONSUMERS: &str = "consumers/";
const IDS: &[u8] = b"jetwake-ids";
const SCHEDULES: &[u8] = b"jetwake-schedules";
