//! A box that keeps the code for dropping its contents in this crate.
//!
//! Each crate that drops a value compiles the code for that, down to the last field. For a node,
//! those are thousands of functions, and they would lengthen the build of every program that has one.

use alloc::boxed::Box;
use core::fmt;
use core::mem::ManuallyDrop;
use core::ops::{Deref, DerefMut};

const TAKEN_LAST: &str = "the contents are taken only when the box ends";

/// A `Box` that drops its contents through a function pointer, which only [`new`](Self::new) compiles.
pub(crate) struct OpaqueBox<T> {
    /// `None` only while the box ends.
    contents: ManuallyDrop<Option<Box<T>>>,
    release: fn(&mut Option<Box<T>>),
}

impl<T> OpaqueBox<T> {
    pub(crate) fn new(value: T) -> Self {
        let contents = ManuallyDrop::new(Some(Box::new(value)));
        Self { contents, release: |contents| *contents = None }
    }

    pub(crate) fn into_inner(mut self) -> T {
        *self.contents.take().expect(TAKEN_LAST)
    }
}

impl<T> Drop for OpaqueBox<T> {
    fn drop(&mut self) {
        (self.release)(&mut self.contents);
    }
}

impl<T> Deref for OpaqueBox<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.contents.as_deref().expect(TAKEN_LAST)
    }
}

impl<T> DerefMut for OpaqueBox<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.contents.as_deref_mut().expect(TAKEN_LAST)
    }
}

impl<T: fmt::Debug> fmt::Debug for OpaqueBox<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        T::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use alloc::rc::Rc;

    use super::*;

    #[test]
    fn the_contents_are_dropped_with_the_box() {
        let shared = Rc::new(());
        let boxed = OpaqueBox::new(Rc::clone(&shared));
        assert_eq!(Rc::strong_count(&boxed), 2);
        drop(boxed);
        assert_eq!(Rc::strong_count(&shared), 1);
        let taken = OpaqueBox::new(Rc::clone(&shared)).into_inner();
        assert_eq!(Rc::strong_count(&taken), 2);
    }
}
