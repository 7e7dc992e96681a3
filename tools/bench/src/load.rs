//! Load from closed loops: every client sends its next call after the response to the previous one.

use std::{
    future::Future,
    sync::{Arc, OnceLock},
    time::Duration,
};

use hdrhistogram::Histogram;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

/// The longest latency that the histogram distinguishes. All timeouts of calls are shorter.
const LATENCY_MAX_US: u64 = 60_000_000;
/// Keeps clients of a failing server out of a busy loop.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(20);

pub(crate) trait Caller: Send + 'static {
    /// Makes the next call and checks its response.
    fn call(&mut self) -> impl Future<Output = anyhow::Result<()>> + Send;
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Plan {
    /// Load before the measurement.
    pub(crate) warm_up: Duration,
    pub(crate) measured: Duration,
}

/// The result of a run. It counts calls that ended within the measured time.
pub(crate) struct Measured {
    pub(crate) elapsed: Duration,
    /// Of the calls that succeeded.
    pub(crate) latency_us: Histogram<u64>,
    /// Failed calls.
    pub(crate) errors: u64,
    /// The error of one failed call.
    pub(crate) example: Option<String>,
}

impl Measured {
    /// Successful calls per second.
    pub(crate) fn per_second(&self) -> f64 {
        self.latency_us.len() as f64 / self.elapsed.as_secs_f64()
    }

    /// The number of calls, failed ones included.
    pub(crate) fn calls(&self) -> u64 {
        self.latency_us.len() + self.errors
    }

    pub(crate) fn percentile_ms(&self, percent: f64) -> f64 {
        self.latency_us.value_at_percentile(percent) as f64 / 1_000.0
    }

    pub(crate) fn max_ms(&self) -> f64 {
        self.latency_us.max() as f64 / 1_000.0
    }

    /// Prints the number of failed calls and one of their errors, if there are any.
    pub(crate) fn print_errors(&self, calls: &str) {
        if self.errors > 0
            && let Some(error) = &self.example
        {
            eprintln!("{} {calls} failed, for example: {error}", self.errors);
        }
    }
}

/// Runs all callers at once. Calls `read_counters` at the start and the end of the measured time, and
/// returns both results.
pub(crate) async fn run<C: Caller, T>(
    callers: Vec<C>,
    plan: Plan,
    mut read_counters: impl AsyncFnMut() -> T,
) -> (Measured, T, T) {
    let from = Instant::now() + plan.warm_up;
    let to = from + plan.measured;
    let clients = Clients::start(callers, Window { from, to: OnceLock::from(to) });
    sleep_until(from).await;
    let before = read_counters().await;
    sleep_until(to).await;
    let after = read_counters().await;
    (clients.stop_and_collect(to).await, before, after)
}

/// Runs all callers at once, and measures them for as long as `work` takes. `work` begins after `warm_up`.
pub(crate) async fn run_during<C: Caller, T>(
    callers: Vec<C>,
    warm_up: Duration,
    work: impl Future<Output = T>,
) -> (Measured, T) {
    let from = Instant::now() + warm_up;
    let clients = Clients::start(callers, Window { from, to: OnceLock::new() });
    sleep_until(from).await;
    let done = work.await;
    (clients.stop_and_collect(Instant::now()).await, done)
}

struct Clients {
    window: Arc<Window>,
    tasks: JoinSet<Tally>,
}

impl Clients {
    fn start<C: Caller>(callers: Vec<C>, window: Window) -> Self {
        let window = Arc::new(window);
        let mut tasks = JoinSet::new();
        for caller in callers {
            tasks.spawn(run_client(caller, Arc::clone(&window)));
        }
        Self { window, tasks }
    }

    /// Ends the measured time at `now`, unless it has a fixed end. Waits for the last responses, and merges the results
    /// of all clients.
    async fn stop_and_collect(self, now: Instant) -> Measured {
        let to = *self.window.to.get_or_init(|| now);
        let elapsed = to - self.window.from;
        let mut measured = Measured { elapsed, latency_us: histogram(), errors: 0, example: None };
        for tally in self.tasks.join_all().await {
            measured.latency_us.add(&tally.latency_us).expect("all histograms have the same bounds");
            measured.errors += tally.errors;
            measured.example = measured.example.or(tally.example);
        }
        measured
    }
}

/// The measured time.
struct Window {
    from: Instant,
    to: OnceLock<Instant>,
}

impl Window {
    /// Whether the measured time ends after `moment`, or its end is not known yet.
    fn ends_after(&self, moment: Instant) -> bool {
        self.to.get().is_none_or(|to| moment < *to)
    }
}

struct Tally {
    latency_us: Histogram<u64>,
    errors: u64,
    example: Option<String>,
}

/// Makes calls in a closed loop until the window ends. Counts only those whose responses arrive within the window.
async fn run_client(mut caller: impl Caller, window: Arc<Window>) -> Tally {
    let mut tally = Tally { latency_us: histogram(), errors: 0, example: None };
    let mut sent_at = Instant::now();
    while window.ends_after(sent_at) {
        let response = caller.call().await;
        let answered_at = Instant::now();
        let is_measured = window.from <= answered_at && window.ends_after(answered_at);
        match response {
            Ok(()) if is_measured => {
                let micros = u64::try_from((answered_at - sent_at).as_micros()).unwrap_or(u64::MAX);
                tally.latency_us.saturating_record(micros);
            }
            Ok(()) => {}
            Err(error) => {
                tally.errors += u64::from(is_measured);
                tally.example.get_or_insert_with(|| format!("{error:#}"));
                sleep(PAUSE_AFTER_ERROR).await;
            }
        }
        sent_at = Instant::now();
    }
    tally
}

/// A histogram for latencies in microseconds.
pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_MAX_US, 3).expect("the bounds are in order")
}

/// A client that calls its servers in turn.
pub(crate) struct Rotating<C> {
    callers: Vec<C>,
    next: usize,
}

impl<C> Rotating<C> {
    /// Creates `clients` clients, spread over `servers`. Usually each has one server. With fewer clients than servers,
    /// each has all of them, so that the figures do not depend on which server leads. `connect` receives the index of a
    /// server.
    pub(crate) async fn spread(
        clients: usize,
        servers: usize,
        mut connect: impl AsyncFnMut(usize) -> anyhow::Result<C>,
    ) -> anyhow::Result<Vec<Self>> {
        let mut spread = Vec::with_capacity(clients);
        for client in 0..clients {
            let mut callers = Vec::new();
            for server in 0..servers {
                if clients < servers || server == client % servers {
                    callers.push(connect(server).await?);
                }
            }
            spread.push(Self { callers, next: client });
        }
        Ok(spread)
    }
}

impl<C: Caller> Caller for Rotating<C> {
    async fn call(&mut self) -> anyhow::Result<()> {
        let at = self.next % self.callers.len();
        self.next = at + 1;
        self.callers[at].call().await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    struct Counting {
        server: usize,
        calls: Arc<[AtomicU64; 3]>,
    }

    impl Caller for Counting {
        async fn call(&mut self) -> anyhow::Result<()> {
            let before = self.calls[self.server].fetch_add(1, Ordering::Relaxed);
            sleep(Duration::from_millis(10)).await;
            anyhow::ensure!(before.is_multiple_of(2), "every second call fails");
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_client_visits_all_servers_and_many_have_one_each() {
        for (clients, calls_each) in [(1, [4, 3, 3]), (3, [10, 10, 10]), (4, [20, 10, 10])] {
            let calls = Arc::new([const { AtomicU64::new(0) }; 3]);
            let mut spread = Rotating::spread(clients, 3, async |server| {
                Ok(Counting { server, calls: Arc::clone(&calls) })
            })
            .await
            .unwrap();
            for caller in &mut spread {
                for _ in 0..10 {
                    let _answer = caller.call().await;
                }
            }
            let called: Vec<u64> = calls.iter().map(|count| count.load(Ordering::Relaxed)).collect();
            assert_eq!(called, calls_each, "{clients} clients");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_measured_time_ends_with_the_work() {
        let caller = Counting { server: 0, calls: Arc::new([const { AtomicU64::new(0) }; 3]) };
        let work = async {
            sleep(Duration::from_millis(200)).await;
            "done"
        };
        let (measured, done) = run_during(vec![caller], Duration::from_millis(100), work).await;
        assert_eq!((done, measured.elapsed.as_millis() / 10), ("done", 20));
        assert!((1..=20).contains(&measured.latency_us.len()), "{} calls", measured.latency_us.len());
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_measured_time_counts() {
        let calls = Arc::new([const { AtomicU64::new(0) }; 3]);
        let caller = Counting { server: 0, calls: Arc::clone(&calls) };
        let plan = Plan { warm_up: Duration::from_millis(100), measured: Duration::from_millis(200) };
        let read = async || calls[0].load(Ordering::Relaxed);
        let (measured, before, after) = run(vec![caller], plan, read).await;
        let counted = measured.latency_us.len() + measured.errors;
        assert!(before > 0, "there was a warm-up");
        assert!(counted.abs_diff(after - before) <= 1, "{counted} counted of {before}..{after}");
        assert!(measured.errors > 0 && measured.example.is_some());
        assert!(measured.percentile_ms(50.0) >= 10.0, "{}", measured.percentile_ms(50.0));
    }
}
