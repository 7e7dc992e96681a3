//! Carries out the actions on data with the command line of Capstan or Docker.

use std::{collections::BTreeMap, env, io, process::Stdio, thread, time::Duration};

use capstan_sequences::{Action, Call, Engine, PATHS, PROJECTS, Verb, View};

use crate::shell::{output, retried, shell};

const MACHINES: [&str; 2] = ["m1", "m2"];
/// About a tenth of an `up`.
const TENTH: Duration = Duration::from_millis(100);

/// The command line of Capstan or Docker.
pub(crate) struct Programs {
    is_docker: bool,
    /// 0.4.0 lacks `--replace-data`.
    supports_replace_data: bool,
}

/// The script that gives the label `tier=on` to this machine alone.
fn label_script(machine: usize) -> String {
    format!(
        "$CAPSTAN node label {} tier=on; $CAPSTAN node label {} tier=off",
        MACHINES[machine],
        MACHINES[1 - machine]
    )
}

impl Programs {
    pub(crate) fn new() -> io::Result<Self> {
        let supports_replace_data = output("$COMPOSE up --help")?.contains("--replace-data");
        Ok(Self { is_docker: env::var_os("DOCKER_HOST").is_some(), supports_replace_data })
    }

    /// Returns the shell command for a call. Docker gets neither `--yes` nor `--replace-data`.
    fn command_line(&self, call: &Call) -> String {
        let flag = |is_set: bool, flag| if is_set && !self.is_docker { flag } else { "" };
        let words = match &call.verb {
            Verb::Up { yes, replace_data } => format!(
                "up -d --wait --wait-timeout 90 {} {}",
                flag(*yes, "--yes"),
                flag(*replace_data && self.supports_replace_data, "--replace-data")
            ),
            Verb::Run { service, path, line } => {
                format!("run --rm -T {service} sh -c '{}'", append_script(path, line))
            }
            Verb::Restart => "restart".to_owned(),
            Verb::Rollback => "rollback".to_owned(),
            Verb::Down { volumes } => {
                format!("down {} {}", if *volumes { "--volumes" } else { "" }, flag(true, "--yes"))
            }
        };
        format!("exec $COMPOSE {} {words}", if call.has_profile { "--profile extra" } else { "" })
    }

    /// Runs the calls concurrently, kills those with `killed_at`, and returns whether all have succeeded.
    fn compose(&self, calls: &[Call]) -> io::Result<bool> {
        let mut children = Vec::new();
        let mut has_succeeded = true;
        for call in calls {
            eprintln!("{}: {}", call.dir.display(), self.command_line(call));
            let mut child =
                shell(&self.command_line(call)).current_dir(&call.dir).stdout(Stdio::null()).spawn()?;
            if self.is_docker {
                // Docker is neither killed nor run concurrently, because it would leave half-renamed containers behind.
                child.wait()?;
            } else if let Some(tenths) = call.killed_at {
                thread::sleep(TENTH * tenths as u32);
                child.kill()?;
            }
            children.push(child);
        }
        for mut child in children {
            has_succeeded &= child.wait()?.success();
        }
        Ok(has_succeeded)
    }

    /// Waits until each LRP has completed its update, and has its instances and no others.
    fn wait_until_stable() -> io::Result<String> {
        retried(
            r#"get() { curl -fsS -H "Authorization: Bearer $(<"$CAPSTAN_TOKEN_FILE")" "127.0.0.1:8641/$1"; }
            get v1/tasks | jq -e 'all(.state == "COMPLETED")'
            for guid in $({ get v1/desired_lrps; get v1/actual_lrps; } | jq -rs 'add | map(.process_guid) | unique[]'); do
              get cluster/v1/lrps/$guid/explain
            done | jq -ces 'map(del(.one_more)) | ., all(.desired.instances == (.records | length)
              and (.update.stage == "complete" or .records == []) and all(.records[]; .state == "RUNNING" and (.evacuating | not)))'"#,
        )
    }

    /// Removes all that an earlier sequence has left.
    pub(crate) fn reset(&self) -> io::Result<String> {
        if self.is_docker {
            return output(
                "docker ps -aq | xargs -r docker rm -f; docker volume ls -q | xargs -r docker volume rm",
            );
        }
        let down = PROJECTS.map(|project| format!("$COMPOSE -p {project} down")).join("; ");
        output(&format!("{down}; {}", label_script(0)))?;
        output(
            "$CAPSTAN volume ls -o json | jq -r '.[] | select(.state != \"removing\").name' | xargs -rn1 $CAPSTAN volume rm --yes",
        )?;
        retried(&format!("$CAPSTAN volume ls -o json | jq -e '. == []'; {down}"))
    }
}

fn append_script(path: &str, line: &str) -> String {
    format!("mkdir -p $(dirname {path}) && echo {line} >>{path}")
}

impl Engine for Programs {
    /// Runs an action as shell commands, waits until the cluster is stable, and returns whether it has succeeded.
    /// Docker has only the compose commands, so other actions count as failed there.
    fn perform(&mut self, action: &Action) -> io::Result<bool> {
        let while_stopped = |project: &str, script: String| {
            format!("names=$($COMPOSE -p {project} ps -o json | jq -r '.[] | select(.state == \"healthy\").service')
                $COMPOSE -p {project} stop $names; {script}; $COMPOSE -p {project} start $names")
        };
        let script = match action {
            Action::Compose(calls) => {
                let has_succeeded = self.compose(calls)?;
                return if self.is_docker {
                    Ok(has_succeeded)
                } else {
                    Self::wait_until_stable().map(|_| has_succeeded)
                };
            }
            _ if self.is_docker => return Ok(false),
            Action::Import(project, service) => format!(
                "$CAPSTAN volume ls | grep '^{project}-dir-dir ' || exit 0
                $COMPOSE -p {project} exec -T {service} tar -cC /a . >~/a.tar; {}",
                while_stopped(project, format!("$CAPSTAN volume import --yes {project}-dir-dir ~/a.tar"))
            ),
            Action::Move(project, machine) => while_stopped(
                project,
                format!(
                    r#"$CAPSTAN volume ls -o json | jq -r '.[] | select(any(.lrps[]; test("^{project}-(db|web)$"))).name' |
                    sed '/\.0\./d' | xargs -r $CAPSTAN volume move --copy --cell {}"#,
                    MACHINES[*machine]
                ),
            ),
            Action::Label(machine) => label_script(*machine),
            Action::Drain(machine) => format!(
                "{}; $CAPSTAN node drain --wait --wait-max 2m {1}; $CAPSTAN node undrain {1}",
                label_script(1 - machine),
                MACHINES[*machine]
            ),
        };
        output(&script).and_then(|_| Self::wait_until_stable()).map(|_| true)
    }

    /// Reads the `SPEC` variable, the secret and the marked files in the container of each running service.
    fn views(&mut self, project: &str) -> io::Result<BTreeMap<String, View>> {
        let list = if self.is_docker {
            "--services --status running"
        } else {
            "-o json | jq -r '.[] | select(.state == \"healthy\").service'"
        };
        let mut views = BTreeMap::new();
        for service in output(&format!("$COMPOSE -p {project} ps {list}"))?.split_whitespace() {
            let script =
                format!("echo $SPEC; cat /run/secrets/key; echo; grep -s . {} || true", PATHS.join(" "));
            let text = retried(&format!("$COMPOSE -p {project} exec -T {service} sh -c '{script}'"))?;
            // The script prints the spec, the secret, and then `PATH:LINE` for each line of the files.
            let mut lines = text.lines();
            let [spec, secret] = [(); 2].map(|()| lines.next().unwrap_or_default().to_owned());
            let mut view = View { spec, secret, ..View::default() };
            for (path, line) in lines.filter_map(|line| line.split_once(':')) {
                view.files.entry(path.to_owned()).or_default().extend([line, "\n"]);
            }
            views.insert(service.to_owned(), view);
        }
        Ok(views)
    }

    fn append(&mut self, project: &str, service: &str, lines: &[(&str, String)]) -> io::Result<()> {
        let script = Vec::from_iter(lines.iter().map(|(path, line)| append_script(path, line))).join(" && ");
        output(&format!("$COMPOSE -p {project} exec -T {service} sh -c '{script}'")).map(drop)
    }

    fn is_docker(&self) -> bool {
        self.is_docker
    }
}
