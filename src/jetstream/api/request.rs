//! Parses JetStream API requests to the meta leader from their subject and JSON payload.
//!
//! Upstream: the `JSApi…` subjects and the initial checks of the `js…Request` handlers in
//! `server/jetstream_api.go`.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use serde::Deserialize;

use super::call::{Call, Form};
use super::rules::consumer_request::Action;
use super::rules::stream_check::is_valid_name;
pub use crate::internal::api_json::refusal;
use crate::internal::api_json::{
    invalid_json, is_empty, read, read_optional, read_required, read_with_extra,
};
use crate::limits::Limits;
use crate::wire::{
    ApiError, ConsumerConfig, GoTime, PublishAckResponse, ResponseType, StreamConfig,
    null_as_default, read_json,
};

/// A client's JetStream API request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ApiRequest {
    /// Create a stream.
    CreateStream {
        /// The requested configuration.
        config: Box<StreamConfig>,
        /// Whether to reject the configuration instead of adjusting it.
        pedantic: bool,
    },
    /// Update a stream.
    UpdateStream {
        /// The requested configuration.
        config: Box<StreamConfig>,
        /// Whether to reject the configuration instead of adjusting it.
        pedantic: bool,
    },
    /// Delete a stream.
    DeleteStream(String),
    /// Get a stream's info.
    StreamInfo(String),
    /// List stream names.
    StreamNames(Part),
    /// List the info of all streams.
    StreamList(Part),
    /// Create or update a consumer.
    CreateConsumer {
        /// The stream name.
        stream: String,
        /// The requested configuration.
        config: Box<ConsumerConfig>,
        /// Whether to create, update, or do either.
        action: Action,
        /// Whether to reject the configuration instead of adjusting it.
        pedantic: bool,
    },
    /// Pause or resume a consumer.
    PauseConsumer {
        /// The stream name.
        stream: String,
        /// The consumer name.
        consumer: String,
        /// When the consumer resumes; Go's zero time resumes it now.
        until: GoTime,
    },
    /// Delete a consumer.
    DeleteConsumer {
        /// The stream name.
        stream: String,
        /// The consumer name.
        consumer: String,
    },
    /// Get a consumer's info.
    ConsumerInfo {
        /// The stream name.
        stream: String,
        /// The consumer name.
        consumer: String,
    },
    /// List the names of a stream's consumers.
    ConsumerNames(String, Part),
    /// List the info of a stream's consumers.
    ConsumerList(String, Part),
    /// Move a stream's replica from one server to another.
    RemoveStreamPeer {
        /// The stream name.
        stream: String,
        /// The name or id of the server that gives up its replica.
        peer: String,
    },
    /// Move one of a stream's replicas to another server.
    MoveStream {
        /// The stream name.
        stream: String,
        /// The server that gives up its replica; any if empty.
        server: String,
        /// The cluster that the server must be in, or empty.
        cluster: String,
        /// The domain that the server must be in, or empty.
        domain: String,
        /// Tags that the new server must have, beyond those of the stream's placement.
        tags: Vec<String>,
    },
    /// Return a moving stream to the servers that it is leaving.
    CancelMove(String),
    /// Move a consumer's replica to another server of its stream.
    RemoveConsumerPeer {
        /// The stream name.
        stream: String,
        /// The consumer name.
        consumer: String,
        /// The name or id of the server that gives up its replica.
        peer: String,
    },
}

/// The paging offset and filter of a list request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Part {
    /// The number of items to skip.
    #[serde(deserialize_with = "null_as_default")]
    pub offset: u64,
    /// Lists only streams that capture this subject; all streams if empty.
    #[serde(deserialize_with = "null_as_default")]
    pub subject: String,
}

/// A request rejected during parsing, before the meta leader decides on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The response type; `None` if the subject is not a known API subject.
    pub response_type: Option<ResponseType>,
    /// The reason for the rejection.
    pub error: ApiError,
}

impl Refused {
    /// Encodes the error response.
    pub fn to_bytes(&self) -> Bytes {
        match self.response_type {
            Some(kind) => refusal(kind, self.error.clone()),
            None => {
                let error = Some(self.error.clone());
                PublishAckResponse { error, ..Default::default() }.to_bytes()
            }
        }
    }
}

impl ApiRequest {
    /// Parses a request. Allocates in proportion to the content of the JSON document.
    ///
    /// # Errors
    /// [`Refused`], with the error that nats-server returns.
    pub fn parse(subject: &[u8], payload: &Bytes, limits: &Limits) -> Result<Self, Refused> {
        use ResponseType as T;
        let unknown = || Refused { response_type: None, error: ApiError::BAD_REQUEST };
        let text = core::str::from_utf8(subject).map_err(|_| unknown())?;
        let call = Call::parse(subject);
        let names = || (String::from(call.stream), String::from(call.consumer));
        let parsed = match call.kind {
            T::StreamCreate => stream_config(call.stream, payload, limits)
                .map(|(config, pedantic)| Self::CreateStream { config, pedantic }),
            T::StreamUpdate if call.form == Form::Move => stream_move(call.stream, payload, limits),
            T::StreamCancelMove => Ok(Self::CancelMove(call.stream.into())),
            T::ConsumerRemovePeer | T::ConsumerEvacuatePeer => {
                let (stream, consumer) = names();
                peer(payload, limits).map(|peer| Self::RemoveConsumerPeer {
                    stream,
                    consumer,
                    peer,
                })
            }
            T::StreamUpdate => stream_config(call.stream, payload, limits)
                .map(|(config, pedantic)| Self::UpdateStream { config, pedantic }),
            T::StreamDelete => empty(payload).map(|()| Self::DeleteStream(call.stream.into())),
            // Request options are ignored; the extra details that they select are not returned.
            T::StreamInfo => Ok(Self::StreamInfo(call.stream.into())),
            T::StreamRemovePeer => peer(payload, limits)
                .map(|peer| Self::RemoveStreamPeer { stream: call.stream.into(), peer }),
            T::StreamNames => Part::parse(payload, limits).map(Self::StreamNames),
            T::StreamList => Part::parse(payload, limits).map(Self::StreamList),
            T::ConsumerCreate => {
                // `$JS.API.CONSUMER.CREATE.<stream>.<consumer>.<filter>`
                let filter = text.splitn(7, '.').nth(6).unwrap_or_default();
                let named = match call.form {
                    Form::Named => NameInSubject::Present { name: call.consumer, filter },
                    Form::Durable => NameInSubject::Durable(call.consumer),
                    Form::Plain | Form::Direct | Form::Move => NameInSubject::Absent,
                };
                consumer(call.stream, named, payload, limits)
            }
            T::ConsumerDelete => {
                let (stream, consumer) = names();
                empty(payload).map(|()| Self::DeleteConsumer { stream, consumer })
            }
            T::ConsumerPause => {
                let (stream, consumer) = names();
                pause(payload, limits).map(|until| Self::PauseConsumer { stream, consumer, until })
            }
            T::ConsumerInfo => {
                let (stream, consumer) = names();
                empty(payload).map(|()| Self::ConsumerInfo { stream, consumer })
            }
            T::ConsumerNames => consumer_page(payload, limits)
                .map(|part| Self::ConsumerNames(call.stream.into(), part)),
            T::ConsumerList => consumer_page(payload, limits)
                .map(|part| Self::ConsumerList(call.stream.into(), part)),
            _ => return Err(unknown()),
        };
        parsed.map_err(|error| Refused { response_type: Some(call.kind), error })
    }

    /// The type of the response to this request.
    pub const fn response_type(&self) -> ResponseType {
        match self {
            Self::CreateStream { .. } => ResponseType::StreamCreate,
            Self::UpdateStream { .. } => ResponseType::StreamUpdate,
            Self::DeleteStream(_) => ResponseType::StreamDelete,
            Self::StreamInfo(_) => ResponseType::StreamInfo,
            Self::StreamNames(_) => ResponseType::StreamNames,
            Self::StreamList(_) => ResponseType::StreamList,
            Self::CreateConsumer { .. } => ResponseType::ConsumerCreate,
            Self::PauseConsumer { .. } => ResponseType::ConsumerPause,
            Self::DeleteConsumer { .. } => ResponseType::ConsumerDelete,
            Self::ConsumerInfo { .. } => ResponseType::ConsumerInfo,
            Self::ConsumerNames(..) => ResponseType::ConsumerNames,
            Self::ConsumerList(..) => ResponseType::ConsumerList,
            Self::RemoveStreamPeer { .. } => ResponseType::StreamRemovePeer,
            Self::MoveStream { .. } => ResponseType::StreamUpdate,
            Self::CancelMove(_) => ResponseType::StreamCancelMove,
            Self::RemoveConsumerPeer { .. } => ResponseType::ConsumerRemovePeer,
        }
    }

    /// Whether the request is read-only.
    pub const fn is_read_only(&self) -> bool {
        !matches!(
            self,
            Self::CreateStream { .. }
                | Self::UpdateStream { .. }
                | Self::DeleteStream(_)
                | Self::CreateConsumer { .. }
                | Self::PauseConsumer { .. }
                | Self::DeleteConsumer { .. }
                | Self::RemoveStreamPeer { .. }
                | Self::MoveStream { .. }
                | Self::CancelMove(_)
                | Self::RemoveConsumerPeer { .. }
        )
    }
}

fn empty(payload: &Bytes) -> Result<(), ApiError> {
    if is_empty(payload) { Ok(()) } else { Err(ApiError::NOT_EMPTY_REQUEST) }
}

/// The paging offset of a list request, where a negative one counts as zero.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Paging {
    #[serde(deserialize_with = "null_as_default")]
    offset: i64,
}

impl Part {
    /// Parses the payload of a request that lists streams.
    pub(crate) fn parse(payload: &Bytes, limits: &Limits) -> Result<Self, ApiError> {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Filtered {
            #[serde(deserialize_with = "null_as_default")]
            offset: i64,
            #[serde(deserialize_with = "null_as_default")]
            subject: String,
        }
        let Filtered { offset, subject } = read_optional(payload, limits)?;
        Ok(Self { offset: offset.max(0).unsigned_abs(), subject })
    }
}

fn consumer_page(payload: &Bytes, limits: &Limits) -> Result<Part, ApiError> {
    let Paging { offset } = read_optional(payload, limits)?;
    Ok(Part { offset: offset.max(0).unsigned_abs(), ..Part::default() })
}

/// Parses the payload of a request to remove a stream's peer.
fn peer(payload: &Bytes, limits: &Limits) -> Result<String, ApiError> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Removal {
        #[serde(deserialize_with = "null_as_default")]
        peer: String,
    }
    let Removal { peer } = read_required(payload, limits)?;
    if peer.is_empty() { Err(ApiError::BAD_REQUEST) } else { Ok(peer) }
}

/// Parses the payload of a request to move a stream. A server's name is unique, so its `cluster` and
/// `domain` add nothing.
fn stream_move(stream: &str, payload: &Bytes, limits: &Limits) -> Result<ApiRequest, ApiError> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Move {
        server: Option<String>,
        tags: Option<Vec<String>>,
        cluster: Option<String>,
        domain: Option<String>,
    }
    let Move { server, tags, cluster, domain } = read(payload, limits)?;
    let [server, cluster, domain] = [server, cluster, domain].map(Option::unwrap_or_default);
    let tags = tags.unwrap_or_default();
    Ok(ApiRequest::MoveStream { stream: stream.into(), server, cluster, domain, tags })
}

/// The payload of a pause request.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Pause {
    #[serde(deserialize_with = "null_as_default")]
    pause_until: GoTime,
}

fn pause(payload: &Bytes, limits: &Limits) -> Result<GoTime, ApiError> {
    if payload.is_empty() {
        return Ok(GoTime::ZERO);
    }
    read::<Pause>(payload, limits).map(|pause| pause.pause_until)
}

/// The request fields that accompany a stream configuration.
#[derive(Default, Deserialize)]
#[serde(default)]
struct RequestOptions {
    #[serde(deserialize_with = "null_as_default")]
    pedantic: bool,
}

fn stream_config(
    name: &str,
    payload: &Bytes,
    limits: &Limits,
) -> Result<(Box<StreamConfig>, bool), ApiError> {
    let (config, document): (StreamConfig, _) = read_with_extra(payload, "pedantic", limits)?;
    let extra: Result<RequestOptions, _> = read_json("api_request", &document, limits);
    let RequestOptions { pedantic } = extra.map_err(|error| invalid_json(&error))?;
    if config.name != name {
        return Err(ApiError::STREAM_MISMATCH);
    }
    if name.contains(['\\', '/']) {
        return Err(ApiError::STREAM_NAME_CONTAINS_PATH_SEPARATORS);
    }
    Ok((Box::new(config), pedantic))
}

/// The payload of a request to create or update a consumer.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Consumer {
    #[serde(deserialize_with = "null_as_default")]
    stream_name: String,
    #[serde(deserialize_with = "null_as_default")]
    config: ConsumerConfig,
    action: String,
    #[serde(deserialize_with = "null_as_default")]
    pedantic: bool,
}

/// The consumer name that a request subject carries.
#[derive(Clone, Copy)]
enum NameInSubject<'a> {
    /// No name: the legacy subject for ephemeral consumers.
    Absent,
    /// A durable name: the legacy subject for durable consumers.
    Durable(&'a str),
    /// A name and a filter subject, which may be empty.
    Present { name: &'a str, filter: &'a str },
}

fn consumer(
    stream: &str,
    named: NameInSubject<'_>,
    payload: &Bytes,
    limits: &Limits,
) -> Result<ApiRequest, ApiError> {
    let mut request: Consumer = read(payload, limits)?;
    let action = match request.action.as_str() {
        "" => Action::CreateOrUpdate,
        "create" => Action::Create,
        "update" => Action::Update,
        other => return Err(invalid_json(&format!("unknown action {other:?}"))),
    };
    if request.stream_name != stream {
        return Err(ApiError::STREAM_MISMATCH);
    }
    let config = &mut request.config;
    match named {
        NameInSubject::Absent if !config.durable_name.is_empty() => {
            return Err(ApiError::CONSUMER_EPHEMERAL_WITH_DURABLE_NAME);
        }
        NameInSubject::Absent => {}
        NameInSubject::Durable(name) | NameInSubject::Present { name, .. } => {
            check_name(name)?;
            if matches!(named, NameInSubject::Durable(_)) && config.durable_name.is_empty() {
                return Err(ApiError::CONSUMER_DURABLE_NAME_NOT_SET);
            }
            if !config.durable_name.is_empty() && config.durable_name != name {
                return Err(ApiError::CONSUMER_DURABLE_NAME_NOT_MATCH_SUBJECT);
            }
            config.name = name.to_string();
        }
    }
    if let NameInSubject::Present { filter, .. } = named
        && !filter.is_empty()
    {
        if !config.filter_subjects.is_empty() {
            return Err(ApiError::CONSUMER_MULTIPLE_FILTERS_NOT_ALLOWED);
        }
        if config.filter_subject != filter {
            return Err(ApiError::CONSUMER_CREATE_FILTER_SUBJECT_MISMATCH);
        }
    }
    let (config, pedantic) = (Box::new(request.config), request.pedantic);
    Ok(ApiRequest::CreateConsumer { stream: stream.into(), config, action, pedantic })
}

fn check_name(name: &str) -> Result<(), ApiError> {
    if name.contains(['\\', '/']) {
        return Err(ApiError::CONSUMER_NAME_CONTAINS_PATH_SEPARATORS);
    }
    if is_valid_name(name) { Ok(()) } else { Err(ApiError::BAD_REQUEST) }
}
