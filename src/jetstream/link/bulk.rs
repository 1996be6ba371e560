//! API requests that change many streams, with a request to the meta group for each.
//!
//! Invariant: the client gets one response, after the last of those, with the first error if any.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Link;
use crate::event::Request;
use crate::groups::Groups;
use crate::ids::GroupId;
use crate::wire::{ApiError, ApiResponse, ClientInfo, ResponseType, go_json};

/// Maximum requests in flight, which leaves the meta group room for those of other clients.
const WINDOW: usize = 32;

/// The request in progress.
#[derive(Debug)]
pub(super) struct Bulk {
    meta: GroupId,
    reply: Bytes,
    kind: ResponseType,
    /// The account and subject of each request that is not made yet, and the payload of all.
    subjects: Vec<(String, String)>,
    payload: Bytes,
    in_flight: usize,
    error: Option<ApiError>,
}

impl Link {
    /// Starts to make a request for each subject, unless another such series is in progress.
    pub(crate) fn start_bulk(
        &mut self,
        groups: &mut Groups,
        (meta, kind, reply): (GroupId, ResponseType, Bytes),
        subjects: Vec<(String, String)>,
        payload: Bytes,
    ) -> Result<(), ApiError> {
        if self.bulk.is_some() {
            return Err(ApiError::STREAM_TOO_MANY_REQUESTS);
        }
        self.bulk = Some(Bulk { meta, reply, kind, subjects, payload, in_flight: 0, error: None });
        self.advance_bulk(groups);
        Ok(())
    }

    /// Handles the response to one of the requests.
    pub(super) fn complete_in_bulk(&mut self, groups: &mut Groups, error: Option<ApiError>) {
        let Some(bulk) = &mut self.bulk else { return };
        bulk.in_flight -= 1;
        // The stream was deleted or moved meanwhile.
        let done = [ApiError::STREAM_NOT_FOUND, ApiError::CLUSTER_PEER_NOT_MEMBER];
        let error = error.filter(|error| !done.iter().any(|other| error.is(other)));
        bulk.error = bulk.error.take().or(error);
        self.advance_bulk(groups);
    }

    fn advance_bulk(&mut self, groups: &mut Groups) {
        while let Some(bulk) = self.bulk.as_mut().filter(|bulk| bulk.in_flight < WINDOW)
            && let Some((account, subject)) = bulk.subjects.pop()
        {
            bulk.in_flight += 1;
            let (meta, payload) = (bulk.meta, bulk.payload.clone());
            let client =
                go_json::to_string(&ClientInfo { account, ..ClientInfo::default() }).into();
            let request = Request::Api { client, subject: subject.into(), payload };
            self.request_in_bulk(groups, meta, request);
        }
        let Some(Bulk { reply, kind, error, .. }) = self.bulk.take_if(|it| it.in_flight == 0)
        else {
            return;
        };
        match error {
            Some(error) if error.is(&ApiError::CLUSTER_NOT_LEADER) => {
                self.refuse(groups, &reply, kind, ApiError::CLUSTER_NOT_AVAIL);
            }
            Some(error) => self.refuse(groups, &reply, kind, error),
            None if kind == ResponseType::AccountPurge => {
                let json = serde_json::json!({ "type": kind, "initiated": true });
                self.respond(groups, &reply, kind, alloc::format!("{json}").into());
            }
            None => self.respond(groups, &reply, kind, ApiResponse::success(kind).to_bytes()),
        }
    }
}
