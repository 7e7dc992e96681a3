//! Runs generated releases on real nodes, and checks the rules of [`capstan_sequences::releases`].
//!
//! The programs leave their evidence in the volumes, which are directories of this machine.

use std::{
    collections::BTreeMap,
    env, fs, io,
    path::{Path, PathBuf},
    process::Stdio,
    thread,
};

use capstan_sequences::releases::{Command, Generator, Interruption, Program, Service, StackFile, UpFlags};

use crate::shell::{output, retried, shell};

const GET: &str =
    r#"get() { curl -fsS -H "Authorization: Bearer $(<"$CAPSTAN_TOKEN_FILE")" "127.0.0.1:8641/$1"; }"#;
/// Takes a second to shut down, and notes a second writer. The pipe opens for writing only while a process holds it.
const WRITER: &str = "trap 'sleep 1; exit' TERM; mkfifo /data/lock 2>/dev/null; \
    (: >/data/lock && touch /data/two-writers) & sleep 0.2; kill $$!; wait; exec 9<>/data/lock";
const UNFINISHED_START: &str = "unfinished-start";

/// The manifest of each service that has instances, without its marker.
type Manifests = BTreeMap<String, String>;

struct Sequence {
    stack: String,
    directory: PathBuf,
    image: String,
    /// What each successful `up` has left, by the number of its release.
    good: BTreeMap<u32, Manifests>,
    checks: usize,
}

/// Runs `length` generated commands on a new stack, takes it down, and returns the number of checks. An error lists the
/// commands so far.
pub(crate) fn run(seed: u64, length: usize, top: &Path) -> io::Result<usize> {
    let image = env::var("REGISTRY").map_err(io::Error::other)? + "/busybox";
    let stack = format!("s{seed}");
    let mut sequence = Sequence { stack, directory: top.to_owned(), image, good: BTreeMap::new(), checks: 0 };
    let mut generator = Generator::new(seed);
    let mut log = Vec::new();
    let result = (0..length).try_for_each(|_| {
        let (file, command) = generator.next_command();
        log.push(format!("{command:?}: {}", Vec::from_iter(file.services().map(summary)).join(", ")));
        eprintln!("{}", log[log.len() - 1]);
        sequence.perform(&file, command)
    });
    output(&format!("$COMPOSE -p {} down", sequence.stack))?;
    match result {
        Ok(()) => Ok(sequence.checks),
        Err(error) => Err(io::Error::other(format!("{}\nseed {seed}: {error}", log.join("\n")))),
    }
}

fn summary(service: &Service) -> String {
    let volume = service.volume.map(|volume| format!(" on {volume}")).unwrap_or_default();
    format!("{} {} {:?}{volume}", service.name, service.version, service.program)
}

impl Sequence {
    /// Writes the compose file, runs the command, and waits until the stack is stable. Then fails if a program has left
    /// evidence of two writers or of an aborted start in a volume.
    fn perform(&mut self, file: &StackFile, command: Command) -> io::Result<()> {
        let yaml = file.yaml(|service| self.program_keys(service));
        fs::write(self.directory.join("compose.yaml"), format!("x-capstan: {{cell: m1}}\n{yaml}"))?;
        match command {
            Command::Up(flags, interruption) => self.up(file, flags, interruption)?,
            Command::Rollback(back, interruption) => self.rollback(back, interruption)?,
            // The results of these are ignored, because they fail if the stack is down.
            Command::Scale(count) => drop(output(&format!("$CAPSTAN lrp scale {}-web {count}", self.stack))),
            Command::Restart => drop(self.compose("restart", None)?),
            Command::Stop => drop(self.compose("stop", None)?),
            Command::Down => drop(self.compose("down", None)?),
        }
        self.wait_until_stable()?;
        for file in self.files()? {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            self.ensure(name != "two-writers", || format!("{} has had two writers", file.display()))?;
            self.ensure(!name.starts_with(UNFINISHED_START), || {
                format!("a start was ended before its deadline: {}", file.display())
            })?;
        }
        Ok(())
    }

    /// Runs `compose up`, and checks its result: the migration ran at most once, a success deployed everything, and an
    /// atomic or abandoned `up` left no mixed stack. After a success, remembers the manifests for rollbacks.
    fn up(&mut self, file: &StackFile, flags: UpFlags, interruption: Option<Interruption>) -> io::Result<()> {
        let before = self.manifests()?;
        let migrations_before = self.migrations()?;
        let named =
            [(flags.atomic, "--atomic"), (flags.remove_orphans, "--remove-orphans"), (flags.yes, "--yes")];
        let words = Vec::from_iter(named.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| *flag));
        let has_succeeded = self.compose(&format!("up {}", words.join(" ")), interruption)?;
        self.wait_until_stable()?;

        let after = self.manifests()?;
        let is_deployed = |service: &Service| {
            let variable = format!(r#"{{"name":"VERSION","value":"{}"}}"#, service.version);
            after.get(service.name).is_some_and(|manifest| manifest.contains(&variable))
        };
        let is_fully_deployed =
            file.works() && file.services().filter(|service| !service.is_task()).all(is_deployed);
        let is_caller_killed = matches!(interruption, Some(Interruption::Vanishes(_)));
        let must_be_all_or_nothing = flags.atomic || (is_caller_killed && file.works());
        let must_succeed = file.works() && flags.yes && interruption.is_none();
        let runs = self.migrations()? - migrations_before;
        self.ensure(runs <= 1, || format!("one up has run its migration {runs} times"))?;
        self.ensure(has_succeeded || !must_succeed, || "the up of a good file has failed".to_owned())?;
        self.ensure(is_fully_deployed || !has_succeeded, || {
            format!("up has succeeded, but has left {after:#?}")
        })?;
        let is_all_or_nothing = is_fully_deployed || after == before;
        self.ensure(is_all_or_nothing || !must_be_all_or_nothing, || {
            format!("the stack is mixed: {}", differences(&before, &after))
        })?;
        if has_succeeded {
            let number = self.releases("true")?.pop().unwrap_or_default();
            self.good.entry(number).or_insert(after);
        }
        Ok(())
    }

    /// Rolls back to the good release that is `back` before the newest, modulo their number. Checks that this restores
    /// the release's manifests, unless the rollback was interrupted.
    fn rollback(&mut self, back: usize, interruption: Option<Interruption>) -> io::Result<()> {
        let kept = self.releases(r#".result == "succeeded""#)?;
        let targets = Vec::from_iter(self.good.keys().rev().filter(|number| kept.contains(number)).copied());
        self.ensure(!targets.is_empty(), || "no good release is left".to_owned())?;
        let target = targets[back % targets.len()];
        let before = self.manifests()?;
        let has_succeeded = self.compose(&format!("rollback --yes {target}"), interruption)?;
        self.wait_until_stable()?;

        let after = self.manifests()?;
        let wanted = self.good[&target].clone();
        let may_differ = match interruption {
            None => false,
            Some(Interruption::Signal(_)) => !has_succeeded,
            Some(Interruption::Vanishes(_) | Interruption::GivesUp(_)) => !has_succeeded && after == before,
        };
        self.ensure(has_succeeded || interruption.is_some(), || {
            format!("the rollback to {target} has failed")
        })?;
        self.ensure(after == wanted || may_differ, || {
            format!("the rollback differs from release {target}: {}", differences(&wanted, &after))
        })
    }

    /// Returns the compose keys `image`, `entrypoint` and `healthcheck` that act out the service's program in a shell.
    fn program_keys(&self, service: &Service) -> String {
        let serve = "touch /tmp/ok; sleep 9999 & wait";
        let script = match service.program {
            Program::Serves { start_secs } if service.volume.is_some() => {
                let mark = format!("/data/{UNFINISHED_START}-$$INSTANCE_GUID");
                format!("{WRITER}; touch {mark}; sleep {start_secs} & wait; rm {mark}; {serve}")
            }
            Program::Serves { .. } => format!("trap exit TERM; {serve}"),
            Program::Crashes => "exit 1".to_owned(),
            Program::NeverHealthy => "trap exit TERM; sleep 9999 & wait".to_owned(),
            Program::Completes { fails } => format!("echo migrating; sleep 2; exit {}", u8::from(fails)),
        };
        let check = if service.is_task() { "" } else { ", healthcheck: {test: ls /tmp/ok, interval: 1s}" };
        format!("image: '{}', entrypoint: [sh, -c, {script:?}]{check}", self.image)
    }

    /// Runs a compose command on the stack, interrupts it as `interruption` says, and returns whether it has succeeded.
    fn compose(&self, words: &str, interruption: Option<Interruption>) -> io::Result<bool> {
        let limit = match interruption {
            Some(Interruption::GivesUp(after)) => format!("--wait-max {}ms", after.as_millis()),
            _ => String::new(),
        };
        let line = format!("exec $COMPOSE -p {} {words} {limit}", self.stack);
        let mut child = shell(&line).current_dir(&self.directory).stdout(Stdio::null()).spawn()?;
        match interruption {
            Some(Interruption::Signal(after)) => {
                thread::sleep(after);
                output(&format!("kill {}", child.id()))?;
            }
            Some(Interruption::Vanishes(after)) => {
                thread::sleep(after);
                child.kill()?;
            }
            Some(Interruption::GivesUp(_)) | None => {}
        }
        Ok(child.wait()?.success())
    }

    /// Waits until no release, task or update is running. It does not wait for `web` if its update has halted, or if it
    /// has never had a good version: the first start of a broken program never completes.
    fn wait_until_stable(&self) -> io::Result<()> {
        let stack = &self.stack;
        retried(&format!(
            r#"{GET}
            {{ get cluster/v1/compose/{stack} || echo null; }} | jq -e '.running_release == null'
            get v1/tasks?domain={stack} | jq -e 'all(.state == "COMPLETED")'
            for guid in $({{ get v1/desired_lrps?domain={stack}; get v1/actual_lrps?domain={stack}; }} |
                jq -rs 'add | map(.process_guid) | unique[]'); do
              get cluster/v1/lrps/$guid/explain
            done | jq -es 'all(.desired.instances == (.records | length) and (.records == [] or
              (.update.stage == "complete" and .update.updated == .update.instances) or
              (.process_guid == "{stack}-web" and (.update.good == null or .update.stage == "halted"))))'"#
        ))
        .map(drop)
    }

    /// Reads the manifest of the target version of each service that has instances, without its annotation.
    fn manifests(&self) -> io::Result<Manifests> {
        let stack = &self.stack;
        let lines = output(&format!(
            r#"{GET}
            for guid in $(get v1/desired_lrps?domain={stack} | jq -r '.[] | select(.instances > 0).process_guid'); do
              echo -n "${{guid#{stack}-}} "
              get cluster/v1/lrps/$guid/versions |
                jq -cS '.update.version as $v | .versions[] | select(.version == $v) | [(.manifest | del(.annotation)), .extras]'
            done"#
        ))?;
        let pairs = lines.lines().filter_map(|line| line.split_once(' '));
        Ok(pairs.map(|(service, manifest)| (service.to_owned(), manifest.to_owned())).collect())
    }

    /// The numbers of the releases for which a condition of jq holds.
    fn releases(&self, condition: &str) -> io::Result<Vec<u32>> {
        let filter = format!(".record.releases[] | select({condition}).number");
        let lines = output(&format!("$COMPOSE -p {} history -o json | jq '{filter}'", self.stack))?;
        lines.lines().map(|line| line.parse().map_err(io::Error::other)).collect()
    }

    /// The number of runs of the migration so far.
    fn migrations(&self) -> io::Result<usize> {
        let lines = output(&format!("$CAPSTAN task logs {}-migrate || true", self.stack))?;
        Ok(lines.matches("migrating").count())
    }

    /// The files in the volumes of the stack.
    fn files(&self) -> io::Result<Vec<PathBuf>> {
        let paths = output(&format!("find ~/node-volumes/{}-* -type f", self.stack))?;
        Ok(paths.lines().map(PathBuf::from).collect())
    }

    fn ensure(&mut self, holds: bool, otherwise: impl FnOnce() -> String) -> io::Result<()> {
        self.checks += 1;
        if holds { Ok(()) } else { Err(io::Error::other(otherwise())) }
    }
}

fn differences(expected: &Manifests, found: &Manifests) -> String {
    let mut names = Vec::from_iter(expected.keys().chain(found.keys()));
    names.sort();
    names.dedup();
    names.retain(|name| expected.get(*name) != found.get(*name));
    let line = |name: &String| {
        format!("\n  {name} was {:?}\n  {name} is  {:?}", expected.get(name), found.get(name))
    };
    names.into_iter().map(line).collect()
}
