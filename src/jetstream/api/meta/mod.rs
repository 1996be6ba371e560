//! The meta leader's side of the API, which the coordinator runs.
//!
//! `proposals` makes changes, also those to the plain groups of `machines`, and `responses` reports
//! their results. `queries` answers the other requests with `info_fanout`, `refusals` confirms a "not found",
//! `restore` assigns the streams of backups, and `servers` publishes the advisories about servers.

pub(crate) mod info_fanout;
mod machines;
mod proposals;
pub(super) mod queries;
mod refusals;
mod responses;
pub(crate) mod restore;
mod servers;

use core::mem::take;

use bytes::Bytes;

use self::proposals::{ApiChange, Proposals};
use self::queries::Queries;
use self::refusals::{Refusal, Refusals};
use self::servers::Servers;
use crate::event::{Request, Routed};
use crate::exchange::{Findings, MetaRequest, PeerMessage};
use crate::groups::meta_host::MetaHost;
use crate::internal::response::Response;
use crate::jetstream::api::request::ApiRequest;
use crate::limits::Limits;
use crate::time::Time;
use crate::wire::{ApiError, ClientInfo};

#[derive(Debug, Default)]
pub(crate) struct MetaApi {
    proposals: Proposals,
    queries: Queries,
    refusals: Refusals,
    servers: Servers,
}

impl MetaApi {
    /// Handles a request of the API, and passes any other to the meta group.
    pub(crate) fn request(&mut self, host: &mut MetaHost, request: MetaRequest) {
        let MetaRequest { id, group, request, reply, .. } = request;
        let Request::Api { client, subject, payload } = request else {
            return host.groups.request(id, group, request);
        };
        let (is_meta, limits) = (Some(group) == host.groups.meta, &host.groups.config.limits);
        let request = match ApiRequest::parse(&subject, &payload, limits) {
            Ok(request) if is_meta || request.is_read_only() => request,
            Err(refused) if is_meta => {
                let json = refused.to_bytes();
                return host.groups.out.answer(id, Response::failure(refused.error, json));
            }
            _ => return host.groups.out.answer(id, Response::error(ApiError::BAD_REQUEST)),
        };
        let kind = request.response_type();
        let begun = read_client(&client, limits).and_then(|client| match request.is_read_only() {
            _ if !is_meta => Err(ApiError::BAD_REQUEST),
            true => self.queries.begin(host, id, client.unwrap_or_default(), request),
            false => {
                let change = ApiChange { id, request, client, subject, reply };
                change.check(&host.groups).and_then(|()| self.proposals.begin(host, change))
            }
        });
        if let Err(error) = begun {
            self.refusals.refuse(host, Refusal { id, kind, error });
        }
    }

    pub(crate) fn found(&mut self, host: &mut MetaHost, findings: Findings) {
        self.proposals.found(host, findings);
    }

    /// Takes a replica's info. Returns whether the message is one.
    pub(crate) fn receive(&mut self, host: &mut MetaHost, message: &PeerMessage) -> bool {
        self.proposals.receive(host, &message.subject, &message.payload)
            || self.queries.receive(host, message)
    }

    /// Responds to the requests that the meta group has committed, and begins those that it has routed here.
    pub(crate) fn follow(&mut self, host: &mut MetaHost) {
        self.servers.review(host);
        self.refusals.send_confirmed(host);
        self.proposals.refusals.send_confirmed(host);
        for (waiting, stream) in
            host.meta_mut().map(|it| take(&mut it.finished)).unwrap_or_default()
        {
            let Some(meta) = host.meta() else { break };
            let json =
                responses::to_change(meta, &waiting, stream.as_deref(), host.groups.wall_time());
            let refuse = |error| Response::refusal(waiting.kind, error).in_doubt();
            host.groups.out.answer(waiting.request, json.map_or_else(refuse, Response::done));
        }
        for pending in host.group_mut().map(|it| take(&mut it.routing.managed)).unwrap_or_default()
        {
            let Routed::Manage { kind, name, change } = &pending.request else { continue };
            let mut left = Ok(None);
            host.with(|group, cx| {
                left = machines::manage(group, cx, pending.id, (kind, name), change)
            });
            if let Err(error) =
                left.and_then(|it| it.map_or(Ok(()), |it| self.proposals.begin(host, it)))
            {
                host.with(|group, context| group.routing.refuse(context, pending, error));
            }
        }
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.proposals.deadline().into_iter().chain(self.queries.deadline()).min()
    }

    pub(crate) fn deadline_reached(&mut self, host: &mut MetaHost) {
        self.proposals.expire(host);
        self.queries.retry(host);
    }
}

/// Parses the client information of a request, if it has any.
fn read_client(client: &Bytes, limits: &Limits) -> Result<Option<ClientInfo>, ApiError> {
    if client.is_empty() {
        return Ok(None);
    }
    let read = crate::wire::read_json("client_info", client, limits);
    read.map(Some).map_err(|error| ApiError::INVALID_JSON.with(&[("err", &error)]))
}
