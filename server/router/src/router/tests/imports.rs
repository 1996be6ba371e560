//! Imports and mappings. The account `A` exports, and `B` and `CORE` import.

use std::collections::BTreeMap;
use std::time::Duration;

use jetwake::command::ClientCommand;
use jetwake::event::{ClientEvent, ClientMessage};

use super::{At, Mesh, NOW, message};
use crate::SharingKind::{Service, Stream};
use crate::envelope::RoutingSubject;
use crate::{
    AccountSubjects, Destination, Export, Import, Limits, Mapping, ResponseType, Sharing,
    SharingKind, User,
};

pub(super) const NEXT: &str = "$JS.API.CONSUMER.MSG.NEXT.S.C";

/// The subjects of all accounts.
#[derive(Default)]
pub(super) struct Subjects(BTreeMap<String, AccountSubjects>);

impl Subjects {
    pub(super) fn of(&mut self, account: &str) -> &mut AccountSubjects {
        self.0.entry(account.into()).or_default()
    }

    /// Has an account export a subject, and another import it under the name `to`.
    pub(super) fn link(
        &mut self,
        kind: SharingKind,
        [exporter, subject]: [&str; 2],
        [importer, to]: [&str; 2],
    ) -> &mut Export {
        let import = Import { to: Some(to.into()), ..Import::new(kind, exporter, subject) };
        self.of(importer).imports.push(import);
        self.of(exporter).exports.push(Export::new(kind, subject));
        self.of(exporter).exports.last_mut().unwrap()
    }

    pub(super) fn one(kind: SharingKind, subject: &str, to: &str) -> Self {
        let mut this = Self::default();
        this.link(kind, ["A", subject], ["B", to]);
        this
    }

    /// `B` has `A`'s JetStream API under the prefix `a`.
    fn api() -> Self {
        let mut this = Self::default();
        this.link(Service, ["A", "$JS.API.>"], ["B", "a.>"]).response_type = ResponseType::Stream;
        this
    }
}

impl Mesh {
    pub(super) fn sharing(subjects: &Subjects) -> Self {
        let mut mesh = Self::new(2, &Limits::default(), true);
        mesh.share(subjects);
        mesh
    }

    pub(super) fn share(&mut self, subjects: &Subjects) {
        let sharing = Sharing::new(&subjects.0, "$SYS").unwrap();
        self.routers.iter_mut().for_each(|router| router.set_sharing(&sharing));
        self.settle();
    }

    /// A client of an account, which has sent these operations.
    pub(super) fn member(&mut self, at: usize, account: &str, first: &str) -> At {
        let client = self.login(at, &User { account: account.into(), ..User::default() });
        assert_eq!(self.say(client, first), "");
        client
    }

    /// The reply subject of the one request that a client has received.
    pub(super) fn reply_of(&mut self, service: At) -> String {
        let request = self.read(service);
        let reply = request.split(' ').nth(3).expect(&request);
        assert!(reply.starts_with("_R_."), "{request}");
        reply.into()
    }

    pub(super) fn number(&self, at: usize, account: &str) -> u32 {
        self.routers[at].identity().accounts.iter().position(|name| name == account).unwrap() as u32
            + 1
    }

    pub(super) fn node_does(&mut self, at: usize, account: &str, command: ClientCommand) {
        self.perform(at, &ClientCommand::ForAccount(self.number(at, account), command.into()));
    }

    fn node_listens(&mut self, at: usize, account: &str, subject: &'static str) {
        self.node_does(
            at,
            account,
            ClientCommand::Subscribe { subject: subject.into(), queue: "".into() },
        );
    }

    fn node_events(&mut self, at: usize, account: &str) -> Vec<ClientEvent> {
        let number = self.number(at, account);
        std::iter::from_fn(|| self.routers[at].node_event(number)).collect()
    }

    fn node_requests(&mut self, at: usize, account: &str) -> Vec<ClientMessage> {
        let events = self.node_events(at, account).into_iter();
        events
            .filter_map(|event| {
                if let ClientEvent::Message(message) = event { Some(message) } else { None }
            })
            .collect()
    }

    /// The changes of interest and congestion that a node has been told of, as `+subject` and `-subject`.
    fn node_news(&mut self, at: usize, account: &str) -> Vec<String> {
        let describe = |event| match event {
            ClientEvent::Interest { subject, present, .. } => {
                Some((if present { "+" } else { "-" }, subject))
            }
            ClientEvent::InterestCongested { subject, congested, .. } => {
                Some((if congested { "slow " } else { "fast " }, subject))
            }
            _ => None,
        };
        let news = self.node_events(at, account).into_iter().filter_map(describe);
        news.map(|(sign, subject)| format!("{sign}{}", subject.escape_ascii())).collect()
    }
}

fn delivery(to: &str, payload: usize) -> ClientCommand {
    let message = ClientMessage {
        reply: "$JS.ACK.S.C.1.1.1.1.0".into(),
        payload: vec![b'x'; payload].into(),
        ..message(b"stored")
    };
    ClientCommand::Deliver { to: to.to_owned().into(), queue: "".into(), message }
}

#[test]
fn a_stream_reaches_its_importers_in_one_step_and_nothing_goes_back() {
    let mut subjects = Subjects::one(Stream, "s.*", "from.a.*");
    subjects.link(Stream, ["B", "from.>"], ["CORE", "from.>"]);
    let mut mesh = Mesh::sharing(&subjects);
    let [own, near, far, next] = [(0, "A"), (0, "B"), (1, "B"), (1, "CORE")]
        .map(|(at, account)| mesh.member(at, account, "SUB > 1|"));
    assert_eq!(mesh.say(own, "PUB s.1 1|x|PUB t 0||"), "MSG s.1 1 1|x|MSG t 1 0||");
    assert_eq!(
        [near, far, next].map(|client| mesh.read(client)),
        ["MSG from.a.1 1 1|x|", "MSG from.a.1 1 1|x|", ""]
    );
    mesh.say(far, "PUB from.a.2 0||");
    assert_eq!([own, next].map(|client| mesh.read(client)), ["", "MSG from.a.2 1 0||"]);
}

#[test]
fn a_service_responds_only_as_often_and_as_long_as_its_export_allows() {
    let second = Duration::from_secs(1);
    // The responses, each with the seconds since the request and its payload, and those that arrive.
    type Responses = &'static [(u32, &'static str)];
    let cases: [(ResponseType, Responses, &str); 4] = [
        (ResponseType::Single, &[(0, "1"), (0, "2")], "MSG r 1 1|1|"),
        (ResponseType::Single, &[(5, "1")], ""),
        (ResponseType::Stream, &[(4, "1"), (8, "2"), (13, "3")], "MSG r 1 1|1|MSG r 1 1|2|"),
        (ResponseType::Stream, &[(0, "1"), (0, ""), (0, "3")], "MSG r 1 1|1|MSG r 1 0||"),
    ];
    for (response_type, responses, expected) in cases {
        let mut subjects = Subjects::default();
        let export = subjects.link(Service, ["A", "v"], ["B", "w"]);
        (export.response_type, export.response_threshold) = (response_type, second * 5);
        let mut mesh = Mesh::sharing(&subjects);
        let service = mesh.member(0, "A", "SUB v 1|");
        let client = mesh.member(0, "B", "SUB r 1|PUB w r 0||");
        let reply = mesh.reply_of(service);
        for (after, payload) in responses {
            let text = format!("PUB {reply} {}\r\n{payload}\r\n", payload.len());
            mesh.routers[0].receive(NOW + second * *after, service.1, text.as_bytes());
        }
        assert_eq!(mesh.read(client), expected, "{responses:?}");
        mesh.routers[0].expire(NOW + second * 20);
        assert_eq!(mesh.routers[0].replies.bytes(), 0);
    }
}

#[test]
fn only_the_service_can_respond_and_a_reload_that_keeps_the_import_leaves_that_open() {
    let mut subjects = Subjects::one(Service, "v", "w");
    subjects.link(Service, ["CORE", "x"], ["B", "x"]);
    let mut mesh = Mesh::sharing(&subjects);
    let (service, other) = (mesh.member(1, "A", "SUB v 1|"), mesh.member(1, "CORE", ""));
    let forged = "NATS/1.0|Nats-Request-Info: {}||";
    let length = forged.replace('|', "\r\n").len();
    let client = mesh.member(0, "B", &format!("SUB r 1|HPUB w r {length} {length}|{forged}|"));
    let request = mesh.read(service);
    assert!(request.contains(r#"|NATS/1.0|Nats-Request-Info: {"acc":"B"}||"#), "{request}");
    let reply = request.split(' ').nth(3).unwrap();
    let (prefix, id) = reply.rsplit_once('.').unwrap();
    let guessed = format!("{prefix}.{}{}", if id.starts_with('0') { 1 } else { 0 }, &id[1..]);
    mesh.say(other, &format!("PUB {reply} 0||"));
    mesh.say(service, &format!("PUB {guessed} 0||PUB r 0||"));
    assert_eq!(mesh.read(client), "");

    mesh.share(&Subjects::one(Service, "v", "w"));
    mesh.say(service, &format!("PUB {reply} 2|ok|"));
    assert_eq!(mesh.read(client), "MSG r 1 2|ok|");
    mesh.share(&Subjects::default());
    assert!(mesh.say(client, "PUB w r 0||").contains("NATS/1.0 503"));
}

#[test]
fn a_request_and_its_response_pass_a_chain_of_accounts() {
    let mut subjects = Subjects::one(Service, "v.*", "w.*");
    subjects.link(Service, ["B", "w.*"], ["CORE", "x.*"]);
    let mut mesh = Mesh::sharing(&subjects);
    let client = mesh.member(0, "CORE", "SUB r 1|");
    assert!(mesh.say(client, "PUB x.1 r 0||").contains("503|Nats-Subject: x.1|"));
    assert_eq!(mesh.routers[0].replies.bytes(), 0);
    let service = mesh.member(1, "A", "SUB v.1 1|");
    mesh.say(client, "PUB x.1 r 0||");
    let reply = mesh.reply_of(service);
    mesh.say(service, &format!("PUB {reply} 2|ok|"));
    assert_eq!((&*mesh.read(client), mesh.routers[0].replies.bytes()), ("MSG r 1 2|ok|", 0));
}

#[test]
fn unanswered_requests_take_limited_memory_and_the_newest_stay_open() {
    let mut mesh = Mesh::sharing(&Subjects::one(Service, "v", "v"));
    let (service, client) = (mesh.member(0, "A", "SUB v 1|"), mesh.member(0, "B", "SUB r 1|"));
    let requests = format!("PUB v {} 0\r\n\r\n", "r".repeat(4000)).repeat(1000);
    for _ in 0..20 {
        mesh.routers[0].receive(NOW, client.1, requests.as_bytes());
        mesh.take(service);
    }
    assert!((60 << 20..=64 << 20).contains(&mesh.routers[0].replies.bytes()));
    mesh.say(client, "PUB v r 0||");
    let reply = mesh.reply_of(service);
    mesh.say(service, &format!("PUB {reply} 0||"));
    assert_eq!(mesh.read(client), "MSG r 1 0||");
}

#[test]
fn a_push_consumer_sees_the_importers_reader_come_slow_down_and_go() {
    // The account `CORE` has no JetStream.
    for (at, importer) in [(0, "B"), (1, "B"), (1, "CORE")] {
        let mut subjects = Subjects::default();
        subjects.link(Stream, ["A", "d.*"], [importer, "in.*"]);
        let mut mesh = Mesh::sharing(&subjects);
        let reader = mesh.member(at, importer, "SUB in.1 1|SUB other 2|");
        assert_eq!(mesh.node_news(0, "A"), ["+d.1"]);
        mesh.node_does(0, "A", delivery("d.1", 1));
        assert_eq!(mesh.read(reader), "MSG stored 1 $JS.ACK.S.C.1.1.1.1.0 1|x|");
        mesh.share(&subjects);
        (0..10).for_each(|_| mesh.node_does(0, "A", delivery("d.1", 1 << 20)));
        assert_eq!(mesh.node_news(0, "A"), ["slow d.1"], "{importer} on {at}");
        mesh.take(reader);
        mesh.say(reader, "UNSUB 1|");
        assert_eq!(mesh.node_news(0, "A"), ["fast d.1", "-d.1"]);
        mesh.say(reader, "SUB > 3|");
        mesh.share(&Subjects::default());
        assert_eq!(mesh.node_news(0, "A"), ["+d.*", "-d.*"]);
    }
}

#[test]
fn a_pull_consumer_sees_the_importers_client_slow_down_and_go() {
    for at in [0, 1] {
        let mut mesh = Mesh::sharing(&Subjects::api());
        mesh.node_listens(0, "A", NEXT);
        let pull = "PUB a.CONSUMER.MSG.NEXT.S.C in.1 0||";
        let reader = mesh.member(at, "B", &format!("SUB in.* 1|{pull}{pull}"));
        let [first, second] = &mesh.node_requests(0, "A")[..] else { panic!("two pulls") };
        assert_eq!(first.reply, second.reply);
        let inbox = str::from_utf8(&first.reply).unwrap();
        (0..10).for_each(|_| mesh.node_does(0, "A", delivery(inbox, 1 << 20)));
        assert_eq!(mesh.node_news(0, "A"), [format!("slow {inbox}")]);
        assert!(mesh.take(reader).starts_with(b"MSG stored 1 $JS.ACK.S.C.1.1.1.1.0 "));
        mesh.say(reader, "UNSUB 1|");
        assert_eq!(mesh.node_news(0, "A"), [format!("fast {inbox}"), format!("-{inbox}")]);
    }
}

#[test]
fn a_pull_outlasts_a_delivery_that_is_empty_and_that_its_client_may_not_see() {
    let mut chained = Subjects::api();
    chained.link(Service, ["B", "a.CONSUMER.MSG.NEXT.S.C"], ["CORE", "next"]).response_type =
        ResponseType::Stream;
    let mut renamed = Subjects::default();
    renamed.link(Service, ["A", NEXT], ["B", "next"]).response_type = ResponseType::Stream;
    renamed.link(Service, ["B", "next"], ["CORE", "next"]).response_type = ResponseType::Stream;
    for (subjects, account) in [(&renamed, "B"), (&renamed, "CORE"), (&chained, "CORE")] {
        let mut mesh = Mesh::sharing(subjects);
        mesh.node_listens(0, "A", NEXT);
        let mut user = User { account: account.into(), ..User::default() };
        user.permissions.subscribe.deny = vec!["hidden".into()];
        let reader = mesh.login(1, &user);
        mesh.say(reader, "SUB in 1|PUB next in 1|2|");
        let inbox = mesh.node_requests(0, "A").remove(0).reply;
        for stored in [&b"hidden"[..], b"open"] {
            let message =
                ClientMessage { reply: "$JS.ACK.S.C.1.1.1.1.0".into(), ..message(stored) };
            let delivery = ClientCommand::Deliver { to: inbox.clone(), queue: "".into(), message };
            mesh.node_does(0, "A", delivery);
        }
        let got = mesh.read(reader);
        assert!(got.starts_with("MSG open 1 "), "{account}: {got}");
    }
}

#[test]
fn a_consumer_sees_no_reader_for_a_pull_whose_client_has_none() {
    let mut chained = Subjects::api();
    chained.link(Service, ["B", "a.>"], ["CORE", "b.>"]).response_type = ResponseType::Stream;
    let mut with_acks = Subjects::api();
    with_acks.link(Service, ["A", "$JS.ACK.>"], ["B", "$JS.ACK.>"]);
    for (subjects, account, pull) in [
        (&Subjects::api(), "B", "PUB a.CONSUMER.MSG.NEXT.S.C in 0||"),
        (&chained, "CORE", "PUB b.CONSUMER.MSG.NEXT.S.C in 0||"),
        (&with_acks, "B", "PUB $JS.ACK.S.C.1.1.1.1.0 in 4|+NXT|"),
    ] {
        let mut mesh = Mesh::sharing(subjects);
        for subject in [NEXT, "$JS.ACK.S.C.>"] {
            mesh.node_listens(0, "A", subject);
        }
        let has_reader = |mesh: &Mesh, inbox: &[u8]| {
            let (router, mut found) = (&mesh.routers[0], Vec::new());
            router.table.matching(
                router.accounts.configured("A").unwrap(),
                RoutingSubject(inbox),
                &mut found,
            );
            found.iter().any(|entry| router.table.entries[*entry].has_clients())
        };
        let reader = mesh.member(1, account, &format!("{pull}SUB in 1|{pull}"));
        let [unheard, heard] = &mesh.node_requests(0, "A")[..] else { panic!("two pulls") };
        assert!(!has_reader(&mesh, &unheard.reply) && has_reader(&mesh, &heard.reply), "{pull}");
        mesh.say(reader, "UNSUB 1|");
        assert!(!has_reader(&mesh, &heard.reply), "{pull}");
    }
}

#[test]
fn a_removed_account_gets_no_response_when_it_returns() {
    let mut mesh = Mesh::sharing(&Subjects::one(Service, "q", "q"));
    let service = mesh.member(0, "A", "SUB q 1|");
    mesh.member(1, "B", "SUB in 1|PUB q in 0||");
    let reply = mesh.reply_of(service);
    let identity = mesh.routers[1].identity().clone();
    let without = identity.accounts.iter().filter(|name| *name != "B").cloned().collect();
    for accounts in [without, identity.accounts] {
        mesh.routers[1].set_accounts(accounts, identity.accounts_without_jetstream.clone());
    }
    let new = mesh.member(1, "B", "SUB in 1|");
    mesh.say(service, &format!("PUB {reply} 1|x|"));
    assert_eq!(mesh.read(new), "");
}

#[test]
fn a_mirror_gets_a_delivery_as_over_a_leaf_connection() {
    let mut mesh = Mesh::sharing(&Subjects::one(Stream, "d.*", "d.*"));
    mesh.node_listens(1, "B", "d.1");
    assert_eq!(mesh.node_news(0, "A"), ["+d.1"]);
    mesh.node_does(0, "A", delivery("d.1", 0));
    let expected =
        ClientMessage { reply: "$JS.ACK.S.C.1.1.1.1.0@stored".into(), ..message(b"d.1") };
    assert_eq!(mesh.node_requests(1, "B"), [expected]);
}

#[test]
fn jetstream_takes_only_an_importers_own_requests_as_an_applications() {
    let mut subjects = Subjects::api();
    subjects.link(Service, ["A", "letters"], ["B", "letters"]);
    subjects.link(Stream, ["CORE", "$JS.API.>"], ["A", "$JS.API.>"]);
    let mut mesh = Mesh::sharing(&subjects);
    mesh.node_listens(0, "A", "$JS.API.>");
    let (client, publisher) = (mesh.member(1, "B", "SUB r 1|"), mesh.member(1, "CORE", ""));
    let consumer = |letters: &str| {
        let json = format!(r#"{{"jetwake.dead_letter":"{letters}"}}"#);
        format!("PUB a.CONSUMER.CREATE.S.{letters} r {}|{json}|", json.len())
    };
    assert!(mesh.say(client, &consumer("orders")).contains("Permissions Violation"));
    mesh.say(
        client,
        &format!("{}PUB a.SERVER.REMOVE r 0||PUB a.STREAM.PURGE.S 0||", consumer("letters")),
    );
    mesh.say(publisher, "PUB $JS.API.STREAM.DELETE.STREAMED 0||");
    // A republished message, a delivery, and a mirror's request.
    mesh.node_does(1, "B", ClientCommand::Publish(message(b"a.STREAM.DELETE.REPUBLISHED")));
    mesh.node_does(1, "B", delivery("a.STREAM.DELETE.DELIVERED", 0));
    let request = ClientMessage { reply: "$JSC.R.1".into(), ..message(b"a.CONSUMER.CREATE.S") };
    mesh.node_does(1, "B", ClientCommand::Publish(request));
    let seen: Vec<_> =
        mesh.node_requests(0, "A").into_iter().map(|request| request.subject).collect();
    assert_eq!(
        seen,
        [
            "$JS.API.CONSUMER.CREATE.S.letters",
            "$JS.API.STREAM.PURGE.S",
            "$JS.API.CONSUMER.CREATE.S"
        ]
    );

    // A user must not have dead letters or another user's response go to an import that it may not use.
    let mut user = User { account: "B".into(), ..User::default() };
    user.permissions.publish.deny = vec!["a.STREAM.>".into(), "letters".into()];
    let restricted = mesh.login(1, &user);
    mesh.say(restricted, "SUB r 1|");
    assert!(mesh.say(restricted, &consumer("letters")).contains("Permissions Violation"));
    assert!(mesh.say(restricted, "PUB echo a.STREAM.DELETE.S 0||").contains("with Reply of"));
}

/// JetStream would take it for a request, which the router has not checked.
#[test]
fn no_stream_captures_a_subject_of_the_api_that_a_mapping_gives_the_domain() {
    let mut subjects = Subjects::one(Service, "old.>", "old.>");
    let destinations = vec![Destination::new(">")];
    subjects.of("A").mappings.push(Mapping { source: "old.>".into(), destinations });
    let mut mesh = Mesh::sharing(&subjects);
    mesh.routers.iter_mut().for_each(|router| router.identity.domain = "hub".into());
    mesh.node_listens(0, "A", "*.hub.>");
    for (at, account) in [(0, "A"), (1, "A"), (0, "B"), (1, "B")] {
        mesh.member(at, account, "PUB old.$JS.hub.API.ACCOUNT.PURGE.V 0||PUB old.x.hub.y 0||");
        let seen = mesh.node_requests(0, "A").into_iter().map(|message| message.subject);
        assert_eq!(Vec::from_iter(seen), ["x.hub.y"], "{account} on {at}");
    }
}

#[test]
fn a_stream_gets_an_importers_message_as_it_was_published() {
    let mut mesh = Mesh::sharing(&Subjects::one(Service, "s", "s"));
    mesh.node_listens(0, "A", "s");
    let subscriber = mesh.member(0, "A", "SUB s 1|");
    mesh.member(1, "B", "PUB s 0||");
    assert_eq!(mesh.node_requests(0, "A"), [message(b"s")]);
    assert!(mesh.read(subscriber).contains("Nats-Request-Info"));
}

#[test]
fn a_user_that_may_only_respond_acknowledges_a_delivery() {
    let mut subjects = Subjects::one(Stream, "d", "d");
    subjects.link(Service, ["A", "$JS.ACK.>"], ["B", "$JS.ACK.>"]);
    let mut mesh = Mesh::sharing(&subjects);
    mesh.node_listens(0, "A", "$JS.ACK.>");
    let mut user = User { account: "B".into(), ..User::default() };
    user.permissions.publish.allow = Some(Vec::new());
    user.permissions.responses = Some((1, Duration::from_secs(1)));
    let reader = mesh.login(0, &user);
    mesh.say(reader, "SUB d 1|");
    mesh.node_does(0, "A", delivery("d", 0));
    mesh.take(reader);
    assert_eq!(mesh.say(reader, "PUB $JS.ACK.S.C.1.1.1.1.0 0||"), "");
    assert_eq!(mesh.node_requests(0, "A").len(), 1);
}

#[test]
fn a_response_for_a_local_client_takes_no_route() {
    let mut mesh = Mesh::sharing(&Subjects::api());
    mesh.node_listens(0, "A", NEXT);
    let reader = mesh.member(0, "B", "SUB _INBOX.1 1|PUB a.CONSUMER.MSG.NEXT.S.C _INBOX.1 0||");
    let inbox = mesh.node_requests(0, "A").remove(0).reply;
    let delivery = delivery(str::from_utf8(&inbox).unwrap(), 1);
    let command = ClientCommand::ForAccount(mesh.number(0, "A"), delivery.into());
    mesh.routers[0].perform(NOW, &command);
    let route = mesh.routers[0].connections.route_to("n1").unwrap();
    assert_eq!(mesh.routers[0].take_output(route), b"");
    assert!(mesh.read(reader).starts_with("MSG stored "));
}

#[test]
fn a_trace_enters_another_account_only_if_that_allows_it() {
    for allow_trace in [false, true] {
        let mut subjects = Subjects::default();
        subjects.link(Service, ["A", "v"], ["B", "w"]).allow_trace = allow_trace;
        let mut mesh = Mesh::sharing(&subjects);
        let service = mesh.member(1, "A", "SUB v 1|SUB events 2|");
        let client = mesh.member(0, "B", "SUB events 1|");
        let events = mesh.say(client, "HPUB w 37 37|NATS/1.0|Nats-Trace-Dest: events|||");
        assert!(events.contains(r#""acc":"A","from":"w""#), "{events}");
        assert_eq!(events.matches("MSG events").count(), 1 + usize::from(allow_trace), "{events}");
        let request = mesh.read(service);
        assert_eq!(request.contains("trace disabled"), !allow_trace, "{request}");
        assert!(!request.contains("events"), "{request}");
    }
}

#[test]
fn a_mapping_draws_its_destination_by_weight_and_cluster() {
    // The destinations of `s`, each with its weight and cluster, and the shares of `s`, `a` and `b` in tenths.
    type Destinations = &'static [(&'static str, u8, Option<&'static str>)];
    let cases: [(Destinations, [usize; 3]); 5] = [
        (&[("a", 100, None)], [0, 10, 0]),
        (&[("a", 30, None), ("b", 50, None)], [2, 3, 5]),
        (&[("a", 30, None), ("s", 20, None)], [2, 3, 0]),
        (&[("a", 100, None), ("b", 100, Some("elsewhere"))], [0, 10, 0]),
        (&[("a", 100, None), ("b", 60, Some("here"))], [4, 0, 6]),
    ];
    for (destinations, shares) in cases {
        let destination = |(subject, weight, cluster): &(&str, u8, Option<&str>)| Destination {
            weight: *weight,
            cluster: cluster.map(String::from),
            ..Destination::new(*subject)
        };
        let destinations = destinations.iter().map(destination).collect();
        let mut subjects = Subjects::default();
        let second = Mapping { source: "*".into(), destinations: vec![Destination::new("second")] };
        subjects.of("A").mappings = vec![Mapping { source: "s".into(), destinations }, second];
        let mut mesh = Mesh::sharing(&subjects);
        mesh.routers[0].identity.cluster = "here".into();
        let client = mesh.member(0, "A", "SUB * 1|");
        let output = mesh.say(client, &"PUB s 0||".repeat(2000));
        let share = |subject| (output.matches(&format!("MSG {subject} ")).count() + 100) / 200;
        assert_eq!((["s", "a", "b"].map(share), share("second")), (shares, 0));
    }
}

#[test]
fn permissions_apply_to_the_mapped_subject() {
    let mut subjects = Subjects::default();
    for (source, to) in [("open", "closed"), ("closed", "fine")] {
        let destinations = vec![Destination::new(to)];
        subjects.of("A").mappings.push(Mapping { source: source.into(), destinations });
    }
    let mut user = User { account: "A".into(), ..User::default() };
    user.permissions.publish.deny = vec!["closed".into()];
    let mut mesh = Mesh::sharing(&subjects);
    let client = mesh.login(0, &user);
    let refusal = |subject| format!("-ERR 'Permissions Violation for Publish to \"{subject}\"'|");
    assert_eq!(
        mesh.say(client, "SUB * 1|PUB closed 0||PUB open 0||"),
        format!("MSG fine 1 0||{}", refusal("closed"))
    );
    assert_eq!(mesh.say(client, "HPUB x 35 35|NATS/1.0|Nats-Trace-Dest: open|||"), refusal("open"));
}

#[test]
fn an_import_needs_an_export_that_admits_its_account() {
    let listed = |subject, account: &str| Export {
        accounts: Some(vec![account.into()]),
        ..Export::new(Stream, subject)
    };
    let by_token = Export { account_token_position: Some(2), ..Export::new(Stream, "s.*") };
    for (exports, subject, is_admitted) in [
        (vec![Export::new(Stream, "s.>")], "s.*", true),
        (vec![Export::new(Stream, "s.*")], "s.>", false),
        (vec![Export::new(Service, "s.*")], "s.*", false),
        (vec![listed("s.*", "B")], "s.1", true),
        (vec![listed("s.*", "A")], "s.1", false),
        (vec![listed("s.*", "B"), listed("s.*", "A")], "s.1", true),
        (vec![listed("s.*", "A"), Export::new(Stream, "s.*")], "s.1", false),
        (vec![Export::new(Stream, "s.*"), listed("s.1", "A")], "s.1", false),
        (vec![by_token.clone()], "s.B", true),
        (vec![by_token.clone()], "s.A", false),
        (vec![by_token], "s.*", false),
    ] {
        let mut subjects = Subjects::default();
        subjects.of("B").imports.push(Import::new(Stream, "A", subject));
        subjects.of("A").exports.clone_from(&exports);
        assert_eq!(
            Sharing::new(&subjects.0, "$SYS").is_ok(),
            is_admitted,
            "{subject} of {exports:?}"
        );
    }
}
