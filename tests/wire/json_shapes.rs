//! JSON that serde would take and Go does not: a list of values for an object, an object for a name.

use bytes::Bytes;
use jetwake::limits::Limits;
use jetwake::wire::{
    AssignmentReport, ConsumerAssignment, ConsumerConfig, PublishAckResponse, StreamAssignment,
    StreamConfig,
};

use crate::common::Decoder;

fn decode<T>(decoder: Decoder<T>, document: &'static str) -> Result<T, String> {
    decoder(&Bytes::from(document), &Limits::default()).map_err(|error| error.to_string())
}

#[test]
fn a_list_is_not_taken_for_an_object() {
    let errors = [
        ("", decode(ConsumerConfig::decode, "[]").err()),
        ("sources[0]: ", decode(StreamConfig::decode, r#"{"sources":[["S"]]}"#).err()),
        ("mirror: ", decode(StreamConfig::decode, r#"{"mirror":["S"]}"#).err()),
        ("error: ", decode(PublishAckResponse::decode, r#"{"error":[]}"#).err()),
        ("", decode(StreamAssignment::decode, "\0{\"stream\":[\"S\"]}").err()),
        (
            "pending.1: ",
            decode(
                ConsumerAssignment::decode,
                "\x01{\"consumer\":{},\"state\":{\"pending\":{\"1\":[1,2]}}}",
            )
            .err(),
        ),
    ];
    for (case, (field, error)) in errors.into_iter().enumerate() {
        let expected = format!(": {field}invalid type: sequence, expected an object");
        assert!(
            error.as_ref().is_some_and(|error| error.ends_with(&expected)),
            "{case}: {error:?}"
        );
    }
}

#[test]
fn an_object_is_not_taken_for_a_name() {
    assert_eq!(
        decode(StreamConfig::decode, r#"{"storage":{"file":null}}"#).expect_err("no name"),
        "stream_config: document at byte 10: storage: invalid type: map, expected a name"
    );
}

#[test]
fn an_assignment_with_either_in_its_configuration_stays_offline() {
    for entry in [
        "\0{\"stream\":{\"name\":\"S\",\"placement\":[]}}",
        "\0{\"stream\":{\"name\":\"S\",\"storage\":{\"file\":null}}}",
    ] {
        let assignment = decode(StreamAssignment::decode, entry).expect("it is kept");
        assert_eq!(assignment.config.name, "S");
        assert!(assignment.unsupported.is_some(), "{entry}");
    }
}

#[test]
fn a_list_in_a_report_is_no_refusal() {
    let refusal = |report| decode(AssignmentReport::decode, report).expect("a report").error();
    assert!(refusal(r#"{"response":{"error":{"code":500}}}"#).is_some());
    assert_eq!(refusal(r#"{"response":{"error":[500]}}"#), None);
}
