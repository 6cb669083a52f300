//! Lets a test that stalls the whole machine run while no other test does.
//!
//! A pause of more than half a second rightly causes elections and costs virtual IPs, so it would
//! fail whichever tests happen to run at that moment.

use std::cell::RefCell;
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

static MACHINE: RwLock<()> = RwLock::new(());

/// How a test uses the machine.
enum Claim {
    Shared { _guard: RwLockReadGuard<'static, ()> },
    Exclusive { _guard: RwLockWriteGuard<'static, ()> },
}

thread_local! {
    /// Each test has a thread of its own, so its claim ends with the test.
    static CLAIM: RefCell<Option<Claim>> = const { RefCell::new(None) };
}

/// Waits until no other test runs alone, and keeps it so until the calling test ends. The harness
/// calls this for each test that makes a directory or namespaces.
pub fn share() {
    // A thread that a test has started could wait for a lone test, which waits for that very test.
    let is_test = std::thread::current().name().is_some_and(|name| name.contains("::"));
    if is_test && CLAIM.with_borrow(Option::is_none) {
        let guard = MACHINE.read().unwrap_or_else(PoisonError::into_inner);
        CLAIM.set(Some(Claim::Shared { _guard: guard }));
    }
}

/// Waits until the other running tests have ended. New ones wait until the calling test ends.
pub fn run_alone() {
    assert!(CLAIM.with_borrow(Option::is_none), "call this before the test starts anything");
    let guard = MACHINE.write().unwrap_or_else(PoisonError::into_inner);
    CLAIM.set(Some(Claim::Exclusive { _guard: guard }));
}
