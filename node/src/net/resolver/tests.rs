//! A resolver whose name server and file fail, in virtual time.

use std::{
    fs,
    sync::{Mutex, MutexGuard},
};

use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::*;

#[derive(Default)]
struct FakeBackend(Mutex<FakeState>);

#[derive(Default)]
struct FakeState {
    /// The address of every name. Without one, lookups fail.
    address: Option<IpAddr>,
    hangs: bool,
    pending: Vec<LookupDone>,
    file: String,
    is_read_only: bool,
}

impl FakeBackend {
    fn with(address: &str) -> Arc<Self> {
        let backend = Arc::new(Self::default());
        backend.state().address = address.parse().ok();
        backend
    }

    fn state(&self) -> MutexGuard<'_, FakeState> {
        self.0.lock().unwrap()
    }

    fn resolver(self: &Arc<Self>) -> Resolver {
        Resolver::new(Arc::clone(self) as _)
    }
}

impl ResolverBackend for FakeBackend {
    fn look_up(&self, _: &str, done: LookupDone) {
        let mut state = self.state();
        if state.hangs {
            state.pending.push(done);
        } else {
            done(state.address.map(|address| vec![address]).ok_or_else(|| io::Error::other("refused")));
        }
    }

    fn load(&self) -> io::Result<String> {
        Ok(self.state().file.clone())
    }

    fn store(&self, content: &str) -> io::Result<()> {
        let mut state = self.state();
        if state.is_read_only {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        content.clone_into(&mut state.file);
        Ok(())
    }
}

async fn resolved(resolver: &Resolver, address: &str) -> String {
    match resolver.resolve(address).await {
        Ok(found) => found[0].to_string(),
        Err(error) => error.to_string(),
    }
}

/// Follows a server with the name `two`, and one with an IP address.
fn follow(resolver: &Resolver) -> AbortOnDropHandle<()> {
    let servers = || [(NodeId(2), "two:1".to_owned()), (NodeId(3), "[fd00::3]:1".to_owned())].into();
    AbortOnDropHandle::new(tokio::spawn(resolver.clone().follow(SERVER_REFRESH, servers)))
}

async fn until(holds: impl Fn() -> bool) {
    let polling = async {
        while !holds() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(SERVER_REFRESH * 2, polling).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_failed_lookup_returns_the_last_address_and_a_fresh_one_replaces_it() {
    let backend = FakeBackend::with("10.0.0.1");
    let resolver = backend.resolver();
    assert_eq!(resolved(&resolver, "one:1").await, "10.0.0.1:1");
    backend.state().address = None;
    assert_eq!(resolved(&resolver, "one:2").await, "10.0.0.1:2");
    assert_eq!(resolved(&resolver, "other:1").await, "refused");
    assert_eq!(resolved(&resolver, "[fd00::1]:1").await, "[fd00::1]:1");
    backend.state().address = "10.0.0.9".parse().ok();
    assert_eq!(resolved(&resolver, "one:1").await, "10.0.0.9:1");
}

#[tokio::test(start_paused = true)]
async fn a_lookup_that_hangs_delays_one_connection_and_its_late_result_counts() {
    let backend = FakeBackend::with("10.0.0.1");
    let resolver = backend.resolver();
    resolved(&resolver, "two:1").await;
    backend.state().hangs = true;
    let start = Instant::now();
    for _ in 0..5 {
        assert_eq!(resolved(&resolver, "two:1").await, "10.0.0.1:1");
    }
    assert!(start.elapsed() < DIAL_PATIENCE * 2, "{:?}", start.elapsed());
    assert_eq!(backend.state().pending.len(), 1);

    let _following = follow(&resolver);
    until(|| resolver.unresolved().iter().any(|name| name.error.contains("did not respond"))).await;
    let done = backend.state().pending.remove(0);
    done(Ok(vec!["10.0.0.9".parse().unwrap()]));
    assert_eq!(resolved(&resolver, "two:1").await, "10.0.0.9:1");
}

#[tokio::test(start_paused = true)]
async fn a_server_that_was_never_dialled_is_remembered_across_a_restart() {
    let backend = FakeBackend::with("10.0.0.2");
    let following = follow(&backend.resolver());
    until(|| backend.state().file == "two 10.0.0.2\n").await;
    backend.state().address = "10.0.0.9".parse().ok();
    until(|| backend.state().file == "two 10.0.0.9\n").await;
    drop(following);

    backend.state().address = None;
    assert_eq!(resolved(&backend.resolver(), "two:1").await, "10.0.0.9:1");
}

#[tokio::test(start_paused = true)]
async fn only_the_names_of_servers_are_reported_and_only_while_they_fail() {
    let backend = Arc::new(FakeBackend::default());
    let resolver = backend.resolver();
    let reported = || Vec::from_iter(resolver.unresolved().iter().map(|it| (it.node, it.is_remembered)));
    resolved(&resolver, "former:1").await;
    let _following = follow(&resolver);
    until(|| reported() == [(2, false)]).await;
    backend.state().address = "10.0.0.2".parse().ok();
    until(|| reported().is_empty()).await;
    backend.state().address = None;
    until(|| reported() == [(2, true)]).await;
}

#[tokio::test(start_paused = true)]
async fn a_failed_write_is_repeated() {
    let backend = FakeBackend::with("10.0.0.2");
    backend.state().is_read_only = true;
    let resolver = backend.resolver();
    resolved(&resolver, "two:1").await;
    let _following = follow(&resolver);
    // The third owner of the backend is the task. A fourth one would be a write in progress.
    until(|| !resolver.cache.borrow().is_unsaved && Arc::strong_count(&backend) == 3).await;
    backend.state().is_read_only = false;
    until(|| backend.state().file == "two 10.0.0.2\n").await;
}

#[tokio::test(start_paused = true)]
async fn the_name_with_the_oldest_lookup_leaves_a_full_cache() {
    let backend = FakeBackend::with("10.0.0.1");
    let resolver = backend.resolver();
    for number in (0..=NAMES_MAX).rev() {
        resolved(&resolver, &format!("host{number}:1")).await;
        tokio::time::advance(Duration::from_millis(1)).await;
    }
    let stored = resolver.cache.borrow().encode();
    assert_eq!(stored.lines().count(), NAMES_MAX);
    assert!(!stored.contains(&format!("host{NAMES_MAX} ")));
}

#[test]
fn damaged_lines_of_the_file_are_ignored() {
    let data = tempfile::tempdir().unwrap();
    let content = b"one 10.0.0.1 fd00::1\n\xff\0\xfe\ntwo 10.0.\nthree\nfour \nfive 10.0.0.5";
    fs::write(data.path().join(system::FILE), content).unwrap();
    let read = Resolver::of(data.path()).cache.borrow().encode();
    assert_eq!(read, "five 10.0.0.5\none 10.0.0.1 fd00::1\n");
}

#[tokio::test]
async fn the_system_resolves_a_name_and_the_next_start_knows_it() {
    let data = tempfile::tempdir().unwrap();
    let resolver = Resolver::of(data.path());
    let found = resolver.resolve_host("localhost", LOOKUP_PATIENCE).await.unwrap();
    resolver.store().await.unwrap();
    assert_eq!(Resolver::of(data.path()).cache.borrow().addresses("localhost").unwrap(), found);
}
