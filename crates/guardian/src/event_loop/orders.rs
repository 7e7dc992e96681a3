//! The orders of the node.

use std::io;

use capstan_base::ids::{Incarnation, NodeId};

use super::{
    EventLoop,
    purge::{AfterPurge, PurgeExemption},
};
use crate::{
    child::{self, Child},
    clock::BootTime,
    deleted_files,
    kept_tries::KeptTries,
    log::log_line,
    protocol::{
        Holder, StartResponse, StartSpec, StartStep, ToGuardian, ToNode,
        instance::{InstanceSpec, ProcessPlacement},
    },
    work::WorkIdentity,
};

impl EventLoop {
    /// Sends the queued messages to the node, and carries out the orders that have arrived.
    pub(super) fn read_node(&mut self, buffer: &mut [u8]) {
        let Some(link) = &mut self.link else { return };
        link.flush();
        match link.receive(buffer) {
            Ok(messages) => {
                for message in messages {
                    self.handle(message);
                }
            }
            Err(error) => log_line(format_args!("cannot decode a message of the node: {error}")),
        }
    }

    /// Carries out one order of the node. The response to an order that takes time, such as a purge, is sent later.
    fn handle(&mut self, message: ToGuardian) {
        match message {
            ToGuardian::Begin { id, incarnation, keeps } => {
                if let Some(service) = &mut self.service {
                    service.note_node_begun(BootTime::now());
                }
                self.after_purge.push(AfterPurge::Begin { id, incarnation });
                // With another work directory, the node would not find the files of earlier tries.
                let directory = self.defaults.jobs_in().as_os_str();
                let earlier_directory = self.kept_in.replace(directory.to_owned());
                if earlier_directory.is_some_and(|earlier| earlier != directory) {
                    self.kept = KeptTries::default();
                }
                let spared = if keeps { PurgeExemption::Steps } else { PurgeExemption::Tries };
                self.start_purge(spared);
            }
            ToGuardian::Start { id, spec } => {
                let answer = self.start(spec);
                self.send(&ToNode::Start { id, answer });
            }
            ToGuardian::Stop { key, grace } => {
                if let Some(child) = self.register.running_mut(&key) {
                    child.stop(BootTime::now(), grace);
                }
            }
            ToGuardian::Forget { key } => {
                let was_rejected = self.kept.forget(&key);
                if was_rejected {
                    // The key of a rejected try is freed, because a restored cluster may use it again.
                    self.register.remove(&key);
                } else {
                    self.register.forget(&key);
                }
            }
            ToGuardian::Adopt { keys } => {
                for (key, report) in self.kept.adopt(&keys) {
                    self.send(&ToNode::Ended { key, report });
                }
            }
            ToGuardian::List { id } => {
                let entries = self.register.list();
                self.send(&ToNode::Register { id, entries });
            }
            ToGuardian::ValidUntil(until) => self.lease.extend(until),
            ToGuardian::StartInInstance { id, spec } => {
                let answer = self.start_in_instance(&spec);
                self.send(&ToNode::Start { id, answer });
            }
            ToGuardian::SignalInInstance { process, signal } => self.instances.signal(process, signal),
            ToGuardian::EndInstance { id, instance } => {
                if let Some(answer) = self.instances.end(instance, id) {
                    self.send(&answer);
                }
            }
            ToGuardian::Say(lines) => self.instances.append_lines(lines),
            ToGuardian::Limits { id } => {
                let unlimited = self.instances.unsupported_limits();
                self.send(&ToNode::Unlimited { id, unlimited });
            }
            ToGuardian::ReadOutput { id, key, after } => {
                let pieces = self.register.running_mut(&key).map(|child| child.output(after));
                self.send(&ToNode::Output { id, pieces });
            }
            ToGuardian::Measure { id, instances } => {
                let usages = self.instances.measure(&instances);
                self.send(&ToNode::Usages { id, usages });
            }
            ToGuardian::FindDeleted { id, disk_bytes } => {
                let of_tries = self
                    .register
                    .running()
                    .map(|(key, child)| (Holder::Process(key), Vec::from_iter(child.pid())));
                let of_instances =
                    self.instances.keepers_by_id().map(|(id, keepers)| (Holder::Instance(id), keepers));
                let found = deleted_files::of(of_tries.chain(of_instances).collect(), disk_bytes);
                self.send(&ToNode::Deleted { id, found });
            }
            ToGuardian::Freeze { id, instances, within } => {
                if let Some(response) = self.instances.freeze(id, instances, BootTime::now().after(within)) {
                    self.send(&response);
                }
            }
            ToGuardian::Thaw { id } => {
                let has_held = self.instances.thaw();
                self.send(&ToNode::Thawed { id, has_held });
            }
            ToGuardian::OpenInstance { instance, note } => {
                if self.incarnation.is_some() {
                    self.instances.open(instance, note);
                }
            }
            ToGuardian::ListInstances { id } => {
                let instances = self.instances.kept();
                self.send(&ToNode::Kept { id, instances });
            }
            ToGuardian::TimeStep { id, instance, step } => {
                let since = self.instances.since(instance, step);
                self.send(&ToNode::Since { id, since });
            }
            ToGuardian::EndAll { id } => {
                self.after_purge.push(AfterPurge::AllEnded { id });
                self.start_purge(PurgeExemption::Nothing);
            }
            ToGuardian::Isolate { id, user, directory } => {
                let work = WorkIdentity::prepare(&self.defaults.data, &user, directory.as_deref());
                let answer = work.map(|work| {
                    let directory = work.directory.clone();
                    self.defaults.work = Some(work);
                    directory
                });
                self.send(&ToNode::Isolated { id, answer });
            }
            ToGuardian::AwaitSuccessor => self.await_successor(),
            ToGuardian::ExtendWait => {
                if let Some(service) = &mut self.service {
                    service.extend_wait(BootTime::now());
                }
            }
            ToGuardian::LimitLogs { bytes_max } => self.spool.set_budget(bytes_max),
            ToGuardian::WriteLog { key, pieces } => self.spool.write_whole(key, pieces),
            ToGuardian::FlushLogs { id } => self.spool.begin_flush(id),
            ToGuardian::Remove { directory } => WorkIdentity::remove(self.defaults.work.as_ref(), directory),
            ToGuardian::StopInstance { id, instance, grace } => {
                let kill_at = BootTime::now().after(grace);
                if let Some(answer) = self.instances.stop(instance, id, kill_at) {
                    self.send(&answer);
                }
            }
        }
    }

    /// Starts a process of a job. If it cannot be made, reports its end before the response.
    fn start(&mut self, spec: StartSpec) -> StartResponse {
        let key = spec.key;
        if let Err(response) = self.register.check_vacant(&key) {
            return response;
        }
        let Some(incarnation) = self.incarnation else {
            return StartResponse::NotBegun;
        };
        if self.purge.is_some() || !self.lease.permits(BootTime::now()) {
            return StartResponse::LeaseOver;
        }
        if !self.try_take_lock() {
            return StartResponse::EarlierProcessesAlive;
        }

        self.kept.enter(&spec);
        match self.spawn(&incarnation, spec) {
            Ok(child) => {
                self.register.enter(key, child);
            }
            Err((step, error)) => {
                self.register.enter_ended(key);
                self.report_end(key, child::start_failure_report(step, &error));
            }
        }
        StartResponse::Started
    }

    /// Creates the cgroup of a job that has resource limits, and starts its process. Removes the cgroup if that fails.
    fn spawn(&mut self, incarnation: &Incarnation, spec: StartSpec) -> Result<Child, (StartStep, io::Error)> {
        let create_cgroup =
            |resources| self.instances.cgroups().make_enforcing(&spec.key.to_string(), &resources);
        let cgroup = spec
            .limits
            .resources
            .map(create_cgroup)
            .transpose()
            .map_err(|error| (StartStep::Limits, error))?;
        Child::start(&mut self.keeper_pool, &self.defaults, incarnation, spec, cgroup.as_ref()).map_err(
            |error| {
                if let Some(cgroup) = &cgroup {
                    cgroup.remove();
                }
                (StartStep::Spawn, error)
            },
        )
    }

    /// Starts a process of an instance. Reports its events so far before the response.
    fn start_in_instance(&mut self, spec: &InstanceSpec) -> StartResponse {
        // A helper process may start before an incarnation has begun: on a full disk, the node has to free space
        // before it can store the number of its incarnation.
        let is_helper = spec.step.is_none() && spec.place == ProcessPlacement::Beside && self.purge.is_none();
        let incarnation = match self.incarnation {
            Some(incarnation) => incarnation,
            None if is_helper => Incarnation { node: NodeId(0), boot: 0, nonce: 0 },
            None => return StartResponse::NotBegun,
        };
        if !self.try_take_lock() {
            return StartResponse::EarlierProcessesAlive;
        }
        if let Some(service) = &mut self.service {
            service.note_instance_run();
        }
        let (response, events) =
            self.instances.start(&mut self.keeper_pool, &self.defaults, &incarnation, spec);
        for event in &events {
            self.send(event);
        }
        response
    }

    /// Takes the lock, unless another guardian has it.
    fn try_take_lock(&mut self) -> bool {
        self.lock.try_take().unwrap_or_else(|error| {
            log_line(format_args!("cannot lock guardian.lock: {error}"));
            false
        })
    }
}
