//! The difference between what is written and what is synced.

use alloc::collections::VecDeque;

/// Data that changes by writes: a log or a store.
pub trait Contents: Clone {
    /// One write.
    type Write: Clone + core::fmt::Debug;

    /// Performs a write.
    fn perform(&mut self, write: &Self::Write);
}

/// Data as reads see it, and as a power cut would leave it.
#[derive(Clone, Debug)]
pub struct Buffered<T: Contents> {
    current: T,
    /// `None` if every write is durable at once.
    durable: Option<T>,
    unsynced: VecDeque<T::Write>,
}

impl<T: Contents + Default> Default for Buffered<T> {
    fn default() -> Self {
        Self { durable: Some(T::default()), ..Self::write_through(T::default()) }
    }
}

impl<T: Contents> Buffered<T> {
    /// Holds data to which every write is durable at once.
    pub const fn write_through(current: T) -> Self {
        Self { current, durable: None, unsynced: VecDeque::new() }
    }

    /// The data with all writes.
    pub const fn current(&self) -> &T {
        &self.current
    }

    /// The data with only the synced writes.
    pub const fn durable(&self) -> &T {
        match &self.durable {
            Some(durable) => durable,
            None => &self.current,
        }
    }

    /// The number of unsynced writes.
    pub fn unsynced(&self) -> usize {
        self.unsynced.len()
    }

    /// Performs a write without syncing it.
    pub fn write(&mut self, write: T::Write) {
        self.current.perform(&write);
        if self.durable.is_some() {
            self.unsynced.push_back(write);
        }
    }

    /// Makes the oldest unsynced write durable, and returns it.
    pub fn sync_one(&mut self) -> Option<T::Write> {
        let write = self.unsynced.pop_front()?;
        self.durable.as_mut()?.perform(&write);
        Some(write)
    }

    /// Makes up to this many of the oldest unsynced writes durable.
    pub fn sync(&mut self, writes: usize) {
        for _ in 0..writes.min(self.unsynced()) {
            self.sync_one();
        }
    }

    /// Reverts to the durable data.
    pub fn lose_unsynced(&mut self) {
        if let Some(durable) = self.durable.as_ref().filter(|_| !self.unsynced.is_empty()) {
            self.current.clone_from(durable);
            self.unsynced.clear();
        }
    }

    /// Changes the durable data outside any write, and reverts to it.
    pub fn change_durable<R>(&mut self, change: impl FnOnce(&mut T) -> R) -> R {
        let result = change(self.durable.as_mut().unwrap_or(&mut self.current));
        if let Some(durable) = &self.durable {
            self.current.clone_from(durable);
        }
        self.unsynced.clear();
        result
    }

    /// Changes the durable and then the current data outside any write. Returns the result for
    /// the current data.
    pub fn for_each_copy<R>(&mut self, mut change: impl FnMut(&mut T) -> R) -> R {
        if let Some(durable) = &mut self.durable {
            change(durable);
        }
        change(&mut self.current)
    }
}
