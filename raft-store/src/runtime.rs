//! Starts tasks in a way that lets the simulator run a whole cluster on one thread.
//!
//! In production [`spawn`] is `tokio::spawn`. In the simulator each node has one `LocalSet`. The simulator
//! calls [`enter`] before it polls that set. So all tasks of the node, including openraft's, start in the set
//! and vanish with it in a crash. The only cost in production is one thread-local read for each task.

use std::{
    cell::{Cell, RefCell},
    convert::Infallible,
    future::Future,
    io, panic, thread,
    time::Duration,
};

use openraft::{AsyncRuntime, OptionalSend, impls::TokioRuntime};
use rand::{Rng, SeedableRng, TryRng, rngs::SmallRng};
pub use tokio::task::JoinHandle;
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::Semaphore,
};

/// With this nice value, a thread gets about a quarter of a busy core. With a higher one, backups took longer
/// and cost more writes.
const LOW_PRIORITY_NICE: i32 = 5;

/// Limits concurrent calls of [`compute`]. Each may take a core, and tens of megabytes.
static COMPUTATIONS: Semaphore = Semaphore::const_new(2);

thread_local! {
    /// The simulated node that is being polled; 0 outside the simulator.
    static CURRENT: Cell<u64> = const { Cell::new(0) };
    /// The random generator of the simulated node that is being polled.
    static GENERATOR: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
}

/// While it exists, new tasks on this thread belong to a simulated node. See [`enter`].
#[derive(Debug)]
pub struct NodeGuard {
    before: u64,
}

/// Makes `node` (not 0) the owner of every task started on this thread until the guard is dropped.
///
/// The caller must be polling that node's `LocalSet`.
pub fn enter(node: u64) -> NodeGuard {
    NodeGuard { before: CURRENT.replace(node) }
}

/// The simulated node that is being polled; 0 in production.
pub fn current() -> u64 {
    CURRENT.get()
}

fn is_simulated() -> bool {
    current() != 0
}

/// Seeds openraft's election timeouts on this thread; for the simulator.
pub fn seed_thread(seed: u64) {
    GENERATOR.set(Some(SmallRng::seed_from_u64(seed)));
}

impl Drop for NodeGuard {
    fn drop(&mut self) {
        CURRENT.set(self.before);
    }
}

/// Starts a task of the current node.
#[track_caller]
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    if is_simulated() { tokio::task::spawn_local(future) } else { tokio::spawn(future) }
}

/// Runs blocking work (hashing, copying, opening a database) on another thread, and in the simulator inline.
/// Fails if the work panicked or the runtime is shutting down.
pub async fn spawn_blocking<F, T>(work: F) -> io::Result<T>
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    if !is_simulated() {
        tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
    } else {
        tokio::task::yield_now().await;
        Ok(work())
    }
}

/// Like [`spawn_blocking`], for work whose cost depends on user input, such as evaluating expressions. Only a few
/// computations run at a time, and the others wait in order. A panic continues in the caller.
pub async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    if is_simulated() {
        tokio::task::yield_now().await;
        return work();
    }
    let permit = COMPUTATIONS.acquire().await;
    let done = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    result_of(done).await
}

/// The result of a task that nobody aborts. A panic continues in the caller.
pub async fn result_of<T>(task: JoinHandle<T>) -> T {
    match task.await {
        Ok(result) => result,
        Err(error) if error.is_panic() => panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and drops the caller.
        Err(_) => std::future::pending().await,
    }
}

/// Runs long blocking work on this thread, so the work may borrow from its caller. Meanwhile another thread takes over
/// the tasks of this thread, and also the timers and sockets, which idle threads of the runtime do not watch.
pub(crate) fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// As [`spawn_blocking`], for long work that must leave the CPU to the cluster: it runs on a thread of
/// its own with a low priority.
pub(crate) async fn spawn_low_priority<F, T>(work: F) -> io::Result<T>
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    if is_simulated() {
        return spawn_blocking(work).await;
    }
    let run = move || {
        // Linux lowers only the priority of this thread, and an unprivileged one cannot raise it again.
        let _ = rustix::process::nice(LOW_PRIORITY_NICE);
        work()
    };
    // The end of the runtime waits for blocking work. So the process does not end while the thread uses a
    // database.
    let wait = move || {
        let thread = thread::Builder::new().name("patient".to_owned()).spawn(run)?;
        thread.join().map_err(|_panic| io::Error::other("a thread with a low priority has panicked"))
    };
    spawn_blocking(wait).await.flatten()
}

/// tokio's runtime for openraft, except that the simulator controls its tasks and its randomness.
#[derive(Debug)]
pub struct NodeRuntime(TokioRuntime);

/// The source of openraft's random choices.
#[derive(derive_more::Debug)]
#[debug("NodeRng")]
pub struct NodeRng(());

impl TryRng for NodeRng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        generate_random(Rng::next_u32, Rng::next_u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        generate_random(Rng::next_u64, Rng::next_u64)
    }

    fn try_fill_bytes(&mut self, target: &mut [u8]) -> Result<(), Infallible> {
        for chunk in target.chunks_mut(8) {
            chunk.copy_from_slice(&self.try_next_u64()?.to_le_bytes()[..chunk.len()]);
        }
        Ok(())
    }
}

/// Generates a random value with the simulator's seeded generator, or else with that of the thread.
fn generate_random<T>(
    seeded: impl FnOnce(&mut SmallRng) -> T,
    from_thread: impl FnOnce(&mut rand::rngs::ThreadRng) -> T,
) -> Result<T, Infallible> {
    GENERATOR.with_borrow_mut(|generator| match generator {
        Some(generator) => Ok(seeded(generator)),
        None => Ok(from_thread(&mut rand::rng())),
    })
}

impl AsyncRuntime for NodeRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = NodeRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> NodeRng {
        NodeRng(())
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }

    async fn spawn_blocking<F, T>(work: F) -> Result<T, io::Error>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        spawn_blocking(work).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures::FutureExt;

    use super::*;

    #[test]
    fn work_that_the_end_of_the_runtime_cancels_has_no_result() {
        let ended = tokio::runtime::Builder::new_current_thread().build().unwrap().handle().clone();
        let task = ended.spawn_blocking(|| ());
        assert!(task.is_finished());
        assert_eq!(result_of(task).now_or_never(), None);
    }

    #[test]
    fn the_end_of_the_runtime_waits_for_patient_work() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let (begins, begun) = mpsc::channel();
        let (task_lives, task_ended) = mpsc::channel::<()>();
        let (ends, ended) = mpsc::channel();
        runtime.spawn(async move {
            // Dropped with this task, when the runtime ends.
            let _task_lives = task_lives;
            let work = move || {
                begins.send(()).unwrap();
                task_ended.recv().unwrap_err();
                ends.send(()).unwrap();
            };
            spawn_low_priority(work).await
        });
        begun.recv().unwrap();
        runtime.shutdown_timeout(Duration::from_secs(30));
        ended.try_recv().unwrap();
    }

    #[test]
    fn openraft_runtime_suite_passes() {
        openraft_rt_suite::run();
    }

    mod openraft_rt_suite {
        use openraft::testing::runtime::Suite;

        use super::*;

        pub(super) fn run() {
            Suite::<NodeRuntime>::test_all();
        }
    }
}
