//! The core's side of a plain group: committed entries are dispatched to the driver unchanged.

use alloc::collections::VecDeque;
use alloc::format;

use bytes::Bytes;

use crate::command::{Answer, Command, Success};
use crate::ids::{GroupId, Index, RequestId};
use crate::outbox::Outbox;
use crate::raft::{Committed, Installed};
use crate::wire::{ApiError, EntryKind};

/// The pending proposals of a plain group.
#[derive(Debug, Default)]
pub(crate) struct Plain {
    /// The uncommitted proposals of this leadership, in order. `None` stands for a forwarded
    /// proposal, which has no local client.
    waiting: VecDeque<Option<RequestId>>,
}

impl Plain {
    /// Records an accepted proposal, to respond once it is committed.
    pub(super) fn proposed(&mut self, id: RequestId) {
        self.waiting.push_back(Some(id));
    }

    /// Records an accepted proposal that another member forwarded.
    pub(super) fn forwarded(&mut self) {
        self.waiting.push_back(None);
    }

    /// Dispatches a committed record, and responds to the clients that proposed its entries.
    /// Returns whether it had entries to dispatch.
    pub(super) fn apply(
        &mut self,
        group: GroupId,
        committed: &Committed,
        own: bool,
        out: &mut Outbox,
    ) -> bool {
        let entries = committed.entry.entries.data_of(EntryKind::Normal);
        if own {
            let (index, mut answer) = (committed.index, None);
            for position in 0..entries.len() {
                if let Some(Some(id)) = self.waiting.pop_front() {
                    let json = || answer.get_or_insert_with(|| index_answer(index)).clone();
                    out.succeed(id, Success::Committed { index, position }, json);
                }
            }
        }
        let any = !entries.is_empty();
        if any {
            out.push(Command::Apply { group, index: committed.index, entries });
        }
        any
    }

    /// Dispatches a snapshot, or one chunk of it.
    pub(super) fn install(&mut self, group: GroupId, installed: Installed, out: &mut Outbox) {
        let Installed { position, offset, data, last } = installed;
        let index = position.index;
        out.push(match (offset, last) {
            (0, true) => Command::ApplySnapshot { group, index, data },
            _ => Command::ApplySnapshotPart { group, index, offset, part: data, last },
        });
    }

    /// Fails all pending proposals. The next leader may or may not commit them.
    pub(super) fn leadership_lost(&mut self, out: &mut Outbox) {
        for id in self.waiting.drain(..).flatten() {
            out.answer(id, super::error_answer(ApiError::CLUSTER_NOT_AVAIL));
        }
    }
}

/// The JSON response that names a record: `{"index":n}`.
pub(super) fn index_answer(index: Index) -> Answer {
    Answer::Json(Bytes::from(format!("{{\"index\":{index}}}").into_bytes()))
}
