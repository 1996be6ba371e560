//! JSON formats with rules beyond a plain round trip, which `round_trip.rs` covers.

use bytes::BytesMut;
use jetwake::ids::Sequence;
use jetwake::limits::Limits;
use jetwake::wire::{ApiError, DeleteRange, GoTime, PublishAckResponse, PublishAckTemplate};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

fn text() -> impl Strategy<Value = String> {
    prop_oneof![
        Just(String::new()),
        "[a-z.*>]{1,12}",
        any::<String>(),
        select(&["<>&\u{2028}\u{2029}", "\0\u{1f}\u{7f}\"\\", "\u{ffff}\u{10ffff}"][..])
            .prop_map(str::to_owned),
    ]
}

fn number() -> impl Strategy<Value = u64> {
    prop_oneof![select(&[0, 1, i64::MAX as u64, u64::MAX][..]), any::<u64>()]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn delete_ranges(first in number(), count in number()) {
        let value = DeleteRange::new(Sequence::new(first), count);
        let bytes = value.to_bytes();
        let decoded = DeleteRange::decode(&bytes, &Limits::default());
        if (first, count) == (0, 0) {
            prop_assert_eq!(decoded, Ok(value));
        } else if first == 0 || count == 0 || first.checked_add(count).is_none() {
            prop_assert!(decoded.is_err());
            prop_assert_eq!(value.last(), if first == 0 && count > 0 {
                Some(Sequence::new(count - 1))
            } else {
                None
            });
        } else {
            prop_assert_eq!(decoded, Ok(value));
        }
    }

    #[test]
    fn acknowledgements(
        stream in text(), domain in option::of(text()), sequence in number(), batch in text(),
        size in number(),
    ) {
        let template = PublishAckTemplate::new(&stream, domain.as_deref());
        let mut out = BytesMut::new();
        template.batch(Sequence::new(sequence), &batch, size, &mut out);
        let read = PublishAckResponse::decode(&out.freeze(), &Limits::default()).expect("JSON");
        let ack = read.ack.expect("an acknowledgement");
        prop_assert_eq!(&ack.stream, &stream);
        prop_assert_eq!(ack.domain, domain.unwrap_or_default());
        prop_assert_eq!((ack.sequence.get(), ack.batch_size), (sequence, size));
        prop_assert_eq!(&ack.batch_id, &batch);
        let error = ApiError::STREAM_GENERAL.with(&[("err", &batch)]);
        let mut out = BytesMut::new();
        template.error(&error, &mut out);
        prop_assert_eq!(&out.freeze(), &PublishAckResponse::error(stream, error).to_bytes());
    }

    #[test]
    fn times(nanos in any::<i64>()) {
        let time = GoTime::from_unix_nanos(nanos);
        prop_assert_eq!(GoTime::parse(&time.to_string()), Ok(time));
        prop_assert_eq!(time.unix_nanos(), Some(nanos));
    }
}
