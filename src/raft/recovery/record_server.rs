//! Supplies the records that are corrupt on other members (see `log_repair`).

use alloc::boxed::Box;

use bytes::Bytes;

use crate::ids::PeerId;
use crate::internal::outbox::Outbox;
use crate::internal::sorted::SortedMap;
use crate::raft::{DropReason, Env, Load, Loads, View, check_identity, send_to};
use crate::subject::Subject;
use crate::wire::RecordRequest;

/// The record requests that wait for the disk.
#[derive(Debug, Default)]
pub(crate) struct RecordServer {
    /// The inboxes of the members for which a record is being loaded. Most replicas never have any.
    inboxes: Option<Box<SortedMap<PeerId, Subject>>>,
}

impl RecordServer {
    /// Serves another member's record request, if this log contains the anchor.
    pub(crate) fn serve(
        &mut self,
        env: &mut Env<'_>,
        loads: &mut Loads,
        from: Option<PeerId>,
        reply: Option<Subject>,
        payload: &Bytes,
    ) -> Result<(), DropReason> {
        let RecordRequest { sender, index, anchor_index, anchor_term } =
            RecordRequest::decode(payload)?;
        let peer = check_identity(from, sender)?;
        let View { me, log, membership, .. } = *env.view;
        membership.check_member(Some(peer))?;
        let has_record = (log.first()..=anchor_index.min(log.durable())).contains(&index)
            && log.term(anchor_index) == Some(anchor_term);
        let Some(inbox) = reply.filter(|_| has_record && peer != me) else { return Ok(()) };
        if let Some(record) = log.record(index) {
            env.out.push(send_to(peer, inbox, None, record.clone()));
        } else if !loads.any(|load| *load == Load::Record(peer)) {
            self.inboxes.get_or_insert_default().insert(peer, inbox);
            loads.records(env, index, index, Load::Record(peer));
        }
        Ok(())
    }

    /// Sends the record that was loaded for another member, if the load has found it.
    pub(crate) fn loaded(&mut self, out: &mut Outbox, peer: PeerId, records: &[Bytes]) {
        let inbox = self.inboxes.as_mut().and_then(|inboxes| inboxes.remove(&peer));
        if let (Some(inbox), Some(record)) = (inbox, records.first()) {
            out.push(send_to(peer, inbox, None, record.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Index, Term};
    use crate::raft::tests::{Fixture, GROUP, peer};
    use crate::raft::{Log, Position};

    #[test]
    fn a_repeated_request_starts_a_load_only_if_the_last_was_cancelled() {
        let (mut member, term) = (Fixture::new(&[]), Term::new(1));
        member.log = Log::new(GROUP, Position::default(), 0);
        (0..2).for_each(|_| member.log.replay(term, &member.next_record(1)));
        let index = Index::new(1);
        let request =
            RecordRequest { sender: peer("b"), index, anchor_index: index, anchor_term: term };
        let (mut server, mut loads) = (RecordServer::default(), Loads::default());
        for (cancels, started) in [(false, 1), (false, 0), (true, 1)] {
            loads.cancel(|_| cancels);
            let inbox = Some(Subject::from_static("inbox"));
            member
                .run(|env| server.serve(env, &mut loads, None, inbox, &request.to_bytes()))
                .unwrap();
            assert_eq!(member.commands().len(), started, "cancelled: {cancels}");
        }
    }
}
