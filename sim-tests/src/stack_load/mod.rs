//! Clients that deploy, roll back, stop and remove one compose stack with the code of the CLI. Some are interrupted, some
//! give up, and some vanish.
//!
//! The invariants are in `invariants/releases/`.

mod file;
pub(crate) mod transport;

use std::{cell::RefCell, rc::Rc, time::Duration};

use capstan_client::{
    Client,
    cluster::{ComposeRollback, ReleaseResult},
};
use capstan_compose::{
    ConsentReply, Error, Event, Observer, Selection, Signals,
    control::{self, Targets},
    down::{DownOptions, down},
    plan::UpOptions,
    release::{
        follow,
        rollback::{RollbackOptions, rollback},
    },
    up::up,
};
use capstan_model::{
    machine::{state::State, versions},
    processes::compose::Stack,
    sometimes,
};
use futures::{StreamExt, stream};
use http::Method;
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use serde::{Deserialize, Serialize};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use self::file::StackFile;
use crate::{lrps::cleaner, world::World};

pub(crate) const STACK: &str = "shop";
const THINK_MAX: Duration = Duration::from_secs(4);
/// Longer than any release of a healthy cluster, with its undo.
const RELEASE_TIME_MAX: Duration = Duration::from_secs(300);
/// A caller is interrupted, gives up or vanishes within this time.
const INTERRUPTED_WITHIN: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StackLoad {
    pub clients: u64,
}

struct StackClient {
    world: World,
    rng: SmallRng,
    /// All clients edit the same file.
    file: Rc<RefCell<StackFile>>,
}

/// A user who answers yes to every question, except to one that would allow a second writer.
#[derive(Default)]
pub(crate) struct User {
    /// The time from the submission of a release to a SIGTERM.
    interrupts_after: Option<Duration>,
}

/// Starts the clients. They run for as long as the faults last.
pub(crate) fn operate(operators: &mut JoinSet<()>, world: &World, load: StackLoad, seed: u64) {
    let file = Rc::default();
    for number in 0..load.clients {
        let rng = SmallRng::seed_from_u64(seed.wrapping_add(number << 32));
        operators.spawn_local(StackClient { world: world.clone(), rng, file: Rc::clone(&file) }.run(number));
    }
}

/// Waits for the last release. Then it removes the services that will never be healthy.
pub(crate) async fn settle(world: &World) {
    let oracle = &world.machines.oracle;
    let began = Instant::now();
    while let Some((name, run)) = oracle.committed_state().compose.runs().next() {
        if began.elapsed() > RELEASE_TIME_MAX {
            let found =
                format!("release {} of {name} is still {:?}: {:?}", run.number, run.stage, run.progress);
            return oracle.violated("every release ends", found);
        }
        sleep(POLL_INTERVAL).await;
    }
    let state = oracle.committed_state();
    let services = state.lrps.all_desired().filter(|lrp| *lrp.definition.domain == *STACK);
    for lrp in services.filter(|lrp| StackFile::is_never_healthy(&state, lrp)) {
        cleaner::call(world, Method::DELETE, &format!("/v1/desired_lrps/{}", lrp.guid)).await;
    }
}

impl StackClient {
    /// Runs commands without end. Later clients think for longer, so that most releases of the first one complete.
    async fn run(mut self, number: u64) {
        let think_max = if number == 0 { THINK_MAX } else { 10 * THINK_MAX };
        loop {
            sleep(self.rng.random_range(Duration::ZERO..think_max)).await;
            if !self.state().allows(versions::V7) {
                continue;
            }
            // A caller that vanishes drops its command in the middle.
            let lifetime = self.interruption().unwrap_or(Duration::MAX);
            let has_vanished = timeout(lifetime, Box::pin(self.act())).await.is_err();
            sometimes!(
                "the caller of a running release vanishes",
                has_vanished && self.has_running_release()
            );
        }
    }

    /// Runs one random command. It may fail for many good reasons, so the invariants judge what it has done.
    async fn act(&mut self) -> Result<(), Error> {
        let client = &transport::client(&self.world.machines.net, &mut self.rng);
        let user = &mut User { interrupts_after: self.interruption() };
        let wait_max = self.interruption().unwrap_or(RELEASE_TIME_MAX);
        let targets = &Targets { wait_max, ..Targets::default() };
        // Until the stack exists, the command is always `up`.
        let choice = if self.state().compose.get(STACK).is_some() { self.rng.random_range(0..20) } else { 0 };
        match choice {
            0..11 => self.up(wait_max, client, user).await,
            11..14 => {
                let options =
                    RollbackOptions { to: self.any_release(), wait_max, ..RollbackOptions::default() };
                rollback(STACK, &options, client, user).await
            }
            14 => self.roll_back_in_browser(client).await,
            15 => follow::cancel(STACK, wait_max, client, user).await,
            16 => control::stop(targets, STACK, client, user).await,
            17..19 => control::start(targets, self.rng.random(), STACK, client, user).await,
            _ => down(&DownOptions { wait_max, ..DownOptions::default() }, &self.selection(), client, user)
                .await
                .map(drop),
        }
    }

    /// Edits the compose file at random, deploys it with random options, and checks the result.
    async fn up(&mut self, wait_max: Duration, client: &Client, user: &mut User) -> Result<(), Error> {
        self.file.borrow_mut().edit(&mut self.rng);
        let options = UpOptions {
            atomic: self.rng.random(),
            remove_orphans: self.rng.random(),
            message: format!("revision {}", self.file.borrow().revision),
            wait_max,
            ..UpOptions::default()
        };
        let result = up(&options, &self.selection(), client, user).await.map(drop);
        tracing::debug!(?result, "up has ended");
        self.check_result(&options.message, &result);
        result
    }

    /// Checks that the release with this message has the result that `up` has returned.
    fn check_result(&self, message: &str, result: &Result<(), Error>) {
        let returned = match result {
            Ok(()) => ReleaseResult::Succeeded,
            Err(Error::Release(_)) => ReleaseResult::Failed,
            // Other errors say nothing about the result of the release.
            Err(_) => return,
        };
        let state = self.state();
        let releases = state.compose.get(STACK).map(Stack::entries).unwrap_or_default();
        if let Some(release) =
            releases.iter().find(|release| release.message == message && release.result != returned)
        {
            let found =
                format!("up was told {returned:?}, and release {} is {:?}", release.number, release.result);
            self.world.machines.oracle.violated("the caller of a release learns its result", found);
        }
    }

    /// Begins a rollback as the web UI does: through the API, so that the leader plans it.
    async fn roll_back_in_browser(&mut self, client: &Client) -> Result<(), Error> {
        let mut rollback = ComposeRollback::default();
        let shown = client.compose_project(STACK).await?;
        rollback.to = self.any_release().or(shown.rollback_target()).unwrap_or(1);
        rollback.revision = shown.record.revision;
        rollback.confirmed = true;
        Ok(client.begin_rollback(STACK, &rollback).await.map(drop)?)
    }

    /// The number of a random release that has succeeded. `None` stands for the default target of a rollback.
    fn any_release(&mut self) -> Option<u32> {
        let state = self.state();
        let releases = state.compose.get(STACK).map(Stack::entries).unwrap_or_default();
        let succeeded =
            Vec::from_iter(releases.into_iter().filter(|release| release.result == ReleaseResult::Succeeded));
        let number = succeeded.choose(&mut self.rng)?.number;
        let names_target: bool = self.rng.random();
        if names_target { Some(number) } else { None }
    }

    /// A random time after which to interrupt a command. Mostly `None`, for no interruption.
    fn interruption(&mut self) -> Option<Duration> {
        self.rng.random_bool(0.12).then(|| self.rng.random_range(Duration::ZERO..INTERRUPTED_WITHIN))
    }

    fn selection(&self) -> Selection {
        Selection::of_text(STACK, &self.file.borrow().text())
    }

    fn has_running_release(&self) -> bool {
        self.state().compose.runs().next().is_some()
    }

    fn state(&self) -> State {
        self.world.machines.oracle.committed_state()
    }
}

impl Observer for User {
    fn event(&mut self, event: Event) {
        if let Some(line) = event.line()
            && !event.repeats()
        {
            tracing::debug!("{line}");
        }
    }

    fn ask(&mut self, question: &str) -> ConsentReply {
        if question.contains(" beside ") { ConsentReply::No } else { ConsentReply::Yes }
    }

    fn signals(&mut self) -> Signals {
        stream::iter(self.interrupts_after).then(sleep).chain(stream::pending()).boxed_local()
    }
}
