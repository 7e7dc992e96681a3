//! The sessions of one cell.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
};

use capstan_api::ports::{ExecError, SessionKey};
use capstan_model::auth::Author;
use capstan_types::cluster::{
    EXEC_IDLE_MAX, EXEC_WAIT_MAX, ExecAccepted, ExecEnd, ExecInput, ExecOutput, ExecStart,
};
use futures::future::{BoxFuture, FutureExt, Shared};
use tokio::{
    sync::Notify,
    time::{Instant, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;

use super::{link, streams::ExecStreams};
use crate::work::cell::Drivers;

/// The most sessions on a cell. Each has four descriptors, and buffers at most five times
/// [`capstan_types::cluster::EXEC_BYTES_MAX`].
const SESSIONS_MAX: u32 = 64;

/// The exec sessions of one cell. Cheap to clone.
#[derive(Clone)]
pub struct Sessions {
    /// `None` if the node is not a cell.
    drivers: Option<Arc<dyn Drivers>>,
    /// For the sockets of helpers. Work must be able to enter it.
    directory: PathBuf,
    table: SessionTable,
    /// Held while a session is counted and added.
    creating: Arc<Mutex<()>>,
}

/// The open sessions by number, also those of the transfers of volumes. Cheap to clone.
#[derive(Clone, Default)]
pub struct SessionTable(Arc<Mutex<BTreeMap<u128, Arc<Session>>>>);

/// An exec session. Dropping it ends the command.
pub(super) struct Session {
    /// `None` if its number is the secret of its client.
    owner: Option<Author>,
    /// Starts the command when it is first awaited. The error is for the caller.
    pub(super) streams: Shared<BoxFuture<'static, Result<Arc<ExecStreams>, ExecEnd>>>,
    called: Notify,
    pub(super) closed: CancellationToken,
}

impl Sessions {
    pub fn new(drivers: Option<Arc<dyn Drivers>>, directory: PathBuf, table: SessionTable) -> Self {
        Self { drivers, directory, table, creating: Arc::default() }
    }

    /// Returns the number of a new session.
    ///
    /// # Errors
    /// The node is not a cell, or has too many sessions.
    pub fn create(&self, owner: Author, instance: u128, start: ExecStart) -> Result<u128, ExecError> {
        let drivers = self.drivers.clone().ok_or_else(|| ExecError::NotRunning("this LRP".to_owned()))?;
        let _creating = self.creating.lock().expect("no holder panics");
        if self.table.lock().len() >= SESSIONS_MAX as usize {
            return Err(ExecError::TooMany { count_max: SESSIONS_MAX });
        }
        let spawn =
            move |process| drivers.exec(instance, process).map(|started| started.map(|running| running.end));
        let number = rand::random();
        self.table.insert(
            number,
            Some(owner),
            link::start(spawn, self.directory.clone(), instance, start).boxed(),
        );
        Ok(number)
    }

    /// Writes to the command's standard input for at most [`EXEC_WAIT_MAX`], or closes the session if `input` asks.
    ///
    /// # Errors
    /// The session is unknown, or the input would leave a gap.
    pub async fn write(self, key: SessionKey, input: ExecInput) -> Result<ExecAccepted, ExecError> {
        let session = self.find(&key)?;
        let deadline = Instant::now() + EXEC_WAIT_MAX;
        if input.close {
            self.table.close(key.number);
            return Ok(ExecAccepted { offset: input.offset, closed: true });
        }
        let written = async {
            match timeout_at(deadline, session.streams.clone()).await {
                Ok(Ok(streams)) => streams.write(&input, deadline).await,
                Ok(Err(_start_failure)) => Ok(ExecAccepted { offset: 0, closed: true }),
                Err(_still_starting) => Ok(ExecAccepted { offset: 0, closed: false }),
            }
        };
        session.closed.run_until_cancelled(written).await.unwrap_or(Err(ExecError::NoSession))
    }

    /// Waits for the command's output after `offset`, or for its end. After [`EXEC_WAIT_MAX`], returns empty output.
    ///
    /// # Errors
    /// The session is unknown, or no longer has the output at this offset.
    pub async fn read(self, key: SessionKey, offset: u64) -> Result<ExecOutput, ExecError> {
        let session = self.find(&key)?;
        let empty_output = ExecOutput { offset, ..ExecOutput::default() };
        let read = timeout(EXEC_WAIT_MAX, async {
            match session.streams.clone().await {
                Ok(streams) => streams.read(offset).await,
                Err(end) => Ok(ExecOutput { end: Some(end), ..empty_output.clone() }),
            }
        });
        let read = session.closed.run_until_cancelled(read).await.ok_or(ExecError::NoSession)?;
        read.unwrap_or(Ok(empty_output))
    }

    /// Returns a session that the caller may use, and resets its idle timeout.
    fn find(&self, key: &SessionKey) -> Result<Arc<Session>, ExecError> {
        let session = self.table.lock().get(&key.number).cloned().ok_or(ExecError::NoSession)?;
        let may_use = session.owner.as_ref().is_none_or(|owner| *owner == key.caller);
        if !may_use {
            return Err(ExecError::NoSession);
        }
        session.called.notify_one();
        Ok(session)
    }
}

impl SessionTable {
    /// Adds a session that closes itself when it is idle, and cancels an earlier one with this number. `streams`
    /// starts the command when it is first awaited.
    pub(super) fn insert(
        &self,
        number: u128,
        owner: Option<Author>,
        streams: BoxFuture<'static, Result<ExecStreams, link::SessionError>>,
    ) -> Arc<Session> {
        let failed = |error: link::SessionError| ExecEnd::Failure(error.to_string());
        let streams = streams.map(move |started| started.map(Arc::new).map_err(failed)).boxed().shared();
        let session =
            Arc::new(Session { owner, streams, called: Notify::new(), closed: CancellationToken::new() });
        if let Some(earlier) = self.lock().insert(number, Arc::clone(&session)) {
            earlier.closed.cancel();
        }
        tokio::spawn(self.clone().close_when_idle(number, Arc::clone(&session)));
        session
    }

    async fn close_when_idle(self, number: u128, session: Arc<Session>) {
        let idle = async { while timeout(EXEC_IDLE_MAX, session.called.notified()).await.is_ok() {} };
        session.closed.run_until_cancelled(idle).await;
        self.close(number);
    }

    /// Removes a session, and cancels the calls that are waiting on it, so that they drop their references to it.
    fn close(&self, number: u128) {
        if let Some(session) = self.lock().remove(&number) {
            session.closed.cancel();
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u128, Arc<Session>>> {
        self.0.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use capstan_model::{
        auth::Credential,
        processes::{
            lrp::{
                actual::{ActualKey, InstanceKey},
                definition::Definition,
            },
            task::Task,
        },
    };
    use tokio::time::sleep;

    use super::*;
    use crate::work::{
        cell::DrivenUnit,
        instance::driver::{Driver, DriverError},
    };

    /// A cell without instances.
    struct Empty;

    impl Drivers for Empty {
        fn kept(&self) -> Vec<u128> {
            Vec::new()
        }

        fn end_kept(&self, _: u128, _: Duration, _: Duration) -> BoxFuture<'static, ()> {
            unreachable!("it has kept nothing")
        }

        fn instance(
            &self,
            _: &ActualKey,
            _: InstanceKey,
            _: &Definition,
            _: bool,
        ) -> Result<DrivenUnit, DriverError> {
            unreachable!("sessions start no instance")
        }

        fn task(&self, _: &Task) -> Result<Arc<dyn Driver>, DriverError> {
            unreachable!("sessions start no task")
        }

        fn has_volume(&self, _: &str) -> BoxFuture<'static, Result<bool, DriverError>> {
            unreachable!("sessions use no volume")
        }

        fn create_volume(&self, _: &str) -> BoxFuture<'static, Result<(), DriverError>> {
            unreachable!("sessions use no volume")
        }

        fn delete_volume(&self, _: &str) -> BoxFuture<'static, Result<(), DriverError>> {
            unreachable!("sessions use no volume")
        }
    }

    #[tokio::test(start_paused = true)]
    async fn sessions_are_bounded_belong_to_their_owners_and_end_when_idle() {
        let directory = tempfile::tempdir().unwrap();
        let sessions =
            Sessions::new(Some(Arc::new(Empty)), directory.path().to_owned(), SessionTable::default());
        let ann = Author { name: "ann".into(), credential: Credential::Receptor, acl: None, project: None };
        let create = || sessions.create(ann.clone(), 1, ExecStart::default());
        let key = |number| SessionKey { number, caller: ann.clone() };
        let numbers: Vec<u128> = (0..SESSIONS_MAX).map(|_| create().unwrap()).collect();
        assert_eq!(create(), Err(ExecError::TooMany { count_max: SESSIONS_MAX }));

        let close = ExecInput { close: true, ..ExecInput::default() };
        let stranger = SessionKey { number: numbers[0], caller: Author::anonymous() };
        assert_eq!(sessions.clone().read(stranger.clone(), 0).await, Err(ExecError::NoSession));
        assert_eq!(sessions.clone().write(stranger, close.clone()).await, Err(ExecError::NoSession));
        sessions.clone().write(key(numbers[0]), close).await.unwrap();
        create().expect("a closed session frees its place");

        for _ in 0..2 {
            sleep(EXEC_IDLE_MAX * 2 / 3).await;
            let end = sessions.clone().read(key(numbers[1]), 0).await.unwrap().end;
            assert!(matches!(end, Some(ExecEnd::Failure(_))), "{end:?}");
        }
        assert_eq!(sessions.table.lock().keys().collect::<Vec<_>>(), [&numbers[1]]);
        assert_eq!(directory.path().read_dir().unwrap().count(), 0, "no socket is left");
    }
}
