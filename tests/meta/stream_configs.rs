//! The validation of stream configurations: defaults, and refusals with nats-server's texts.

use jetwake::api::check_stream as check;
use jetwake::internals::cluster::note_stream_level;
use jetwake::wire::{
    ApiError, DiscardPolicy, PersistMode, Placement, StorageType, StreamConfig, StreamSource,
};

const SECOND: i64 = 1_000_000_000;

/// The difference from a plain stream.
type Change = fn(&mut StreamConfig);

/// A changed configuration as it is after the check, or why it is refused.
fn checked(pedantic: bool, change: Change) -> Result<StreamConfig, ApiError> {
    let mut config = StreamConfig { duplicate_window: 0, ..StreamConfig::new("S", ["s".into()]) };
    change(&mut config);
    check(&mut config, pedantic).map(|()| config)
}

fn refused(pedantic: bool, change: Change) -> String {
    checked(pedantic, change).expect_err("it is refused").description.into_owned()
}

/// Fails if a name may be what no subject could have in it, or longer than a file's.
#[test]
fn names_are_bounded() {
    let check = |name: &str| {
        let mut config = StreamConfig::new(name, ["s".into()]);
        check(&mut config, false).map_err(|error| error.description)
    };
    let why = "stream name is required and can not contain '.', '*', '>'";
    for name in ["", "a b", "a.b", "a\tb", "*", "a>"] {
        assert_eq!(check(name), Err(why.into()), "{name:?}");
    }
    assert_eq!(check(&"x".repeat(255)), Ok(()));
    let why = "stream name is too long, maximum allowed is 255";
    assert_eq!(check(&"x".repeat(256)), Err(why.into()));
}

/// Each with the first value that is refused; the last that is not is in [`bounds_may_be_reached`].
#[test]
fn invalid_configurations_are_refused_with_nats_server_texts() {
    let cases: [(Change, &str); 17] = [
        (
            |config| config.description = "x".repeat(4097),
            "stream description is too long, maximum allowed is 4096",
        ),
        (
            |config| drop(config.metadata.insert("k".into(), "v".repeat(128 * 1024))),
            "stream metadata exceeds maximum size of 131072 bytes",
        ),
        (|config| config.num_replicas = 6, "maximum replicas is 5"),
        (|config| config.max_age = -1, "max age can not be negative"),
        (|config| config.max_age = SECOND / 10 - 1, "max age needs to be >= 100ms"),
        (|config| config.duplicate_window = -1, "duplicates window can not be negative"),
        (
            |config| (config.max_age, config.duplicate_window) = (SECOND, SECOND + 1),
            "duplicates window can not be larger then max age",
        ),
        (
            |config| config.duplicate_window = SECOND / 10 - 1,
            "duplicates window needs to be >= 100ms",
        ),
        (
            |config| config.subject_delete_marker_ttl = -1,
            "subject delete marker TTL must not be negative",
        ),
        (
            |config| config.subject_delete_marker_ttl = SECOND - 1,
            "subject delete marker TTL must be at least 1 second",
        ),
        (
            |config| {
                (config.persist_mode, config.storage) = (PersistMode::Async, StorageType::Memory);
            },
            "async persist mode is only supported on file storage",
        ),
        (
            |config| config.subjects = vec![">".into()],
            "capturing all subjects requires no-ack to be true",
        ),
        (
            |config| {
                config.subjects = vec![">".into()];
                (config.no_ack, config.num_replicas) = (true, 3);
            },
            "capturing all subjects requires replicas of 1",
        ),
        (
            |config| config.subjects = vec!["$JS.API.x".into()],
            "subjects that overlap with jetstream api require no-ack to be true",
        ),
        (
            |config| config.subjects = vec!["$SYS.x".into()],
            "subjects that overlap with system api require no-ack to be true",
        ),
        (|config| config.subjects.push("s".into()), r#"subject "s" overlaps with "s""#),
        (
            |config| {
                config.placement =
                    Some(Placement { preferred: "n1".into(), ..Placement::default() });
            },
            "preferred server not permitted in placement",
        ),
    ];
    for (change, why) in cases {
        assert_eq!(refused(false, change), why);
    }
}

#[test]
fn bounds_may_be_reached() {
    let cases: [Change; 10] = [
        |config| config.description = "x".repeat(4096),
        |config| drop(config.metadata.insert("k".into(), "v".repeat(128 * 1024 - 1))),
        |config| config.num_replicas = 5,
        |config| config.max_age = SECOND / 10,
        |config| (config.max_age, config.duplicate_window) = (SECOND, SECOND),
        |config| config.duplicate_window = SECOND / 10,
        |config| config.subject_delete_marker_ttl = SECOND,
        |config| {
            (config.discard, config.discard_new_per_subject) = (DiscardPolicy::New, true);
            config.max_msgs_per_subject = 1;
        },
        |config| (config.subjects, config.no_ack) = (vec![">".into()], true),
        |config| config.subjects = vec!["$JS.EVENT.x".into(), "$SYS.ACCOUNT.x".into()],
    ];
    for (number, change) in cases.into_iter().enumerate() {
        assert_eq!(checked(false, change).err(), None, "{number}");
    }
}

#[test]
fn omitted_stream_fields_get_defaults() {
    let config = checked(true, |config| {
        config.subjects.clear();
        config.num_replicas = 0;
        (config.max_msgs, config.max_bytes, config.max_consumers) = (0, 0, 0);
        (config.max_msgs_per_subject, config.max_msg_size) = (0, 0);
        config.placement = Some(Placement::default());
    });
    let config = config.expect("it may be so");
    assert_eq!((&config.subjects[..], config.num_replicas), (&["S".to_string()][..], 1));
    assert_eq!((config.max_msgs, config.max_bytes, config.max_consumers), (-1, -1, -1));
    assert_eq!((config.max_msgs_per_subject, config.max_msg_size), (-1, -1));
    assert_eq!((config.placement, config.duplicate_window), (None, 120 * SECOND));
    let strange = checked(false, |config| {
        (config.max_msgs, config.max_bytes, config.max_consumers) = (-5, -5, -5);
        (config.max_msgs_per_subject, config.max_msg_size) = (-5, -5);
    });
    let strange = strange.expect("it is helped");
    assert_eq!((strange.max_msgs, strange.max_bytes, strange.max_consumers), (-1, -1, -1));
    assert_eq!((strange.max_msgs_per_subject, strange.max_msg_size), (-1, -1));
    let young = checked(false, |config| config.max_age = 5 * SECOND).expect("it may be so");
    assert_eq!(young.duplicate_window, 5 * SECOND);
    let old = checked(true, |config| config.max_age = 120 * SECOND).expect("it may be so");
    assert_eq!(old.duplicate_window, 120 * SECOND);
}

/// Fails if a pedantic client gets something else than it asked for, or others are refused it.
#[test]
fn prerequisites_of_a_feature_are_enabled_except_for_pedantic_clients() {
    let marks: Change = |config| config.subject_delete_marker_ttl = SECOND;
    let schedules: Change = |config| config.allow_msg_schedules = true;
    for change in [marks, schedules] {
        let config = checked(false, change).expect("it is helped");
        assert!(config.allow_rollup_hdrs && !config.deny_purge);
    }
    assert!(checked(false, marks).expect("it is helped").allow_msg_ttl);
    for (change, why) in [
        (marks, "subject delete marker cannot be set if message TTLs are disabled"),
        (schedules, "message scheduling cannot be set if roll-ups are disabled"),
        (|config| config.max_age = SECOND, "duplicate window cannot be bigger than max age"),
        (|config| config.max_msg_size = -2, "max_msg_size must be set to -1"),
    ] {
        let response = refused(true, change);
        assert!(response.ends_with(why), "{response}");
        assert!(checked(false, change).is_ok());
    }
}

#[test]
fn a_mirror_is_nothing_else() {
    let cases: [(Change, ApiError); 6] = [
        (|config| config.first_seq = 1, ApiError::MIRROR_WITH_FIRST_SEQ),
        (|config| config.subjects.push("s".into()), ApiError::MIRROR_WITH_SUBJECTS),
        (|config| config.sources.push(StreamSource::default()), ApiError::MIRROR_WITH_SOURCES),
        (|config| config.allow_msg_counter = true, ApiError::MIRROR_WITH_COUNTERS),
        (|config| config.allow_atomic = true, ApiError::MIRROR_WITH_ATOMIC_PUBLISH),
        (|config| config.allow_msg_schedules = true, ApiError::MIRROR_WITH_MSG_SCHEDULES),
    ];
    let mirror = StreamConfig {
        mirror: Some(StreamSource { name: "O".into(), ..StreamSource::default() }),
        ..StreamConfig::new("S", [])
    };
    assert_eq!(check(&mut mirror.clone(), false), Ok(()));
    for (change, error) in cases {
        let mut config = mirror.clone();
        change(&mut config);
        assert_eq!(check(&mut config, false), Err(error));
    }
}

/// Older servers know by it what they cannot run.
#[test]
fn a_configuration_says_the_level_that_it_requires() {
    let level = |change: Change| {
        let mut config = StreamConfig::new("S", ["s".into()]);
        config.metadata.insert("_nats.ver".into(), "what a server added to an answer".into());
        change(&mut config);
        note_stream_level(&mut config);
        assert_eq!(config.metadata.len(), 1);
        config.metadata["_nats.req.level"].clone()
    };
    assert_eq!(level(|_| {}), "0");
    assert_eq!(level(|config| config.allow_msg_ttl = true), "1");
    assert_eq!(level(|config| config.subject_delete_marker_ttl = SECOND), "1");
    assert_eq!(level(|config| config.allow_msg_counter = true), "2");
    assert_eq!(level(|config| config.allow_atomic = true), "2");
    assert_eq!(level(|config| config.allow_msg_schedules = true), "2");
    assert_eq!(level(|config| config.persist_mode = PersistMode::Async), "2");
}
