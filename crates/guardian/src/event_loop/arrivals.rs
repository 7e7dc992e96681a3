//! The nodes that a service serves, one after the other.

use std::{
    convert::Infallible,
    fs::File,
    io, mem,
    os::{fd::AsFd, unix::net::UnixStream},
    path::PathBuf,
    time::Duration,
};

use super::{EventLoop, FinalAction, purge::PurgeExemption};
use crate::{
    child::Child,
    clock::BootTime,
    defaults::ProcessDefaults,
    instances::Instances,
    kept_tries::KeptTries,
    link::Link,
    lock::Lock,
    log::log_line,
    protocol::{ProcessStage, hello::HelloReply},
    service::{
        self, NodeConnection, Service,
        handover::OutgoingFiles,
        state::{SavedTries, State},
        upgrade::{self, UpgradeError},
    },
};

/// The time for a node to stop, and to execute its binary again.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(30);

impl EventLoop {
    /// Takes over from another binary, which has called [`upgrade::replace`] in this process. Serves the
    /// node that runs this binary.
    ///
    /// # Errors
    /// Something was not handed over, or the operating system refuses a descriptor or a thread.
    pub(crate) fn take_over() -> io::Result<Self> {
        let (state, mut files) = upgrade::take_over()?;
        let data = PathBuf::from(state.data);
        let defaults = ProcessDefaults { open_files: state.open_files, ..ProcessDefaults::of(&data)? };
        let lock = Lock::held(File::from(files.take(state.lock)?));
        let service = Service::restore(&data, state.service, &mut files)?;
        let instances = Instances::restore(&defaults, state.instances, &mut files)?;
        let mut event_loop = Self::new(defaults, lock, instances, None, Some(service))?;

        if let Some(SavedTries { kept, kept_in, running, ended }) = state.tries {
            event_loop.kept = kept;
            event_loop.kept_in = kept_in;
            for (key, child) in running {
                event_loop.register.enter(key, Child::restore(child, &mut files)?);
            }
            for key in ended {
                event_loop.register.enter_ended(key);
            }
        }

        event_loop.serve(UnixStream::from(files.take(state.node)?));
        log_line(format_args!("continuing with a new binary"));
        Ok(event_loop)
    }

    /// Makes a guardian that its node has started listen like a service, so that the instances survive until the next
    /// incarnation of that node connects.
    pub(super) fn await_successor(&mut self) {
        match Service::listen(&self.defaults.data, SUCCESSOR_WAIT) {
            Ok(service) => {
                self.service = Some(service);
                self.awaits_successor = true;
                self.kept = KeptTries::default();
            }
            Err(error) => {
                log_line(format_args!("cannot keep the instances for the next incarnation: {error}"));
            }
        }
    }

    /// Accepts the next node, or reads more of its greeting.
    pub(super) fn accept_node(&mut self) {
        // An earlier event of this turn may have begun a purge.
        if !self.can_serve_next() {
            return;
        }
        match self.service.as_mut().and_then(|service| service.receive(BootTime::now())) {
            Some(NodeConnection::Node(node)) => self.serve(node),
            // The awaited successor runs this binary. A node with another one means that it will not come.
            Some(NodeConnection::Newer { .. }) if self.awaits_successor => self.exit(),
            Some(NodeConnection::Newer { node, program }) => self.upgrade(&node, program),
            None => {}
        }
    }

    /// Tells a node that the guardian is ready, and makes its socket the link. A guardian that listened only for this
    /// successor stops being a service.
    fn serve(&mut self, node: UnixStream) {
        self.spool.cancel_flushes();
        if mem::take(&mut self.awaits_successor) {
            self.service = None;
        }
        // If this fails because the node is gone, the next read from the link notices that.
        let _ = HelloReply::Ready.write(&node);
        match Link::new(node) {
            Ok(link) => self.link = Some(link),
            Err(error) => log_line(format_args!("cannot serve a node: {error}")),
        }
    }

    /// Replaces the guardian's binary by `program`, the binary of a newer node. If that cannot read the guardian's
    /// state, all instances end, and the service restarts with the new binary. The node then connects again.
    fn upgrade(&mut self, node: &UnixStream, program: File) {
        let Some(service) = &self.service else { return };
        match self.try_upgrade(service, node, &program) {
            Ok(never) => match never {},
            Err(UpgradeError::Unreadable) => {
                log_line(format_args!("ending all instances, because the new binary cannot continue them"));
                self.ending = Some(FinalAction::Restart(service.restart(program, self.defaults.open_files)));
                self.start_purge(PurgeExemption::Nothing);
            }
            Err(UpgradeError::System(error)) => {
                service::refuse(node, format!("it cannot continue with the binary of the node: {error}"));
            }
        }
    }

    /// Continues with the binary of a node. Returns only if that fails, and has changed nothing then.
    fn try_upgrade(
        &self,
        service: &Service,
        node: &UnixStream,
        program: &File,
    ) -> Result<Infallible, UpgradeError> {
        let mut files = OutgoingFiles::default();
        let ended = self.register.list().into_iter().filter(|(_, stage)| *stage == ProcessStage::Ended);
        let ended_keys = ended.map(|(key, _)| key).collect();
        let state = State {
            data: self.defaults.data.clone().into(),
            open_files: self.defaults.open_files,
            lock: files.add(self.lock.as_fd()),
            service: service.save(&mut files),
            node: files.add(node.as_fd()),
            instances: self.instances.save(&mut files)?,
            tries: Some(SavedTries {
                kept: self.kept.clone(),
                kept_in: self.kept_in.clone(),
                running: self.register.running().map(|(key, child)| (key, child.save(&mut files))).collect(),
                ended: ended_keys,
            }),
        };
        self.spool.flush();
        upgrade::replace(program, &state, &files)
    }
}
