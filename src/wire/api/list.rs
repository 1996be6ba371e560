//! Lists of streams and of consumers, as clients are told.
//!
//! Upstream: `JSApiStreamNamesResponse`, `JSApiStreamListResponse`, `JSApiConsumerNamesResponse`
//! and `JSApiConsumerListResponse` in `server/jetstream_api.go`.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Serialize, Serializer};

use super::error::ResponseType;
use super::stream_info::Page;
use crate::wire::codec::go_json::{Framing, is_zero, json_encoders};

/// What of a list could not be told.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Untold {
    /// The names of which nothing but the name is known.
    #[serde(skip_serializing_if = "is_zero")]
    pub missing: Vec<String>,
    /// Those of them that are offline, and why.
    #[serde(skip_serializing_if = "is_zero")]
    pub offline: BTreeMap<String, String>,
}

impl Untold {
    /// One more, which is offline if a reason is given.
    pub fn add(&mut self, name: &str, offline: Option<&str>) {
        self.missing.push(name.into());
        if let Some(reason) = offline {
            self.offline.insert(name.into(), reason.into());
        }
    }
}

/// A part of the list of an account's streams: of their names, or of all that is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamList<T> {
    /// What is answered.
    pub response_type: ResponseType,
    /// Which part.
    pub page: Page,
    /// The streams.
    pub streams: Vec<T>,
    /// Those that are not among them.
    pub untold: Untold,
}

/// A list of streams as it is written.
#[derive(Serialize)]
struct StreamListJson<'a, T> {
    #[serde(rename = "type")]
    response_type: ResponseType,
    #[serde(flatten)]
    page: Page,
    streams: Option<&'a [T]>,
    #[serde(flatten)]
    untold: &'a Untold,
}

/// A part of the list of a stream's consumers: of their names, or of all that is known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ConsumerList<T> {
    /// What is answered.
    #[serde(rename = "type")]
    pub response_type: ResponseType,
    /// Which part.
    #[serde(flatten)]
    pub page: Page,
    /// The consumers.
    pub consumers: Vec<T>,
    /// Those that are not among them.
    #[serde(flatten)]
    pub untold: Untold,
}

impl<T: Serialize> Serialize for StreamList<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { response_type, page, streams, untold } = self;
        // Upstream begins with no list of names, and makes one for the first.
        let none = *response_type == ResponseType::StreamNames && page.total == 0;
        let streams = (!none).then_some(&streams[..]);
        let (response_type, page) = (*response_type, *page);
        StreamListJson { response_type, page, streams, untold }.serialize(serializer)
    }
}

json_encoders!(impl<T: Serialize> StreamList<T>, Framing::Bare);
json_encoders!(impl<T: Serialize> ConsumerList<T>, Framing::Bare);

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    /// `jsStreamNamesRequest` leaves its list nil then, `jsStreamListRequest` makes one.
    #[test]
    fn an_account_without_streams_has_no_list_of_their_names() {
        let mut list = StreamList::<String> {
            response_type: ResponseType::StreamNames,
            page: Page { total: 0, offset: 0, limit: 1024 },
            streams: Vec::new(),
            untold: Untold::default(),
        };
        let end = |list: &StreamList<String>| list.to_bytes().ends_with(br#""streams":null}"#);
        assert!(end(&list));
        list.page = Page { total: 3, offset: 3, limit: 1024 };
        assert!(!end(&list), "there are streams before this part");
        list.page.total = 0;
        list.response_type = ResponseType::StreamList;
        assert!(!end(&list));
    }

    #[test]
    fn a_list_is_written_as_go_writes_it() {
        let mut list = StreamList {
            response_type: ResponseType::StreamNames,
            page: Page { total: 1, offset: 0, limit: 1024 },
            streams: alloc::vec!["A".to_string()],
            untold: Untold::default(),
        };
        let names = br#"{"type":"io.nats.jetstream.api.v1.stream_names_response","total":1,"offset":0,"limit":1024,"streams":["A"]}"#;
        assert_eq!(&list.to_bytes()[..], names);
        list.streams.clear();
        list.response_type = ResponseType::StreamList;
        list.untold.missing.push("A".to_string());
        list.untold.offline.insert("A".to_string(), "stopped".to_string());
        let offline = br#"{"type":"io.nats.jetstream.api.v1.stream_list_response","total":1,"offset":0,"limit":1024,"streams":[],"missing":["A"],"offline":{"A":"stopped"}}"#;
        assert_eq!(&list.to_bytes()[..], offline);
    }
}
