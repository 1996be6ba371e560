//! The groups, transports and services that follow from a settings file, and its errors.

use std::path::Path;
use std::time::Duration;

use jetwake::config::GroupKind;
use jetwake::limits::{Limits, Timers};
use jetwake_tokio::settings::ServerConfig;

use super::write;

const FILE: &str = r#"
    name = "n1"
    listen = "127.0.0.1:4101"
    dir = "data"

    [peers]
    n2 = "127.0.0.1:4102"
    n3 = "127.0.0.1:4103"

    [tls]
    ca = "certs/ca.pem"
    certificate = "/etc/n1.pem"
    key = "certs/n1.key"

    [[stream]]
    name = "ORDERS"
    subjects = ["orders.>"]
    duplicate_window = "3s"
    max_msgs = 1000
    max_msgs_per_subject = 7
    allow_atomic = true
    subject_transform = { src = "orders.*", dest = "orders.{{partition(8,1)}}.$1" }

    [timers]
    election_min = "300ms"
    election_max = "600ms"
    heartbeat = "50ms"

    [limits]
    message = 2048
    batch_time = "5s"
"#;

fn read(text: &str) -> Result<ServerConfig, String> {
    let (dir, path) = write(text);
    let settings = ServerConfig::read(&path);
    let folder = format!("{}/", dir.path().display());
    settings
        .map(|mut settings| {
            let inside = |path: &Path| path.strip_prefix(&folder).unwrap_or(path).to_owned();
            settings.dir = inside(&settings.dir);
            if let Some(tls) = &mut settings.tls {
                tls.ca = inside(&tls.ca);
            }
            settings
        })
        .map_err(|error| error.to_string().replace(&folder, ""))
}

#[test]
fn a_file_becomes_settings() {
    let settings = read(FILE).expect("a valid file");
    assert_eq!(settings.peers.keys().collect::<Vec<_>>(), ["n2", "n3"]);
    assert_eq!(settings.dir, Path::new("data"));
    let tls = settings.tls.expect("files of TLS");
    assert_eq!((&*tls.ca, &*tls.certificate), ("certs/ca.pem".as_ref(), "/etc/n1.pem".as_ref()));
    assert_eq!(settings.timers.heartbeat, Duration::from_millis(50));
    assert_eq!(settings.timers.lost_quorum, Timers::default().lost_quorum);
    assert_eq!(settings.limits.message.get(), 2048);
    assert_eq!(settings.limits.batch_time, Duration::from_secs(5));
    assert_eq!(settings.limits.header, Limits::default().header);
    let [group] = &settings.groups[..] else { panic!("expected one group") };
    assert_eq!(group.members, ["n1", "n2", "n3"]);
    let GroupKind::Stream(stream) = &group.kind else { panic!("expected a stream") };
    assert_eq!((stream.num_replicas, stream.duplicate_window), (3, 3_000_000_000));
    let bounds = (stream.max_msgs, stream.max_bytes, stream.max_msgs_per_subject);
    assert_eq!((bounds, stream.allow_atomic), ((1000, -1, 7), true));
    let transform = stream.subject_transform.as_ref().expect("one is given");
    assert_eq!(transform.dest, "orders.{{partition(8,1)}}.$1");
}

#[test]
fn all_servers_form_the_same_groups() {
    let one = read(FILE).expect("a valid file").groups;
    let text = FILE.replace("\"n1\"", "\"n2\"").replace("n2 =", "n1 =");
    assert_eq!(read(&text).expect("a valid file").groups, one);
}

/// Otherwise a change of `servers` would start a new group, without the stored data.
#[test]
fn a_groups_name_does_not_depend_on_its_members() {
    let name = |text: &str| read(text).expect("a valid file").groups[0].name.clone();
    let fewer = FILE.replace("[[stream]]", "[[stream]]\nservers = ['n1', 'n2']");
    assert_eq!(name(&fewer), name(FILE));
    assert_ne!(name(&FILE.replace("ORDERS", "OTHERS")), name(FILE));
}

#[test]
fn a_server_joins_the_group_that_the_others_form() {
    let with = |more: &str| read(&FILE.replace("[[stream]]", &format!("[[stream]]\n{more}")));
    let founders = "servers = ['n2', 'n3']";
    assert_eq!(with(founders).expect("a valid file").groups, []);
    let joins = with(&format!("{founders}\njoins = true")).expect("a valid file").groups;
    assert_eq!((joins.len(), &joins[0].members[..]), (1, &["n2".into(), "n3".into()][..]));
}

#[test]
fn errors_name_the_file_the_field_and_what_was_expected() {
    let cases = [
        ("name = \"n1\"", "", "name: missing"),
        ("listen", "lisen", "unknown field `lisen`"),
        ("\"300ms\"", "\"fast\"", "found \"fast\", expected a duration"),
        ("\"300ms\"", "\"700ms\"", "timers: found heartbeat 50ms, election_min 700ms"),
        ("heartbeat", "hartbeat", "timers.hartbeat: unknown, expected one of catchup_retry"),
        (
            "message = 2048",
            "mesage = 2048",
            "limits.mesage: unknown, expected one of account_bytes, append",
        ),
        ("message = 2048", "message = -1", "limits.message: found -1, expected 0 or more"),
        ("message = 2048", "message = '2x'", "limits.message: found \"2x\", expected a whole"),
        ("\"5s\"", "5", "limits.batch_time: found 5, expected a duration"),
        ("127.0.0.1:4103", "there", "peers.n3: found \"there\", expected HOST:PORT"),
        ("partition(8,1)", "shard(8,1)", "stream[0].subject_transform: "),
        ("\"ORDERS\"", "\"OR.DERS\"", "stream[0].name: group name \"OR.DERS\""),
        ("[peers]", "nats_leaf = 'nats://a'\n[peers]", "nats_leaf: the leaf mode was removed"),
        ("[tls]", "[jetstream.accounts.A]\n[tls]", "jetstream.accounts: the leaf mode was removed"),
        ("[tls]", "[tls]\nextra = 1", "config file node.toml: "),
        ("\"certs/ca.pem\"", "1", "invalid type: integer, expected path string in `tls.ca`"),
        ("n2 =", "\"n 2\" =", "name: \"n 2\" is not a valid name for a certificate"),
        ("[[stream]]", "[[stream]]\nservers = [\"n9\"]", "stream[0].servers: \"n9\" is not"),
        ("[[stream]]", "[[stream]]\njoins = true", "stream[0].joins: this server is already"),
        ("\"orders.>\"", "'orders.*', 'orders.new'", "stream[0].subjects: \"orders.new\" overlaps"),
        (
            "[[stream]]",
            "[[stream]]\nname = 'ALL'\nsubjects = ['*.new']\n[[stream]]",
            "stream[1].subjects: \"orders.>\" overlaps \"*.new\" of stream \"ALL\"",
        ),
    ];
    for (found, replaced, expected) in cases {
        let error = read(&FILE.replacen(found, replaced, 1)).expect_err(replaced);
        assert!(error.contains(expected), "{replaced:?} gave {error:?}");
        assert!(error.starts_with("config file node.toml: "), "{replaced:?} gave {error:?}");
    }
}

#[cfg(feature = "nats")]
mod nats {
    use jetwake_tokio::transport::PeerTransport;

    use super::read;
    use crate::settings::{SERVER, STREAM};
    use crate::support::assert_contains;

    const CLIENTS: &str = "peers.n2 = 'a:1'\nnats_clients.servers = ['nats://here']\n";

    #[test]
    fn peers_behind_a_nats_server_need_no_address() {
        let read = |address, more: &str| {
            read(&format!("{SERVER}peers.n2 = '{address}'\n{more}\n{STREAM}"))
        };
        assert_contains(read("", "").unwrap_err(), "found no address for \"n2\"");
        assert_contains(read("", "transport = 'nats'").unwrap_err(), "nats.servers: missing");
        let nats = "nats = { servers = ['nats://here'], credentials = 'a.creds' }";
        let found = read("", &format!("{nats}\ntransport = 'nats'")).expect("valid");
        let PeerTransport::Nats(access) = found.transport else { panic!("not through NATS") };
        assert_eq!(access.servers, ["nats://here"]);
        assert_contains(read("a:1", nats).unwrap_err(), "nats: found a NATS server");
        assert_contains(read("", "transport = 'pigeon'").unwrap_err(), "unknown variant `pigeon`");
    }

    #[test]
    fn streams_without_a_local_replica_are_served_too() {
        let both = "stream = [{ name = 'A', subjects = ['a'], servers = ['n2'] }, \
                    { name = 'B', subjects = ['b.>'] }]";
        let config = read(&format!("{SERVER}{CLIENTS}{both}")).expect("valid");
        let streams = config.nats_clients.expect("clients are served").streams;
        let named: Vec<_> = streams.iter().map(|one| (&one.name[..], one.kept)).collect();
        assert_eq!(named, [("A", false), ("B", true)]);
    }

    #[test]
    fn a_stream_cannot_capture_reserved_subjects() {
        let refusal = |more, subject| {
            let stream = format!("stream = [{{ name = 'A', subjects = ['{subject}'] }}]");
            read(&format!("{SERVER}{CLIENTS}{more}\n{stream}")).expect_err(subject)
        };
        for subject in [">", "*.API.>", "$NRG.x", "_INBOX.>"] {
            assert_contains(refusal("", subject), "stream A.subjects: ");
        }
        let prefixed = "transport = 'nats'\nnats = { servers = ['nats://here'], prefix = 'a' }";
        assert_contains(refusal(prefixed, "a.>"), "overlaps the reserved subjects \"a.>\"");
    }

    #[test]
    fn clients_are_served_in_a_domain_but_without_a_prefix() {
        let with = |key| read(&format!("{SERVER}{CLIENTS}nats_clients.{key} = 'hub'\n{STREAM}"));
        let service = with("domain").expect("valid").nats_clients.expect("clients are served");
        assert_eq!(service.access.domain.as_deref(), Some("hub"));
        assert_contains(with("prefix").unwrap_err(), "nats_clients.prefix");
    }
}
