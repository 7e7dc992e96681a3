//! `shell-command`: runs the program `cmd` with the words of `args`. Despite its name it does not use a
//! shell.

use std::borrow::Cow;

use capstan_formats::spec::JobSignature;
use capstan_model::requests::{
    build::graph::{CreateError, CreateOutput},
    json::JsonMap,
};
use futures::future::{BoxFuture, FutureExt, ready};
use serde::{Deserialize, Serialize};

use super::{ArgError, Description, JobType, Run, RunInput, optional_text_arg, store_as_json, text_arg};
use crate::work::executor::StartSpec;

/// The `shell-command` job type, which runs a program with arguments, without a shell.
#[derive(Debug, Clone, Copy)]
pub struct ShellCommand;

/// The bytes of the job, in the format of Spin Cycle's sample job.
#[derive(Debug, Serialize, Deserialize)]
struct ShellJob {
    cmd: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    args: Vec<String>,
}

impl JobType for ShellCommand {
    fn describe(&self) -> Description {
        Description { name: Cow::Borrowed("shell-command"), idempotent: false }
    }

    fn signature(&self) -> BoxFuture<'static, JobSignature> {
        ready(JobSignature::needing(&["cmd"])).boxed()
    }

    fn create(&self, args: JsonMap) -> BoxFuture<'static, Result<CreateOutput, CreateError>> {
        ready(store_as_json(parse(&args))).boxed()
    }

    fn run(&self, input: RunInput) -> Run {
        match serde_json::from_slice::<ShellJob>(&input.bytes) {
            Ok(ShellJob { cmd, args }) => Run::Process(StartSpec { args, ..StartSpec::new(input.key, cmd) }),
            Err(error) => Run::not_started(&error.to_string()),
        }
    }
}

fn parse(args: &JsonMap) -> Result<ShellJob, ArgError> {
    let mut cmd = text_arg(args, "cmd")?;
    // Text blocks in YAML and lines of Windows files end with these characters.
    cmd.truncate(cmd.trim_end_matches(['\r', '\n']).len());
    if cmd.trim().is_empty() {
        return Err(ArgError::EmptyCommand);
    }
    let words = optional_text_arg(args, "args")?.unwrap_or_default();
    if cmd.contains('\0') || words.contains('\0') {
        return Err(ArgError::Nul);
    }
    Ok(ShellJob { cmd, args: words.split_whitespace().map(str::to_owned).collect() })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::work::jobs::tests::{args, input};

    fn create(object: &str) -> Result<Bytes, String> {
        ShellCommand
            .create(args(object))
            .now_or_never()
            .unwrap()
            .map(|created| created.bytes)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn the_bytes_are_upstreams() {
        let bytes = create(r#"{"cmd":"/bin/echo","args":" hello  world "}"#).unwrap();
        assert_eq!(bytes, &br#"{"cmd":"/bin/echo","args":["hello","world"]}"#[..]);
        let Run::Process(spec) = ShellCommand.run(input(&bytes)) else { panic!("no process") };
        assert_eq!((&*spec.program, spec.args), ("/bin/echo", vec!["hello".to_owned(), "world".to_owned()]));
        assert_eq!(create(r#"{"cmd":"/bin/echo\r\n","args":"hello\r\nworld\r\n"}"#), Ok(bytes));
        let bytes = create(r#"{"cmd":"/bin/false","args":""}"#).unwrap();
        assert_eq!(bytes, &br#"{"cmd":"/bin/false"}"#[..]);
    }

    #[test]
    fn errors_name_the_arg_and_the_mistake() {
        assert_eq!(create("{}"), Err("required arg cmd is not set".into()));
        assert_eq!(create(r#"{"cmd":" "}"#), Err("arg cmd is empty: expected a program".into()));
        assert!(create(r#"{"cmd":"a\u0000"}"#).unwrap_err().contains("NUL"));
        assert!(create(r#"{"cmd":"a","args":["b"]}"#).unwrap_err().contains("arg args"));
        assert!(matches!(ShellCommand.run(input(b"[]")), Run::Done(_)));
    }
}
