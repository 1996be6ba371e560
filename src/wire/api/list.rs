//! Stream and consumer lists in API responses.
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

/// The streams or consumers whose information is missing from a list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Untold {
    /// The names for which no information is available.
    #[serde(skip_serializing_if = "is_zero")]
    pub missing: Vec<String>,
    /// The missing ones that are offline, with the reason.
    #[serde(skip_serializing_if = "is_zero")]
    pub offline: BTreeMap<String, String>,
}

impl Untold {
    /// Adds a missing name. It is also listed as offline if a reason is given.
    pub fn add(&mut self, name: &str, offline: Option<&str>) {
        self.missing.push(name.into());
        if let Some(reason) = offline {
            self.offline.insert(name.into(), reason.into());
        }
    }
}

/// One page of an account's streams. `T` is a name or the full information.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamList<T> {
    /// The response type.
    pub response_type: ResponseType,
    /// The position of the page.
    pub page: Page,
    /// The streams.
    pub streams: Vec<T>,
    /// The streams that are missing from the page.
    pub untold: Untold,
}

/// The JSON form of a stream list.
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

/// One page of a stream's consumers. `T` is a name or the full information.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ConsumerList<T> {
    /// The response type.
    #[serde(rename = "type")]
    pub response_type: ResponseType,
    /// The position of the page.
    #[serde(flatten)]
    pub page: Page,
    /// The consumers.
    pub consumers: Vec<T>,
    /// The consumers that are missing from the page.
    #[serde(flatten)]
    pub untold: Untold,
}

impl<T: Serialize> Serialize for StreamList<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { response_type, page, streams, untold } = self;
        // nats-server starts with a nil slice of names, so an empty list is `null`.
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
