//! The send queue of one connection: bounded, with two lanes, and framed as items are pushed.
//!
//! Items pushed between two writes share a frame, so that many small messages cost one header, one
//! checksum and one system call. The writer returns its buffers to the outbox for reuse.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::BytesMut;
use serde::Serialize;
use thiserror::Error;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;

use super::frame::{self, FRAME_FULL, HEADER, Kind};

/// Maximum capacity of a buffer that is kept for reuse, in bytes.
const MAX_SPARE_CAPACITY: usize = 2 * FRAME_FULL;
/// Maximum number of buffers kept for reuse.
const MAX_SPARE_BUFFERS: usize = 4;

/// The reason that an outbox rejected an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SendError {
    /// There is no connection.
    #[error("there is no connection")]
    Closed,
    /// The queued bytes have reached the limit.
    #[error("the send queue is full")]
    Full,
    /// The item exceeds the other side's size limit.
    #[error("the item exceeds the other side's size limit")]
    TooLarge,
}

/// One of an outbox's two queues. A full lane does not block the other, and items are ordered only
/// within a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Latency-sensitive traffic, which is written first.
    Live = 0,
    /// Catchup traffic, which may fill a whole window. It is written when the live lane is empty.
    Bulk = 1,
}

/// The send queue of one connection. It is closed until [`Outbox::open`].
#[derive(Debug)]
pub(crate) struct Outbox {
    state: Mutex<State>,
    filled: Notify,
    limit: usize,
}

#[derive(Debug, Default)]
struct State {
    open: bool,
    lanes: [Queue; 2],
    /// Maximum item size that the other side accepts, in bytes.
    max_item: usize,
    spare: Vec<BytesMut>,
}

/// The items of one lane.
#[derive(Debug, Default)]
struct Queue {
    /// Buffers of frames, oldest first. Only the last may end in an open frame.
    buffers: VecDeque<BytesMut>,
    /// The kind and offset of the open frame in the last buffer.
    frame: Option<(Kind, usize)>,
    /// Bytes queued and not yet written.
    waiting: usize,
}

impl Outbox {
    /// Creates an outbox in which each lane rejects items once it holds `limit` bytes.
    pub(crate) fn new(limit: usize) -> Self {
        Self { state: Mutex::default(), filled: Notify::new(), limit }
    }

    /// Empties the outbox and opens it for a connection whose other side accepts items of up to
    /// `max_item` bytes.
    pub(crate) fn open(&self, max_item: u64) {
        let mut state = self.state();
        state.reset();
        state.open = true;
        state.max_item = usize::try_from(max_item).unwrap_or(usize::MAX);
    }

    /// Drops the queued items, stops the writer, and rejects new items until the outbox is
    /// reopened.
    pub(crate) fn close(&self) {
        self.state().reset();
        self.filled.notify_one();
    }

    /// Bytes queued and not yet written.
    pub(crate) fn waiting(&self) -> usize {
        self.state().waiting()
    }

    /// Whether the outbox is open, which means that there is a connection.
    pub(crate) fn is_open(&self) -> bool {
        self.state().open
    }

    /// Queues an item. It joins the lane's open frame if that has the same kind.
    ///
    /// # Errors
    /// [`SendError`]; the item is not queued.
    pub(crate) fn push<T: Serialize>(
        &self,
        lane: Lane,
        kind: Kind,
        item: &T,
    ) -> Result<(), SendError> {
        let mut state = self.state();
        if !state.open {
            return Err(SendError::Closed);
        }
        let State { lanes, max_item, spare, .. } = &mut *state;
        let queue = &mut lanes[lane as usize];
        if queue.waiting >= self.limit {
            return Err(SendError::Full);
        }
        let was_empty = queue.waiting == 0;
        queue.push(kind, item, *max_item, spare)?;
        drop(state);
        if was_empty {
            self.filled.notify_one();
        }
        Ok(())
    }

    /// Queues a frame without a body.
    pub(crate) fn push_empty(&self, kind: Kind) {
        let mut state = self.state();
        if state.open {
            let State { lanes: [live, _], spare, .. } = &mut *state;
            live.close_frame();
            live.begin_frame(kind, spare);
            drop(state);
            self.filled.notify_one();
        }
    }

    /// Writes queued frames until the outbox closes or a write fails. Calls `after` with the number
    /// of bytes after each write.
    ///
    /// # Errors
    /// The writer's error.
    pub(crate) async fn write_to(
        &self,
        mut writer: impl AsyncWrite + Unpin,
        mut after: impl FnMut(usize),
    ) -> std::io::Result<()> {
        loop {
            let taken = {
                let mut state = self.state();
                if !state.open {
                    return Ok(());
                }
                state.take()
            };
            match taken {
                Some((lane, buffer)) => {
                    writer.write_all(&buffer).await?;
                    let length = buffer.len();
                    let drained = self.state().recycle(lane, buffer);
                    if drained {
                        writer.flush().await?;
                    }
                    after(length);
                }
                None => self.filled.notified().await,
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Poisoning is harmless: the state is consistent wherever a panic can occur.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn reset(&mut self) {
        self.open = false;
        self.lanes = Default::default();
    }

    fn waiting(&self) -> usize {
        self.lanes.iter().map(|queue| queue.waiting).sum()
    }

    fn take(&mut self) -> Option<(Lane, BytesMut)> {
        let [live, bulk] = &mut self.lanes;
        let live = live.take().map(|buffer| (Lane::Live, buffer));
        live.or_else(|| bulk.take().map(|buffer| (Lane::Bulk, buffer)))
    }

    /// Takes back a buffer that has been written. Returns whether the outbox is now empty.
    fn recycle(&mut self, lane: Lane, mut buffer: BytesMut) -> bool {
        let queue = &mut self.lanes[lane as usize];
        queue.waiting = queue.waiting.saturating_sub(buffer.len());
        if buffer.capacity() <= MAX_SPARE_CAPACITY && self.spare.len() < MAX_SPARE_BUFFERS {
            buffer.clear();
            self.spare.push(buffer);
        }
        self.waiting() == 0
    }
}

impl Queue {
    fn push<T: Serialize>(
        &mut self,
        kind: Kind,
        item: &T,
        max_item: usize,
        spare: &mut Vec<BytesMut>,
    ) -> Result<(), SendError> {
        if self.frame.is_some_and(|(open, _)| open != kind) {
            self.close_frame();
        }
        if self.frame.is_none() {
            self.begin_frame(kind, spare);
        }
        let (Some(buffer), Some((_, start))) = (self.buffers.back_mut(), self.frame) else {
            // Unreachable: a frame was opened above.
            return Err(SendError::Closed);
        };
        let before = buffer.len();
        let fits = frame::append(buffer, kind, item).is_ok()
            && buffer.len().saturating_sub(before) <= max_item;
        if !fits {
            buffer.truncate(before);
            if before == start + HEADER {
                buffer.truncate(start);
                self.frame = None;
                self.waiting -= HEADER;
            }
            return Err(SendError::TooLarge);
        }
        self.waiting += buffer.len() - before;
        if buffer.len() - start - HEADER >= FRAME_FULL {
            self.close_frame();
        }
        Ok(())
    }

    fn begin_frame(&mut self, kind: Kind, spare: &mut Vec<BytesMut>) {
        let full = |buffer: &BytesMut| buffer.len() >= FRAME_FULL;
        if self.buffers.back().is_none_or(full) {
            self.buffers.push_back(spare.pop().unwrap_or_default());
        }
        if let Some(buffer) = self.buffers.back_mut() {
            self.frame = Some((kind, frame::open(buffer, kind)));
            self.waiting += HEADER;
        }
    }

    fn close_frame(&mut self) {
        if let (Some((_, start)), Some(buffer)) = (self.frame.take(), self.buffers.back_mut())
            && frame::close(buffer, start).is_err()
        {
            // Only a single item of 4 GiB can cause this, and `max_item` excludes it.
            self.waiting -= buffer.len() - start;
            buffer.truncate(start);
        }
    }

    fn take(&mut self) -> Option<BytesMut> {
        if self.buffers.len() == 1 {
            self.close_frame();
        }
        self.buffers.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::super::frame::{Frame, decode};
    use super::*;

    fn frames(outbox: &Outbox) -> Vec<Frame> {
        let mut frames = Vec::new();
        while let Some((lane, mut buffer)) = {
            let mut state = outbox.state();
            state.take()
        } {
            let written = buffer.clone();
            while let Some(frame) = decode(&mut buffer, 1 << 24).expect("a valid frame") {
                frames.push(frame);
            }
            assert!(buffer.is_empty(), "a buffer ends in half a frame");
            outbox.state().recycle(lane, written);
        }
        frames
    }

    #[test]
    fn items_of_one_kind_share_a_frame() {
        let outbox = Outbox::new(1 << 20);
        outbox.open(1000);
        for group in 0..500_u64 {
            outbox.push(Lane::Live, Kind::Messages, &group).expect("there is room");
        }
        outbox.push_empty(Kind::Ping);
        outbox.push(Lane::Live, Kind::Messages, &1_u8).expect("there is room");
        let kinds: Vec<_> = frames(&outbox).iter().map(|frame| frame.kind).collect();
        assert_eq!(kinds, [Kind::Messages, Kind::Ping, Kind::Messages]);
        assert_eq!(outbox.waiting(), 0);
    }

    #[test]
    fn a_full_frame_is_followed_by_another() {
        let outbox = Outbox::new(1 << 24);
        outbox.open(1 << 20);
        let item = "x".repeat(100_000);
        for _ in 0..10 {
            outbox.push(Lane::Live, Kind::Messages, &item).expect("there is room");
        }
        let lengths: Vec<_> = frames(&outbox).iter().map(|frame| frame.body.len()).collect();
        assert_eq!(lengths, [300_009, 300_009, 300_009, 100_003]);
        assert_eq!(outbox.waiting(), 0);
    }

    #[test]
    fn the_bounds_hold() {
        let outbox = Outbox::new(100);
        assert_eq!(outbox.push(Lane::Live, Kind::Messages, &1_u8), Err(SendError::Closed));
        outbox.open(50);
        let fifty = "x".repeat(49);
        assert_eq!(
            outbox.push(Lane::Live, Kind::Messages, &"x".repeat(50)),
            Err(SendError::TooLarge)
        );
        assert_eq!(outbox.waiting(), 0, "an empty frame was left behind");
        assert_eq!(outbox.push(Lane::Live, Kind::Messages, &fifty), Ok(()));
        assert_eq!(outbox.push(Lane::Live, Kind::Messages, &fifty), Ok(()));
        assert_eq!(outbox.push(Lane::Live, Kind::Messages, &1_u8), Err(SendError::Full));
        assert_eq!(frames(&outbox).len(), 1);
        assert_eq!(outbox.push(Lane::Live, Kind::Messages, &1_u8), Ok(()));
        outbox.close();
        assert_eq!((outbox.waiting(), outbox.is_open()), (0, false));
    }

    #[test]
    fn bulk_leaves_when_nothing_else_waits_and_holds_up_nothing() {
        let outbox = Outbox::new(1000);
        outbox.open(1 << 20);
        let bulk = "x".repeat(2000);
        assert_eq!(outbox.push(Lane::Bulk, Kind::Messages, &bulk), Ok(()));
        assert_eq!(outbox.push(Lane::Bulk, Kind::Messages, &bulk), Err(SendError::Full));
        assert_eq!(outbox.push(Lane::Live, Kind::Messages, &1_u8), Ok(()));
        let bodies: Vec<_> = frames(&outbox).iter().map(|frame| frame.body.len()).collect();
        assert_eq!(bodies, [1, 2002]);
        assert_eq!(outbox.waiting(), 0);
    }
}
