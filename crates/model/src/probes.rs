//! Places that the simulator counts (`sometimes!`), varies (`buggify!`), and attacks (`failpoint!`). Built
//! for the simulator only.

use std::cell::RefCell;

/// The simulator's hook for the coverage and fault injection points that this thread reaches.
pub trait Probe {
    /// A rare event, which must happen now and then, has happened.
    fn reached(&mut self, name: &'static str);

    /// Whether to take the rarer of two legal paths this time.
    fn disturbs(&mut self, name: &'static str) -> bool;

    /// The fault for the node that passes this place, if any.
    fn passed(&mut self, name: &'static str) -> Option<FaultHook>;
}

/// A fault that the simulator injects into a node at a failpoint. It may panic.
pub type FaultHook = Box<dyn FnOnce()>;

thread_local! {
    static PROBE: RefCell<Option<Box<dyn Probe>>> = const { RefCell::new(None) };
}

/// Reports to this probe only from now on; `None` ends the reports.
pub fn install(probe: Option<Box<dyn Probe>>) {
    PROBE.set(probe);
}

/// See `sometimes!`.
pub fn reached(name: &'static str) {
    PROBE.with_borrow_mut(|probe| {
        if let Some(probe) = probe {
            probe.reached(name);
        }
    });
}

/// See `buggify!`.
pub fn disturbs(name: &'static str) -> bool {
    PROBE.with_borrow_mut(|probe| probe.as_mut().is_some_and(|probe| probe.disturbs(name)))
}

/// Reports the failpoint `name` to this thread's probe, and runs the fault that the probe injects there, if any. See
/// `failpoint!`.
pub fn passing(name: &'static str) {
    let fault = PROBE.with_borrow_mut(|probe| probe.as_mut().and_then(|probe| probe.passed(name)));
    // Run the fault after the borrow has ended, because it may call the probe again.
    if let Some(fault) = fault {
        fault();
    }
}
