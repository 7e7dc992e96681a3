//! Turns a process of an instance into a command line for the guardian, and starts it.
//!
//! A command line has up to three parts, each of which runs the next: the launcher of secrets, the process
//! of `capstan exec`, and the program itself or the process that runs it in a container.

use std::{mem, path::PathBuf};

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

use super::{HostDriver, ended, kept::FIRST_INSIDE, lost, transfer::TransferOptions};
use crate::work::{
    exec::ExecProcess,
    instance::driver::{FileReader, Keep, Process, ProcessEnd, ProcessNo, Running},
    launch::{self, InstanceLaunch, LaunchRequest},
};

/// A program on the machine of the cell.
pub(super) struct Command {
    program: String,
    invocation: Invocation,
    /// Empty is the folder of the instance.
    directory: String,
    user: Option<String>,
    open_files: Option<u64>,
}

impl Command {
    /// A process of the `capstan` binary.
    pub(super) fn of_binary(invocation: Invocation, user: Option<String>) -> Self {
        Self { program: PROGRAM.to_owned(), invocation, directory: String::new(), user, open_files: None }
    }

    /// Lets a process of the `capstan` binary run this command, which it finds after its own arguments.
    fn wrap(&mut self, Invocation { mut args, env, .. }: Invocation) {
        args.push(mem::replace(&mut self.program, PROGRAM.to_owned()));
        self.invocation.args.splice(..0, args);
        self.invocation.env.extend(env);
    }
}

impl HostDriver {
    pub(super) async fn start(&self, process: Process) -> Result<Running, String> {
        if process.path.is_empty() {
            return self.launch(process.keep, process.step).await;
        }
        self.start_command(self.command(&process, false)?, process).await
    }

    pub(super) async fn start_reader(&self, reader: FileReader) -> Result<Running, String> {
        if self.contents.container.is_none() {
            return self.start(reader.process()).await;
        }
        let options =
            TransferOptions { container: Some(self.enter(&reader.user)), ..TransferOptions::default() };
        let invocation = options.invocation(&["read", &reader.file, &reader.bytes_max.to_string()]);
        let command = Command::of_binary(invocation, self.images()?.user.name.clone());
        self.start_command(command, Process { path: PROGRAM.into(), ..reader.process() }).await
    }

    /// Starts a command of `capstan exec`, as a health command would start.
    pub(crate) async fn exec(&self, exec: ExecProcess) -> Result<Running, String> {
        let ExecProcess { command, user, env, terminal, wrapper } = exec;
        self.is_prepared.get().ok_or("the instance has not started yet")?;
        let (path, args) = command.split_first().ok_or("the command is empty")?;
        let args = args.iter().map(|arg| arg.as_str().into()).collect();
        let user = user.map_or_else(|| self.contents.user.clone(), Into::into);
        let env = env.into_iter().map(|(name, value)| EnvVar { name: name.into(), value: value.into() });
        let process = Process { env: env.collect(), ..Process::held(path.as_str().into(), args, user) };
        let mut command = self.command(&process, terminal)?;
        command.wrap(wrapper);
        self.start_command(command, process).await
    }

    fn command(&self, process: &Process, terminal: bool) -> Result<Command, String> {
        let args = process.args.iter().map(ToString::to_string);
        if self.contents.container.is_none() {
            return Ok(Command {
                program: process.path.to_string(),
                invocation: Invocation::of_host(args.collect(), self.environment.of_process(&process.env)),
                directory: process.dir.to_string(),
                user: self.cell.user(&process.user)?,
                open_files: process.open_files,
            });
        }
        let enter = Enter {
            command: [process.path.to_string()].into_iter().chain(args).collect(),
            workdir: process.dir.to_string(),
            env: self
                .environment
                .with_inside(self.launch.get().map(Launch::address))
                .in_container(&process.env),
            open_files: process.open_files,
            terminal,
            ..self.enter(&process.user)
        };
        Ok(Command::of_binary(enter.invocation(), self.images()?.user.name.clone()))
    }

    /// Starts a command with the secrets of the instance. `process` has its step and its output.
    pub(super) async fn start_command(
        &self,
        mut command: Command,
        process: Process,
    ) -> Result<Running, String> {
        let launch = self.secrets().for_launcher().map(|secrets| InstanceLaunch {
            program: mem::replace(&mut command.program, PROGRAM.to_owned()),
            args: mem::replace(&mut command.invocation.args, vec![launch::ARGUMENT.to_owned()]),
            directory: mem::take(&mut command.directory),
            secrets,
            is_container: self.contents.container.is_some(),
        });
        if self.has_namespace() {
            let mut next = self.next_number.lock().expect("no holder panics");
            *next = next.map(|next| next.max(FIRST_INSIDE));
        }
        let Command { program, invocation, directory, user, open_files } = command;
        let spec = InstanceSpec {
            directory: (!directory.is_empty()).then(|| PathBuf::from(directory)),
            open_files,
            output: match &process.keep {
                Keep::Held => Output::Held,
                Keep::Output(source) => Output::Files(self.destination(source)),
            },
            place: self.place(),
            launch: launch.map(|launch| LaunchRequest::Instance(launch).to_bytes()),
            ..self.spec(&program, invocation, user)
        };
        let (id, started) = self.spawn(spec, process.step)?;
        let InstanceStarted { executed, end } = started.await?;
        let cut_off =
            self.cut_off.get().map_or_else(|| std::future::pending().boxed(), |end| end.clone().boxed());
        let end = async move {
            tokio::select! {
                biased;
                end = end => end.map_or_else(|_| lost(), |end| ended(end, &process)),
                reason = cut_off => ProcessEnd::Failed(reason),
            }
        };
        let executed = executed.map(|executed| executed.is_ok()).boxed();
        Ok(Running { process: ProcessNo(id.number), executed, end: end.boxed() })
    }
}
