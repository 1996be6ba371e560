//! The private messages between nodes keep their bytes, because a cluster upgrades one node at a time.
//! The bytes are the named inputs in the fuzzer's corpus.

use std::path::Path;

use bytes::Bytes;
use jetwake::ids::{ByteCount, GroupName, Index, PeerId, Sequence, Term};
use jetwake::internals::wire::RecordRequest;
use jetwake::internals::wire::control::{
    Batch, Channel, ClientMessage, Control, Exchange, LineMark, Message, MetaRead, Notice, Pulse,
    Request, Resources, Server, SleepChange, Ticket, Transfer, Usage,
};
use jetwake::time::Time;

fn corpus(name: &str) -> Bytes {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus").join(name);
    std::fs::read(path).expect(name).into()
}

fn peer(letter: u8) -> PeerId {
    PeerId::from_wire([letter; 8]).expect("letters are a valid id")
}

fn assert_pinned(name: &str, control: Control) {
    let bytes = corpus(&format!("control/{name}"));
    assert_eq!(control.to_bytes(), bytes, "{name}");
    assert_eq!(Control::decode(control.channel(), &bytes), Ok(control), "{name}");
}

#[test]
fn each_channel_keeps_its_subject() {
    let subjects = [
        "SERVICE",
        "BACKUP",
        "SOURCE.AAAAAAAA",
        "META.READ",
        "SERVER",
        "PULSE.AAAAAAAA",
        "RECOVERY.AAAAAAAA",
    ];
    for (channel, end) in Channel::ALL.into_iter().zip(subjects) {
        let subject = format!("$JSC.{end}");
        assert_eq!(channel.subject(peer(b'A')).as_bytes(), subject.as_bytes());
        assert_eq!(Channel::of(subject.as_bytes()), Some(channel));
    }
    assert_eq!(["$JSC.SERVERS", "$JSC.SOURCE."].map(|it| Channel::of(it.as_bytes())), [None; 2]);
}

#[test]
fn the_steps_of_a_recovery_keep_their_bytes() {
    for step in ["Poll", "State", "Campaign", "Superseded", "Survey", "Stuck", "Confirm"] {
        let bytes = corpus(&format!("control/recovery_{}", step.to_lowercase()));
        let control = Control::decode(Channel::Recovery, &bytes).expect(step);
        assert!(format!("{control:?}").contains(&format!("RecoveryMessage({step}")), "{control:?}");
        assert_eq!(control.to_bytes(), bytes);
    }
}

#[test]
fn notices_keep_their_bytes() {
    let [subject, reply, header, payload] = ["s", "r", "h", "p"].map(Bytes::from);
    let message = ClientMessage { subject, reply, header, payload };
    for (name, notice) in [
        ("responding", Notice::Responding("r".into())),
        ("usage", Notice::Usage(Usage { bytes: [1, 2], requests: 3, errors: 4 })),
        ("disconnected", Notice::Disconnected),
        ("connected", Notice::Connected),
        ("publish", Notice::Publish(message.clone())),
        ("deliver", Notice::Deliver("t".into(), message)),
        ("ask_for_credit", Notice::AskForCredit("t".into())),
        ("credit", Notice::Credit("t".into())),
    ] {
        assert_pinned(&format!("service_{name}"), Control::Service(peer(b'A'), notice));
    }
}

#[test]
fn the_messages_of_backups_keep_their_bytes() {
    let (state, acked) = (Bytes::from("s"), vec![Sequence::new(4)]);
    for (name, transfer) in [
        ("renew", Transfer::Renew),
        ("create", Transfer::Create("{}".into())),
        ("finish", Transfer::Finish),
        ("cancel", Transfer::Cancel),
        ("refused", Transfer::Refused("w".into())),
        ("install", Transfer::Install { consumer: "C".into(), state: state.clone() }),
        ("installed", Transfer::Installed { consumer: "C".into() }),
        ("query", Transfer::Query { consumer: "C".into() }),
        ("state", Transfer::State { consumer: "C".into(), state, acked }),
    ] {
        let control = Control::Backup(peer(b'A'), "id".into(), "S".into(), transfer);
        assert_pinned(&format!("backup_{name}"), control);
    }
}

#[test]
fn the_messages_of_sources_keep_their_bytes() {
    let [from, through, last, committed] = [3, 4, 5, 6].map(Sequence::new);
    let ticket = Ticket { group: 1, link: 2, from };
    let request = Request {
        ticket,
        account: "$G".into(),
        stream: "O".into(),
        identity: "i".into(),
        start_time: Some(4),
        filters: vec!["f".into()],
        max_bytes: 5,
        holder: ("M".into(), "O".into()),
        committed,
        newest: Some((committed, 7)),
    };
    let [subject, header, payload] = ["s", "h", "p"].map(Bytes::from);
    let message =
        Message { sequence: through, time: Time::from_nanos(5), subject, header, payload };
    for (name, exchange, messages) in [
        ("request", Exchange::Request(request), vec![]),
        ("batch", Exchange::Batch(Batch { ticket, through, last, pending: 6 }), vec![message]),
        ("unavailable", Exchange::Unavailable(ticket, Some("w".into())), vec![]),
        ("identity", Exchange::Identity(ticket, "i".into()), vec![]),
    ] {
        assert_pinned(&format!("source_{name}"), Control::Source(peer(b'A'), exchange, messages));
    }
}

#[test]
fn reads_and_reports_for_the_meta_group_keep_their_bytes() {
    let read = |step| Control::MetaRead(peer(b'A'), peer(b'B'), step);
    assert_pinned("meta_read_request", read(MetaRead::Request { nonce: 1 }));
    assert_pinned("meta_read_response", read(MetaRead::Response { nonce: 1, applied: 2 }));
    let [memory, disk] = [1, 2].map(ByteCount::new);
    let resources = Some(Resources { memory, disk, replicated_assets: 3 });
    let (name, cluster, tags) = ("n1".into(), "C".into(), vec!["t".into()]);
    assert_pinned(
        "server",
        Control::Server(Server { name, cluster, offline: false, tags, resources }),
    );
}

#[test]
fn a_pulse_keeps_its_bytes() {
    let change = |asleep_at| SleepChange { group: GroupName::new("g").expect("valid"), asleep_at };
    let changes = vec![change(Some((Term::new(5), Index::new(6)))), change(None)];
    let pulse = Pulse { session: 1, echo: 2, received: 3, first: 4, changes };
    assert_pinned("pulse", Control::Pulse(peer(b'A'), pulse.clone()));
    let longer = corpus("control/pulse_with_vitals");
    let control = Control::decode(Channel::Pulse, &longer).expect("vitals");
    assert!(format!("{control:?}").contains("unfit: Some(FullDisk), latency: Some(7ns)"));
    assert_pinned("pulse_with_vitals", control);
    // The previous release decodes it in this way.
    assert_eq!(postcard::from_bytes(&longer), Ok((peer(b'A'), pulse)));
}

#[test]
fn a_numbered_notice_begins_with_the_bytes_of_the_previous_release() {
    let notice = Notice::Loop(ClientMessage { subject: "t".into(), ..ClientMessage::default() });
    let plain = Control::Service(peer(b'A'), notice.clone()).to_bytes();
    assert!(corpus("control/service_line").starts_with(&plain));
    let mark = LineMark { line: 1, position: Some(2) };
    assert_pinned("service_line", Control::Line(peer(b'A'), notice, mark));
}

#[test]
fn a_record_request_keeps_its_bytes() {
    let [index, anchor_index] = [1, 2].map(Index::new);
    let request =
        RecordRequest { sender: peer(b'A'), index, anchor_index, anchor_term: Term::new(3) };
    assert_eq!(request.to_bytes(), corpus("record_request/request"));
}

#[test]
fn the_messages_about_lost_parts_keep_their_bytes() {
    use jetwake::internals::wire::resend::{Delivery, Echo, Poll, Resend, Span};
    let poll = Poll { sent: 7, time: 8 };
    let delivery = Delivery { poll, received: 9, at: 10, polled_at: 11 };
    let (echo, missing) = (Echo { time: 1, asked: 2 }, vec![Span { first: 3, last: 4 }]);
    for (name, message) in [
        ("request", Resend::Request { sender: peer(b'A'), echo, missing, has_heard: true }),
        ("marker", Resend::Marker { echo, sent: 5 }),
        ("unknown", Resend::Unknown),
        ("complete", Resend::Complete),
        ("refusal", Resend::Refusal { at: 6, why: "why".into() }),
        ("poll", Resend::Poll(poll)),
        ("delivered", Resend::Delivered { sender: peer(b'A'), delivery }),
    ] {
        assert_eq!(message.to_bytes(), corpus(&format!("resend/{name}")));
    }
}
