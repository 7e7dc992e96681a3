//! A runtime for async targets, with one thread and virtual time. Time advances when all tasks wait.

use std::{cell::RefCell, future::Future};

use capstan_raft_store::runtime as simulated;
use tokio::{runtime::Builder, task::LocalSet};

thread_local! {
    static RUNTIME: RefCell<tokio::runtime::Runtime> = RefCell::new(
        Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime without IO and threads needs no resources"),
    );
}

/// Runs a future to its end, and then drops all tasks that it has started.
pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    RUNTIME.with_borrow_mut(|runtime| {
        let tasks = LocalSet::new();
        // As in the simulator: `tasks` gets all spawned tasks, and blocking work runs inline.
        let _entered = simulated::enter(1);
        tasks.block_on(runtime, future)
    })
}
