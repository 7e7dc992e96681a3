//! The guardian's main thread. It waits for the node, for processes and for the clock, and for nothing else.
//!
//! Each turn handles the events since the last one. Most of the work is in these modules:
//!
//! | module | does |
//! |---|---|
//! | [`orders`] | carries out the orders of the node |
//! | [`ends`] | reports the ends of processes |
//! | [`purge`] | kills everything that has to end, until nothing of it is left |
//! | [`arrivals`] | serves the next node, if the guardian is a service |

mod arrivals;
mod ends;
mod orders;
mod purge;

use std::{ffi::OsString, io, os::fd::AsFd, time::Duration};

use capstan_base::ids::Incarnation;
use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        signal::Signal,
        signalfd::{SfdFlags, SignalFd},
        time::TimeSpec,
        timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags},
    },
};

use self::purge::{AfterPurge, Purge};
use crate::{
    child::{Child, Pipe},
    clock::BootTime,
    defaults::ProcessDefaults,
    forwarding::ForwardingDirectory,
    instance::Slot,
    instances::Instances,
    keeper::KeeperPool,
    kept_tries::KeptTries,
    lease::Lease,
    link::Link,
    lock::Lock,
    log::log_line,
    logs::{LogDirectory, spool::Spool},
    protocol::{EndReport, ToNode, instance::InstanceId, key::ProcessKey},
    register::Register,
    service::{Service, upgrade::Restart},
    signals,
};

/// One read from a pipe or the socket, in bytes.
const READ_BYTES: usize = 64 * 1024;

/// The guardian's event loop. Fields drop in this order: a service removes its socket before it releases the lock.
#[derive(Debug)]
pub(crate) struct EventLoop {
    defaults: ProcessDefaults,
    /// `None` while a service has no node.
    link: Option<Link>,
    /// `None` if the guardian ends with its node.
    service: Option<Service>,
    /// Whether it is a service only until the next node connects.
    awaits_successor: bool,
    signals: SignalFd,
    timer: TimerFd,
    register: Register<Child>,
    kept: KeptTries<EndReport>,
    /// The directory with the files of those tries, and with the workspaces.
    kept_in: Option<OsString>,
    instances: Instances,
    keeper_pool: KeeperPool,
    spool: Spool,
    lease: Lease,
    incarnation: Option<Incarnation>,
    purge: Option<Purge>,
    /// To be done when the purge is over.
    after_purge: Vec<AfterPurge>,
    /// Set when the guardian has to end. It does when the purge is over.
    ending: Option<FinalAction>,
    lock: Lock,
}

/// The last act of a guardian whose processes have all ended.
#[derive(Debug)]
pub(crate) enum FinalAction {
    Exit,
    Restart(Restart),
}

/// A source of events.
#[derive(Debug, Clone, Copy)]
enum Source {
    Signals,
    Clock,
    Node,
    /// A node that the guardian does not serve yet.
    Caller,
    Pipe(ProcessKey, Pipe),
    InstancePipe(InstanceId, Slot),
}

impl EventLoop {
    /// A guardian that ends with the node at the other end of `link`.
    ///
    /// # Errors
    /// The operating system refuses a signal or timer descriptor, or a thread.
    pub(crate) fn of_node(defaults: ProcessDefaults, lock: Lock, link: Link) -> io::Result<Self> {
        let instances = Instances::new(&defaults)?;
        Self::new(defaults, lock, instances, Some(link), None)
    }

    /// A guardian that serves one node after the other. It must hold the lock.
    ///
    /// # Errors
    /// The operating system refuses a signal or timer descriptor, or a thread.
    pub(crate) fn of_service(defaults: ProcessDefaults, lock: Lock, service: Service) -> io::Result<Self> {
        let instances = Instances::new(&defaults)?;
        Self::new(defaults, lock, instances, None, Some(service))
    }

    /// Creates an event loop without jobs. Starts the spool that writes logs, and opens the descriptors for signals and
    /// for the timer.
    fn new(
        defaults: ProcessDefaults,
        lock: Lock,
        instances: Instances,
        link: Option<Link>,
        service: Option<Service>,
    ) -> io::Result<Self> {
        let mask = if service.is_some() { signals::of_service() } else { signals::child_ended() };
        let timer = TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC);
        Ok(Self {
            spool: Spool::start(LogDirectory::of(&defaults.data), ForwardingDirectory::of(&defaults.data))?,
            defaults,
            link,
            service,
            signals: SignalFd::with_flags(&mask, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?,
            timer: timer?,
            register: Register::default(),
            kept: KeptTries::default(),
            kept_in: None,
            awaits_successor: false,
            instances,
            keeper_pool: KeeperPool::default(),
            lease: Lease::default(),
            incarnation: None,
            purge: None,
            after_purge: Vec::new(),
            ending: None,
            lock,
        })
    }

    /// Works until the node is gone, or the service has to end, and no process is left.
    ///
    /// # Errors
    /// A system call fails unexpectedly. The processes then end with the guardian.
    pub(crate) fn run(mut self) -> io::Result<FinalAction> {
        let mut buffer = vec![0; READ_BYTES];
        // The first turn finds the processes that ended while this process had another binary.
        let mut events = vec![Source::Signals];
        loop {
            self.handle_events(events, &mut buffer)?;
            if self.purge.is_none()
                && let Some(ending) = self.ending.take()
            {
                return Ok(ending);
            }
            self.set_timer()?;
            events = self.wait()?;
        }
    }

    /// Runs one turn: reads from the sources that are ready, acts on deadlines, kills and reaps processes, and sends
    /// the node what has ended.
    fn handle_events(&mut self, events: Vec<Source>, buffer: &mut [u8]) -> io::Result<()> {
        let mut may_have_process_events = false;
        for source in events {
            match source {
                Source::Signals => {
                    self.read_signals()?;
                    may_have_process_events = true;
                }
                // The timer only wakes the loop. The steps below check all deadlines.
                Source::Clock => {}
                Source::Node => self.read_node(buffer),
                Source::Caller => self.accept_node(),
                Source::Pipe(key, pipe) => {
                    if let Some(child) = self.register.running_mut(&key) {
                        child.transfer(pipe, buffer);
                        child.write_log(key, &self.spool);
                    }
                }
                Source::InstancePipe(instance, slot) => {
                    may_have_process_events |= self.instances.read(instance, slot, buffer);
                }
            }
        }

        let now = BootTime::now();
        for (_, child) in self.register.all_running_mut() {
            child.tick(now);
        }
        self.start_purge_if_needed(now)?;
        self.sweep(now)?;
        if may_have_process_events || self.purge.is_some() {
            self.reap(buffer)?;
        }
        self.instances.tick(now);
        if let Some(response) = self.instances.poll_pause(now) {
            self.send(&response);
        }

        self.keeper_pool.tick(now);
        self.report_ended_jobs(now)?;
        for id in self.spool.poll() {
            self.send(&ToNode::LogsFlushed { id });
        }
        self.report_ended_instances()?;
        self.release_lock_if_idle()?;
        self.finish_purge_if_done()
    }

    /// Polls the signals, the timer, the sockets and all pipes, and returns the sources that are ready.
    fn wait(&self) -> io::Result<Vec<Source>> {
        let mut sources = vec![Source::Signals, Source::Clock];
        let mut descriptors = vec![
            PollFd::new(self.signals.as_fd(), PollFlags::POLLIN),
            PollFd::new(self.timer.as_fd(), PollFlags::POLLIN),
        ];
        if let Some((descriptor, flags)) = self.link.as_ref().and_then(Link::interest) {
            sources.push(Source::Node);
            descriptors.push(PollFd::new(descriptor, flags));
        }
        // While a caller has to wait, its connection must not wake this thread again and again.
        if self.can_serve_next()
            && let Some(descriptor) = self.service.as_ref().and_then(Service::interest)
        {
            sources.push(Source::Caller);
            descriptors.push(PollFd::new(descriptor, PollFlags::POLLIN));
        }
        for (key, child) in self.register.running() {
            let pipes = child.pipes().filter(|(pipe, ..)| !child.is_backpressured(&self.spool, *pipe));
            for (pipe, descriptor, flags) in pipes {
                sources.push(Source::Pipe(key, pipe));
                descriptors.push(PollFd::new(descriptor, flags));
            }
        }
        for (instance, slot, pipe) in self.instances.pipes() {
            sources.push(Source::InstancePipe(instance, slot));
            descriptors.push(PollFd::new(pipe, PollFlags::POLLIN));
        }

        // The node may have hung up during the turn. No descriptor shows that any more.
        let has_unhandled_hangup = self.node_is_gone() && self.purge.is_none();
        let timeout = if has_unhandled_hangup { PollTimeout::ZERO } else { PollTimeout::NONE };
        match poll(&mut descriptors, timeout) {
            Ok(_) => {}
            Err(Errno::EINTR) => return Ok(Vec::new()),
            Err(errno) => return Err(errno.into()),
        }

        // `any` returns `None` for event flags that nix does not know, which count as an event.
        let is_ready = |descriptor: &PollFd<'_>| descriptor.any().unwrap_or(true);
        Ok(sources
            .into_iter()
            .zip(&descriptors)
            .filter(|(_, descriptor)| is_ready(descriptor))
            .map(|(source, _)| source)
            .collect())
    }

    /// Sets the timer to the next moment at which something is due. It uses CLOCK_BOOTTIME, which runs
    /// while the machine sleeps.
    fn set_timer(&self) -> io::Result<()> {
        // A lease that has ended needs no timer, because every turn checks it. A timer in the past would wake
        // this thread again and again.
        let needs_timer =
            |at: &BootTime| self.purge.is_none() && self.lock.is_held() && *at > BootTime::now();
        let lease_end = self.lease.ends_at().filter(needs_timer);
        let next_sweep = self.purge.map(|purge| purge.next_sweep);
        let earliest = self
            .register
            .running()
            .filter_map(|(_, child)| child.due_at())
            .chain(lease_end)
            .chain(self.next_deadline(BootTime::now()))
            .chain(next_sweep)
            .chain(self.instances.due_at())
            .chain(self.keeper_pool.due_at())
            .chain(self.spool.due_at())
            .chain(self.service.as_ref().and_then(Service::due_at))
            .min();
        // Zero disarms the timer, so a real deadline must be above zero.
        let expires_at = earliest.map_or(Duration::ZERO, |at| at.since_boot().max(Duration::from_nanos(1)));
        self.timer
            .set(Expiration::OneShot(TimeSpec::from(expires_at)), TimerSetTimeFlags::TFD_TIMER_ABSTIME)?;
        Ok(())
    }

    /// Reads all pending signals. Any signal other than SIGCHLD shuts the guardian down.
    fn read_signals(&mut self) -> io::Result<()> {
        while let Some(signal) = self.signals.read_signal()? {
            if signal.ssi_signo.cast_signed() != Signal::SIGCHLD as i32 {
                log_line(format_args!("stopping: signal {}", signal.ssi_signo));
                self.exit();
            }
        }
        Ok(())
    }

    fn node_is_gone(&self) -> bool {
        self.link.as_ref().is_some_and(Link::is_closed)
    }

    /// Sends a message to the node. Has no effect without one.
    fn send(&mut self, message: &ToNode) {
        if let Some(link) = &mut self.link {
            link.send(message);
        }
    }
}
