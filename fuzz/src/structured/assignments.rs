//! Checks of what the meta group assigns.

use arbitrary::{Result, Unstructured};
use jetwake::wire::{
    AssignmentReport, ClientInfo, ConfigureStream, ConsumerAssignment, ConsumerChange, LetGo,
    MetaSnapshot, MetaStream, RaftGroup, StreamAssignment, StreamChange, StreamConfig,
};

use super::answers::stream_state;
use super::configurations::{self, consumer_config, storage};
use super::consumers;
use super::values::{index, list, maybe, number, peer, signed, term, text, time};
use super::{returns, returns_json};

/// A group that a stream or consumer may be assigned to.
fn group(u: &mut Unstructured<'_>) -> Result<RaftGroup> {
    Ok(RaftGroup {
        name: text(u)?,
        peers: list(u, peer)?,
        storage: storage(u)?,
        cluster: text(u)?,
        preferred: maybe(u, peer)?,
        scale_up: u.arbitrary()?,
        ..changed_group(u)?
    })
}

/// What servers of our kind write down besides.
fn changed_group(u: &mut Unstructured<'_>) -> Result<RaftGroup> {
    let let_go = LetGo { peers: list(u, peer)?, term: term(u)?, index: index(u)? };
    let (resizes, updates, founders) = (number(u)?, number(u)?, list(u, peer)?);
    Ok(RaftGroup { resizes, updates, founders, let_go, ..RaftGroup::default() })
}

/// Who asked, without credentials, which are not passed on.
pub(super) fn client(u: &mut Unstructured<'_>) -> Result<ClientInfo> {
    Ok(ClientInfo {
        start: maybe(u, time)?,
        id: number(u)?,
        round_trip: signed(u)?,
        alternates: list(u, text)?,
        ..lasting(u)?
    })
}

/// What a snapshot keeps of who asked.
fn lasting(u: &mut Unstructured<'_>) -> Result<ClientInfo> {
    let (account, service, cluster) = (text(u)?, text(u)?, text(u)?);
    Ok(ClientInfo { account, service, cluster, ..ClientInfo::default() })
}

/// The configuration of an assigned stream: a mirror has no duplicate window, whatever is written.
fn stream_config(u: &mut Unstructured<'_>) -> Result<StreamConfig> {
    let config = configurations::stream_config(u)?;
    let duplicate_window = if config.mirror.is_some() { 0 } else { config.duplicate_window };
    Ok(StreamConfig { duplicate_window, ..config })
}

/// A stream's assignment put in must come out, whatever the entry does.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn stream_assignment(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let assignment = StreamAssignment {
        client: maybe(u, client)?,
        created: time(u)?,
        group: group(u)?,
        sync: text(u)?,
        subject: text(u)?,
        reply: text(u)?,
        restore: maybe(u, stream_state)?,
        config: stream_config(u)?,
        ..StreamAssignment::default()
    };
    use StreamChange::{Assign, Remove, Resized, Update};
    for change in [Assign, Update, Remove, Resized] {
        let bytes = assignment.to_bytes(change);
        assert_eq!(bytes.len(), assignment.encoded_len(change));
        returns_json(&assignment, &bytes, StreamAssignment::decode);
    }
    Ok(())
}

/// A consumer's assignment put in must come out, whatever the entry does, compressed or not.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn consumer_assignment(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let assignment = ConsumerAssignment {
        client: maybe(u, client)?,
        created: time(u)?,
        name: text(u)?,
        stream: text(u)?,
        group: group(u)?,
        subject: text(u)?,
        reply: text(u)?,
        config: consumer_config(u)?,
        state: maybe(u, consumers::state)?.map(Into::into),
        ..ConsumerAssignment::default()
    };
    use ConsumerChange::{Assign, Remove, Resized};
    for change in [Assign, Remove, Resized] {
        let bytes = assignment.to_bytes(change);
        assert_eq!(bytes.len(), assignment.encoded_len(change));
        returns_json(&assignment, &bytes, ConsumerAssignment::decode);
    }
    returns(&assignment, &assignment.encode_assign_compressed(), ConsumerAssignment::decode);
    Ok(())
}

/// What a server tells of a stream or consumer must come out as it was put in.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn assignment_report(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let (account, stream, consumer) = (text(u)?, text(u)?, maybe(u, text)?);
    let report = AssignmentReport { account, stream, consumer, ..AssignmentReport::default() };
    returns_json(&report, &report.to_bytes(), AssignmentReport::decode);
    Ok(())
}

/// All that is assigned must come out as it was put in.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn meta_snapshot(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let snapshot = MetaSnapshot { streams: list(u, meta_stream)? };
    let bytes = snapshot.encode().expect("far below 4 GiB");
    returns(&snapshot, &bytes, MetaSnapshot::decode);
    Ok(())
}

fn meta_stream(u: &mut Unstructured<'_>) -> Result<MetaStream> {
    let stream = StreamAssignment {
        client: Some(lasting(u)?),
        created: time(u)?,
        group: group(u)?,
        sync: text(u)?,
        config: stream_config(u)?,
        ..StreamAssignment::default()
    };
    let mut consumers: Vec<_> = list(u, meta_consumer)?;
    for consumer in &mut consumers {
        // Servers before 2.11 do not write it.
        if consumer.stream.is_empty() {
            consumer.stream.clone_from(&stream.config.name);
        }
    }
    Ok(MetaStream { stream, consumers })
}

fn meta_consumer(u: &mut Unstructured<'_>) -> Result<ConsumerAssignment> {
    Ok(ConsumerAssignment {
        client: Some(lasting(u)?),
        created: time(u)?,
        name: text(u)?,
        stream: text(u)?,
        group: group(u)?,
        config: consumer_config(u)?,
        state: maybe(u, consumers::state)?.map(Into::into),
        ..ConsumerAssignment::default()
    })
}

/// How a stream is from an entry on must come out as it was put in.
///
/// # Errors
/// If the input has too few bytes to make a value of.
pub fn configure_stream(input: &[u8]) -> Result<()> {
    let u = &mut Unstructured::new(input);
    let entry = ConfigureStream { updates: number(u)?, config: configurations::stream_config(u)? };
    let bytes = entry.to_bytes();
    returns_json(&entry, &bytes, ConfigureStream::decode);
    // Formats without names, such as our files, carry every field as well.
    let binary = postcard::to_allocvec(&entry.config).expect("it fits memory");
    assert_eq!(postcard::from_bytes(&binary), Ok(entry.config));
    // A snapshot may begin with it.
    let state = b"and a state";
    let split = ConfigureStream::split(&[&bytes[..], state].concat().into());
    assert_eq!(split, (Some(bytes), state[..].into()));
    Ok(())
}
