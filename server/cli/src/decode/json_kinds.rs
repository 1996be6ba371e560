//! Decoders for the pure JSON formats. Each has the document in the field `json`.

use jetwake::wire::{
    ApiResponse, ClusterInfo, ConsumerConfig, ConsumerInfo, ConsumerInfoResponse,
    LegacyStreamState, PublishAckResponse, StreamAlternate, StreamConfig, StreamInfo,
    StreamInfoResponse, SyncRequest,
};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::fields::{Decoded, number, peer, sequence, text};
use super::kinds::{Message, Outcome};
use super::limits::limits;

/// Defines a function that decodes a type and encodes it again.
macro_rules! document {
    ($name:ident, $type:ty) => {
        pub(super) fn $name(message: &Message) -> Outcome {
            let value = <$type>::decode(&message.bytes, &limits())?;
            Ok(Decoded::new(value.to_bytes()).with("json", text(&message.bytes)))
        }
    };
}

document!(legacy_stream_state, LegacyStreamState);
document!(publish_ack, PublishAckResponse);
document!(api_response, ApiResponse);
document!(cluster_info, ClusterInfo);
document!(stream_config, StreamConfig);
document!(stream_info, StreamInfo);
document!(stream_response, StreamInfoResponse);
document!(consumer_config, ConsumerConfig);
document!(consumer_info, ConsumerInfo);
document!(consumer_response, ConsumerInfoResponse);

/// The fields that distinguish stream and consumer responses. Responses to clients have a type.
#[derive(Default, Deserialize)]
struct Head {
    #[serde(rename = "type")]
    response_type: Option<String>,
    stream_name: Option<IgnoredAny>,
}

/// Decodes a response about a stream or consumer, sent to a server or to a client.
pub(super) fn answer(message: &Message) -> Outcome {
    // If this fails, the full decoder below reports the error.
    let head: Head = serde_json::from_slice(&message.bytes).unwrap_or_default();
    let Some(named) = &head.response_type else {
        let of_consumer = head.stream_name.is_some();
        return if of_consumer { consumer_info(message) } else { stream_info(message) };
    };
    match named.rsplit('.').next() {
        Some("stream_create_response" | "stream_update_response" | "stream_info_response") => {
            stream_response(message)
        }
        Some("consumer_create_response" | "consumer_info_response") => consumer_response(message),
        _ => api_response(message),
    }
}

pub(super) fn stream_alternates(message: &Message) -> Outcome {
    let alternates = StreamAlternate::decode_list(&message.bytes, &limits())?;
    Ok(Decoded::new(StreamAlternate::list_to_bytes(&alternates)).with("json", text(&message.bytes)))
}

pub(super) fn sync_request(message: &Message) -> Outcome {
    let request = SyncRequest::decode(&message.bytes, &limits())?;
    Ok(Decoded::new(request.to_bytes())
        .with("json", text(&message.bytes))
        .with("peer", peer(request.peer))
        .with("first_seq", sequence(request.first))
        .with("last_seq", sequence(request.last))
        .with("delete_ranges", request.delete_ranges)
        .with("min_applied", number(request.min_applied.get()))
        .with("jetwake_state", request.state)
        .with("jetwake_of", peer(request.of))
        .with("jetwake_term", number(request.term.get())))
}
