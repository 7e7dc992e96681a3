//! Turns a process of an instance into a command line for the guardian, and starts it.
//!
//! A command line has up to three parts, each of which runs the next: the launcher of secrets, the helper
//! for `capstan exec` or for sockets, and the program itself or the process that runs it in a container.

use std::{mem, path::PathBuf, sync::Arc};

use capstan_container::{
    PROGRAM,
    request::{Enter, Invocation, Launch},
};
use capstan_guardian::{
    client::InstanceStarted,
    protocol::instance::{InstanceSpec, Output},
};
use capstan_model::processes::lrp::action::EnvVar;
use futures::future::FutureExt;
use serde::Serialize;

use super::{HostDriver, ended, resumable::FIRST_NUMBER_IN_NETWORK, transfer::Transfer};
use crate::work::{
    helper::{self, Subcommand},
    instance::driver::{
        DriverError, ExecProcess, FileReader, Keep, Process, ProcessEnd, ProcessNo, RunningProcess,
    },
    launch::{InstanceLaunch, LaunchRequest},
};

/// A program on the machine of the cell.
pub(super) struct Command {
    program: String,
    invocation: Invocation,
    /// The request, if the program is a helper.
    request: Option<Vec<u8>>,
    /// Empty is the directory of the instance.
    directory: String,
    user: Option<String>,
    open_files: Option<u64>,
}

impl Command {
    /// A process of the `capstan` binary.
    pub(super) fn of_binary(invocation: Invocation, user: Option<String>) -> Self {
        Self {
            program: PROGRAM.to_owned(),
            invocation,
            request: None,
            directory: String::new(),
            user,
            open_files: None,
        }
    }

    /// Lets a helper run in place of the program, with the same environment.
    fn replace_with_helper(&mut self, subcommand: Subcommand, request: &impl Serialize) {
        self.program = PROGRAM.to_owned();
        self.invocation.args = subcommand.args();
        self.request = Some(helper::encode(request));
    }
}

impl HostDriver {
    /// Describes a helper that needs neither the variables nor the secrets of the instance.
    pub(super) fn helper(
        &self,
        subcommand: Subcommand,
        request: &impl Serialize,
        user: Option<String>,
    ) -> InstanceSpec {
        let spec = self.spec(PROGRAM, Invocation::of_host(subcommand.args(), Vec::new()), user);
        InstanceSpec { launch: Some(helper::encode(request)), ..spec }
    }

    /// Starts a process of the instance. An empty path stands for the command of the container's image.
    pub(super) async fn start(&self, process: Process) -> Result<RunningProcess, DriverError> {
        if process.path.is_empty() {
            return self.launch(process.keep, process.step).await;
        }
        let has_terminal = false;
        let mut command = self.command(&process, has_terminal)?;
        // An instance with sockets has only one step, its program. Health commands have no step, and get no sockets.
        if let Some(sockets) = self.sockets()
            && process.step.is_some()
        {
            let request = (sockets, command.program.clone(), command.invocation.args.clone());
            command.replace_with_helper(Subcommand::Sockets, &request);
        }
        self.start_command(command, process).await
    }

    /// Starts a process that reads a file of the instance. In a container, the transfer helper enters it and reads
    /// the file.
    pub(super) async fn start_reader(&self, reader: FileReader) -> Result<RunningProcess, DriverError> {
        if self.contents.container.is_none() {
            return self.start(reader.process()).await;
        }
        let file = reader.file.to_string();
        let container = self.enter(&reader.user);
        let user = self.images()?.user.name.clone();
        let mut command = Command::of_binary(Invocation::of_host(Vec::new(), Vec::new()), user);
        command.replace_with_helper(
            Subcommand::Transfer,
            &Transfer::Read { file, bytes_max: reader.bytes_max as u64, container },
        );
        self.start_command(command, Process { path: PROGRAM.into(), ..reader.process() }).await
    }

    /// Starts a command of `capstan exec`, as a health command would start.
    pub(crate) async fn exec(&self, exec: ExecProcess) -> Result<RunningProcess, DriverError> {
        let ExecProcess { command, user, env, terminal, invitation } = exec;
        self.is_prepared.get().ok_or(DriverError::NotStarted)?;

        let (path, args) = command.split_first().ok_or(DriverError::EmptyCommand)?;
        let args = args.iter().map(|arg| arg.as_str().into()).collect();
        let user = user.map_or_else(|| self.contents.user.clone(), Into::into);
        let env = env.into_iter().map(|(name, value)| EnvVar { name: name.into(), value: value.into() });
        let process = Process { env: env.collect(), ..Process::held(path.as_str().into(), args, user) };

        let mut command = self.command(&process, terminal)?;
        let command_line: Vec<_> =
            [&command.program].into_iter().chain(&command.invocation.args).cloned().collect();
        command.replace_with_helper(Subcommand::Exec, &(invitation, command_line));
        self.start_command(command, process).await
    }

    /// Builds the command that runs a process: directly on the machine, or by entering the container.
    fn command(&self, process: &Process, terminal: bool) -> Result<Command, DriverError> {
        let args = process.args.iter().map(ToString::to_string);
        if self.contents.container.is_none() {
            return Ok(Command {
                program: process.path.to_string(),
                invocation: Invocation::of_host(args.collect(), self.environment.of_process(&process.env)),
                request: None,
                directory: process.dir.to_string(),
                user: self.cell.user(&process.user)?,
                open_files: process.open_files,
            });
        }
        let container_address =
            self.launch.get().filter(|launch| launch.sockets.is_none()).map(Launch::address);
        let enter = Enter {
            command: [process.path.to_string()].into_iter().chain(args).collect(),
            workdir: process.dir.to_string(),
            env: self.environment.with_inside(container_address).in_container(&process.env),
            open_files: process.open_files,
            terminal,
            ..self.enter(&process.user)
        };
        Ok(Command::of_binary(enter.invocation(), self.images()?.user.name.clone()))
    }

    /// Lets the guardian start `command`, through the launcher if the instance has secrets. `process` names the
    /// step, and says where the output goes.
    pub(super) async fn start_command(
        &self,
        mut command: Command,
        process: Process,
    ) -> Result<RunningProcess, DriverError> {
        if let Some(secrets) = self.secrets().for_launcher() {
            let launch = InstanceLaunch {
                program: mem::take(&mut command.program),
                args: mem::take(&mut command.invocation.args),
                stdin: command.request.as_deref().map(|json| String::from_utf8_lossy(json).into_owned()),
                directory: mem::take(&mut command.directory),
                secrets,
                is_container: self.contents.container.is_some(),
            };
            command.replace_with_helper(Subcommand::Launch, &LaunchRequest::Instance(launch));
        }

        if self.has_namespace() {
            // The number shows the next incarnation of the node that the guardian has opened the network.
            let mut next = self.next_number.lock().expect("no holder panics");
            *next = next.map(|next| next.max(FIRST_NUMBER_IN_NETWORK));
        }

        let Command { program, invocation, request, directory, user, open_files } = command;
        let spec = InstanceSpec {
            directory: (!directory.is_empty()).then(|| PathBuf::from(directory)),
            open_files,
            output: match &process.keep {
                Keep::Held => Output::Held,
                Keep::Output(source) => Output::Files(self.destination(source)),
            },
            place: self.place(),
            launch: request,
            ..self.spec(&program, invocation, user)
        };
        let (id, started) = self.spawn(spec, process.step)?;
        let InstanceStarted { executed, end } = started.await?;

        // The process also fails if the relay or the idle container of its instance ends.
        let helper_failure = match self.helper_failure.get() {
            Some(reason) => reason.clone().boxed(),
            None => std::future::pending().boxed(),
        };
        let end = async move {
            tokio::select! {
                biased;
                end = end => ended(end.ok(), &process),
                reason = helper_failure => ProcessEnd::Failed(reason),
            }
        };

        // If the cell has evicted the instance, that is the reason for the failure, however the process ended.
        let eviction = Arc::clone(&self.eviction);
        let end = end.map(move |end| match eviction.get() {
            Some(reason) => ProcessEnd::Failed(reason.clone()),
            None => end,
        });
        let executed = executed.map(|executed| executed.is_ok()).boxed();
        Ok(RunningProcess { process: ProcessNo(id.number), executed, end: end.boxed() })
    }
}
