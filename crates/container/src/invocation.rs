//! Carries a request to its process: as JSON in environment variables, so that it reaches no disk.

use std::{env, io, path::PathBuf, process::ExitCode};

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    enter,
    failure::{Context, EXIT_FAILED, report, with_apparmor_remedy},
    image, launcher,
    request::{Build, Enter, ImageRequest, Invocation, Launch},
    tools,
    transfer::{self, TransferRequest},
};

/// The binary that executes an [`Invocation`]. The path stays valid during an upgrade.
pub const PROGRAM: &str = "/proc/self/exe";

const IMAGE: &str = "__image";
const CONTAINER: &str = "__container";
const VOLUME: &str = "__volume";
const BUILD: &str = "__build";
const ENTER: &str = "__enter";
const TRIAL: &str = "__container-trial";

/// The number of a chunk follows.
const VARIABLE: &str = "CAPSTAN_CONTAINER_REQUEST_";
/// Linux limits a variable to 128 KiB.
const CHUNK_BYTES: usize = 100_000;

impl ImageRequest {
    pub fn invocation(&self) -> Invocation {
        encode(IMAGE, self)
    }
}

impl TransferRequest {
    pub fn invocation(&self) -> Invocation {
        encode(VOLUME, self)
    }
}

impl Launch {
    pub fn invocation(&self) -> Invocation {
        encode(CONTAINER, self)
    }
}

impl Build {
    /// `container` needs no image and no command. The files of its [`crate::request::BindSource::CopyOf`] are the secrets.
    pub fn invocation(&self, container: &Launch) -> Invocation {
        encode(BUILD, &(container, self))
    }
}

impl Enter {
    pub fn invocation(&self) -> Invocation {
        encode(ENTER, self)
    }
}

/// Starts and ends a container that needs no image. The process exits with 0, or writes to standard error
/// what this machine lacks, and the remedy. `dir` is as [`Launch::dir`].
pub fn trial(dir: PathBuf, uses_slirp: bool) -> Invocation {
    encode(TRIAL, &(dir, uses_slirp))
}

/// Runs the process that the first argument of the binary names; `None` if it names none of this crate. The
/// caller must have only one thread.
pub fn run_process(argument: &str) -> Option<ExitCode> {
    let variable = |name: &str| env::var(name).ok();
    let ended = match argument {
        IMAGE => decode(variable).map(image::main),
        VOLUME => decode(variable).and_then(transfer::run).map(|()| ExitCode::SUCCESS),
        CONTAINER => decode(variable).and_then(launcher::launch).map(ExitCode::from),
        BUILD => decode(variable).and_then(launcher::build::main).map(ExitCode::from),
        TRIAL => tools::check_versions()
            .and(decode(variable))
            .and_then(launcher::trial)
            .map_err(with_apparmor_remedy)
            .map(ExitCode::from),
        ENTER => decode(variable).and_then(enter::run).map(ExitCode::from),
        _ => return None,
    };
    Some(ended.unwrap_or_else(|error| {
        report(error);
        EXIT_FAILED.into()
    }))
}

/// Builds the invocation of a hidden command, with the request as JSON in numbered environment variables.
fn encode(argument: &str, request: &impl Serialize) -> Invocation {
    // Only a path that is not UTF-8 fails. The process then reports that it has no request.
    let json = serde_json::to_string(request).unwrap_or_default();
    let mut rest = json.as_str();
    let mut env = Vec::new();
    loop {
        let (chunk, after) = rest.split_at(rest.floor_char_boundary(CHUNK_BYTES));
        env.push((format!("{VARIABLE}{}", env.len()), chunk.to_owned()));
        // The empty chunk hides the further chunks of an inherited request.
        if chunk.is_empty() {
            return Invocation { args: vec![argument.to_owned()], env, serves_containers: true };
        }
        rest = after;
    }
}

fn decode<T: DeserializeOwned>(variable: impl Fn(&str) -> Option<String>) -> io::Result<T> {
    let chunk = |number: usize| variable(&format!("{VARIABLE}{number}")).filter(|chunk| !chunk.is_empty());
    serde_json::from_str(&(0..).map_while(chunk).collect::<String>()).cannot("read the request of the node")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_request_replaces_a_longer_one_in_the_environment() {
        let long = "€".repeat(CHUNK_BYTES);
        let mut variables = BTreeMap::new();
        for request in [long.as_str(), "short"] {
            variables.extend(encode(ENTER, &request).env);
            assert!(variables.values().all(|chunk| chunk.len() <= CHUNK_BYTES));
            assert_eq!(decode::<String>(|name| variables.get(name).cloned()).unwrap(), request);
        }
    }
}
