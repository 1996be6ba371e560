//! A `no_std` library that drives the core. It builds only if neither the core nor its dependencies
//! link `std`, whose panic handler would conflict with the one defined here.
#![no_std]

extern crate alloc;

use alloc::string::String;
use alloc::vec::Vec;
use core::alloc::{GlobalAlloc, Layout};
use core::panic::PanicInfo;

use jetwake::config::Config;
use jetwake::event::Event;
use jetwake::node::Node;
use jetwake::time::Time;

/// An allocator that always fails. The library is linked but never run.
struct Nothing;

// SAFETY: a null pointer signals allocation failure, so there is never anything to free.
unsafe impl GlobalAlloc for Nothing {
    unsafe fn alloc(&self, _layout: Layout) -> *mut u8 {
        core::ptr::null_mut()
    }

    unsafe fn dealloc(&self, _pointer: *mut u8, _layout: Layout) {}
}

#[global_allocator]
static NOTHING: Nothing = Nothing;

#[panic_handler]
fn panic(_info: &PanicInfo<'_>) -> ! {
    loop {
        core::hint::spin_loop();
    }
}

/// Calls `handle`, `poll` and `deadline`, so that all three are linked. Returns the next deadline
/// in nanoseconds, or zero if there is none.
#[unsafe(no_mangle)]
pub extern "C" fn jetwake_drive_once(now: u64) -> u64 {
    let config = Config {
        name: String::from("a"),
        seed: 1,
        limits: Default::default(),
        timers: Default::default(),
        groups: Vec::new(),
        domain: String::new(),
    };
    let Ok(mut node) = Node::start(Time::ZERO, config, &Default::default()) else { return 0 };
    node.handle(Time::from_nanos(now), Event::DeadlineReached);
    while node.poll().is_some() {}
    node.deadline().map_or(0, |(when, _)| when.as_nanos())
}
