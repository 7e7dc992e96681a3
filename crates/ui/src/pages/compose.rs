//! Stacks: their problems, services, releases, volumes, backups and output. `history` has their last two days.

mod graph;
pub mod history;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use capstan_types::{
    Image,
    cluster::{
        BackupEntry, BackupSummary, ComposeProject, ComposeRelease, ComposeRollback, ComposeVolumeKind,
        LrpSummary, ReleaseFailure, ReleaseResult, RollbackPlan, VolumeEntry,
    },
    doctor::Finding,
    receptor::{self, OutputStream},
    spin_cycle::UtcTime,
    words,
};
use maud::{Markup, html};

use self::history::StackHistory;
use super::{
    named::{ListLayout, NameMatches},
    now::attention,
    text::{encoded, shortened},
    volumes,
};
use crate::{
    page::{Block, Page, Section},
    parts::{
        Action, OutputLine, StatusStyle, Tab, at, badge, command, empty, failure, head, output, problem, tabs,
    },
};

/// The place of a process in its stack, which is its domain.
#[derive(Debug, Clone, Default)]
pub struct StackService {
    pub service: String,
    /// The newest release with the version that the process should run.
    pub release: Option<u32>,
}

/// Links to the stack of which a process is a service, or else to the processes of its domain.
pub(super) fn stack_or_domain_link(domain: &str, service: Option<&StackService>) -> Markup {
    let Some(StackService { service, release }) = service else {
        return html! { "domain " a href={ "/ui/processes?domain=" (encoded(domain)) } { (domain) } };
    };
    html! {
        "service " (service) " of the stack " a href={ "/ui/compose/" (encoded(domain)) } { (domain) }
        @if let Some(number) = release { ", release " (number) }
    }
}

/// Longer lines of output and longer messages are shortened to so many characters.
const LINE_CHARS: usize = 1_000;

/// What the page of one stack shows.
#[derive(Debug, Clone, Default)]
pub struct ComposeDetail {
    pub project: ComposeProject,
    pub urls: BTreeSet<String>,
    pub health: StackHealth,
    pub history: StackHistory,
    pub output: StackOutput,
    pub volumes: Vec<VolumeEntry>,
    pub tasks: Vec<TaskOutput>,
    /// `None` if the cluster has no repository.
    pub backups: Option<StackBackups>,
    /// Why the reader cannot roll back.
    pub refused: Option<String>,
}

/// What is wrong with a stack now.
#[derive(Debug, Clone, Default)]
pub struct StackHealth {
    /// Its outages, and that of the ingress if it has sites.
    pub outages: Vec<Finding>,
    /// By service.
    pub services: BTreeMap<String, LrpSummary>,
}

/// The lines of a stack's services.
#[derive(Debug, Clone, Default)]
pub struct StackOutput {
    /// `None` for all of them.
    pub service: Option<String>,
    /// The time whose first lines are shown; `None` for the newest lines.
    pub period: Option<Range<UtcTime>>,
    /// The oldest first, each with its service and index.
    pub lines: Vec<(String, receptor::OutputLine)>,
    /// Why some are missing.
    pub problems: Vec<String>,
}

/// The backups of one stack.
#[derive(Debug, Clone, Default)]
pub struct StackBackups {
    pub summary: BackupSummary,
    /// The newest ones, the newest first.
    pub newest: Vec<BackupEntry>,
}

/// The last run of a service that runs to completion.
#[derive(Debug, Clone)]
pub struct TaskOutput {
    pub service: String,
    pub guid: String,
    pub failure: Option<String>,
    /// Its last lines, or why they cannot be read.
    pub lines: Result<Vec<receptor::OutputLine>, String>,
}

/// The page that lists the stacks. Each stack comes with whether one of its services is down.
pub fn list(shown: &NameMatches<(ComposeProject, bool)>) -> Page {
    let listing = ListLayout {
        title: "Stacks",
        id: "compose",
        columns: html! { th { "Name" } th { "Services" } th { "Release" } th { "Deployed" } },
        none: empty(
            "A stack runs the services of a compose file. There is none yet.",
            Some("capstan compose up"),
        ),
        same: "capstan compose ls",
    };
    let page = listing.page(shown, |(project, has_outage)| {
        let last = project.record.releases.last();
        let cells = html! {
            td { a href={ "/ui/compose/" (encoded(&project.name)) } { b { (project.name) } } }
            td { (project.running.len()) " " (state(project, *has_outage)) }
            td { @if let Some(last) = last { (last.number) " " (result(project, last)) " " (commit(last)) } }
            td { @if let Some(time) = last.and_then(|last| last.at) { (at(time)) } }
        };
        (project.name.clone(), cells)
    });
    Page { section: Section::Stacks, ..page }
}

/// Renders the page of one stack.
pub fn page(shown: &ComposeDetail) -> Page {
    let project = &shown.project;
    let last = project.record.releases.last();
    let release = last.map(|last| html! { "release " (last.number) " " (commit(last)) });
    let facts = Vec::from_iter(
        release.into_iter().chain(shown.urls.iter().map(|url| html! { a href=(url) { (url) } })),
    );
    let has_last_ended = last.is_some_and(|last| last.result != ReleaseResult::Unfinished);
    let drift = html! {
        @if !project.differences.is_empty() && has_last_ended {
            @let text = html! { "Changed since the last release: " (listed(&project.differences)) };
            (problem(StatusStyle::Asks, "changed", text, None, html! {}))
        }
    };
    let all_stacks_link = html! { a.go href="/ui/compose" { "All stacks" } };

    let mut blocks = vec![
        Block::new(
            "top",
            head(&project.name, state(project, !shown.health.outages.is_empty()), all_stacks_link, &facts),
        ),
        Block::new("problems", html! { (problems(shown)) (drift) }),
        Block::new("services", services(shown)),
        Block::new("history", history::graphs(project, &shown.history)),
        Block::new("timeline", history::timeline(project, &shown.history)),
        Block::new("output-title", output_title(shown)),
        service_output(&shown.output),
        Block::new("releases", releases(shown)),
        Block::new("volumes", volume_table(shown)),
        Block::new("backups", backups(shown)),
    ];
    blocks.extend(shown.tasks.iter().enumerate().map(|(number, task)| task_output(number, task)));
    let name = capstan_types::input::search::quoted(&project.name);
    blocks.push(Block::new("commands", command(&format!("capstan compose -p {name} history"))));
    Page { title: format!("Stack {}", project.name), section: Section::Stacks, blocks }
}

/// Renders the badge for the most important fact about a stack; nothing if all of its services are ready.
fn state(project: &ComposeProject, has_outage: bool) -> Markup {
    let is_deploying = project.running_release.is_some();
    if has_outage && is_deploying {
        html! { (badge(StatusStyle::Bad, "outage")) " " (badge(StatusStyle::Runs, "deploying")) }
    } else if has_outage {
        badge(StatusStyle::Bad, "outage")
    } else if is_deploying {
        badge(StatusStyle::Runs, "deploying")
    } else if project.running.is_empty() {
        badge(StatusStyle::Stopped, "down")
    } else if project.mixed {
        badge(StatusStyle::Bad, "mixed")
    } else if !project.unready.is_empty() {
        badge(StatusStyle::Again, &format!("{} not ready", project.unready.len()))
    } else if !project.stopped.is_empty() {
        badge(StatusStyle::Stopped, &format!("{} stopped", project.stopped.len()))
    } else {
        html! {}
    }
}

/// Renders the outages of a stack, its degraded services, and the unsuccessful release that has left it mixed.
fn problems(ComposeDetail { project, health, .. }: &ComposeDetail) -> Markup {
    let degraded = health.services.iter().filter(|(_, lrp)| !lrp.problem.is_empty() && !health.is_down(lrp));
    let stays_mixed = project.mixed && project.running_release.is_none();
    let failed = if stays_mixed { project.record.releases.last() } else { None };
    html! {
        @for outage in &health.outages { (attention::finding(outage, StatusStyle::Bad)) }
        @for (name, lrp) in degraded {
            @let headline = html! { b { (name) } " " (attention::runs(lrp)) };
            @let explain = html! { a.go href={ "/ui/processes/" (encoded(&lrp.process_guid)) } { "Explain" } };
            (problem(StatusStyle::Again, "degraded", headline, Some(&lrp.problem), explain))
        }
        @if let Some(release) = failed {
            @let headline = html! { "The stack is mixed, because release " (release.number) " has not succeeded" };
            @let rollback = command(&format!("capstan compose -p {} rollback", project.name));
            (problem(StatusStyle::Bad, "mixed", headline, release.failure.as_ref().map(ReleaseFailure::headline), rollback))
        }
    }
}

impl StackHealth {
    fn is_down(&self, lrp: &LrpSummary) -> bool {
        self.outages.iter().any(|outage| outage.outage_of.as_ref() == Some(&lrp.process_guid))
    }
}

/// Renders the heading of the output, and a tab for each service. The tabs keep the selected period.
fn output_title(ComposeDetail { project, output, .. }: &ComposeDetail) -> Markup {
    let parameters = |period: &Range<UtcTime>| {
        let minutes = words::between(period.start, period.end).unwrap_or_default().as_secs() / 60;
        format!("at={}&minutes={minutes}&", period.start)
    };
    let period_query = output.period.as_ref().map(parameters).unwrap_or_default();
    let tab = |name, service: Option<&String>| Tab {
        name,
        address: format!(
            "?{period_query}service={}#output-title",
            service.map(|service| encoded(service).to_string()).unwrap_or_default()
        ),
        key: None,
        is_open: output.service.as_ref() == service,
    };
    let service_tabs = project.running.keys().map(|service| tab(service, Some(service)));
    html! {
        h2 { "Output" @if let Some(period) = &output.period { " from " (at(period.start)) " to " (at(period.end)) } }
        (tabs(&Vec::from_iter([tab("All", None)].into_iter().chain(service_tabs))))
    }
}

/// Renders the lines of the services, shortened, and below them the reasons why some are missing.
fn service_output(shown: &StackOutput) -> Block {
    let texts = Vec::from_iter(shown.lines.iter().map(|(_, line)| shortened(&line.text, LINE_CHARS)));
    let lines = shown.lines.iter().zip(&texts).map(|((instance, line), text)| OutputLine {
        at: Some(line.at),
        instance: Some(instance),
        text,
        is_stderr: line.stream == OutputStream::Stderr,
        style: None,
    });
    let end = html! {
        @for problem in &shown.problems { (failure(problem)) }
        @if shown.lines.is_empty() && shown.problems.is_empty() { "The nodes have no such lines." }
    };
    output("output", &Vec::from_iter(lines), html! {}, None, end)
}

fn result(project: &ComposeProject, release: &ComposeRelease) -> Markup {
    let style = match release.result {
        ReleaseResult::Succeeded => StatusStyle::Good,
        ReleaseResult::Failed => StatusStyle::Bad,
        _ => StatusStyle::Runs,
    };
    badge(style, project.result_name(release))
}

fn commit(release: &ComposeRelease) -> Markup {
    html! { @if !release.commit.is_empty() { code title=(release.commit) { (format!("{:.8}", release.commit)) } } }
}

fn listed(names: &BTreeSet<String>) -> String {
    Vec::from_iter(names.iter().map(String::as_str)).join(", ")
}

/// A table with a heading; nothing if it has no rows.
fn table(title: &str, columns: &[&str], rows: &Markup) -> Markup {
    html! {
        @if !rows.0.is_empty() {
            h2 { (title) }
            table.named { thead { tr { @for column in columns { th { (column) } } } } tbody { (rows) } }
        }
    }
}

/// Renders the table of services with their states, instances and images.
fn services(ComposeDetail { project, health, .. }: &ComposeDetail) -> Markup {
    let rows = html! {
        @for (name, service) in &project.running {
            @let lrp = health.services.get(name);
            tr {
                td { a href={ "/ui/processes/" (encoded(&service.process_guid)) } { b { (name) } } }
                td {
                    @if project.stopped.contains(name) { (badge(StatusStyle::Stopped, "stopped")) }
                    @else if lrp.is_some_and(|lrp| health.is_down(lrp)) { (badge(StatusStyle::Bad, "down")) }
                    @else if project.unready.contains(name) { (badge(StatusStyle::Again, "not ready")) }
                    @else { (badge(StatusStyle::Good, "ready")) }
                }
                td {
                    @if let Some(lrp) = lrp { (lrp.running) " of " (lrp.wanted) }
                    @if service.instances.is_none() { " " span.dim { "global" } }
                }
                td {
                    @if let Some(Ok(image)) = Image::from_rootfs(&service.rootfs) {
                        // The 19 characters are `sha256:` and 12 digits.
                        (image.without_digest()) " " span.dim { (format!("{:.19}", image.digest.unwrap_or_default())) }
                    }
                }
            }
        }
    };
    table("Services", &["Name", "State", "Instances", "Image"], &rows)
}

/// Renders the table of releases, the newest first, with a button for each one that the stack can roll back to.
fn releases(shown: &ComposeDetail) -> Markup {
    let all = &shown.project.record.releases;
    // A rollback and its target have the same services, but only the newer one runs.
    let running = shown.project.rollbacks.iter().rfind(|plan| plan.changes.is_empty()).map(|plan| plan.to);
    let rows = html! {
        @for release in all.iter().rev() {
            @let changed = shown.project.record.changed_by(release);
            tr {
                td { b { (release.number) } " " (result(&shown.project, release)) }
                td {
                    @if let Some(time) = release.at { (at(time)) }
                    div.dim { (release.by) }
                    @if let Some(id) = &release.request { a href={ "/ui/requests/" (encoded(id)) } { "Log" } }
                }
                td {
                    (commit(release)) " " (shortened(&release.description(), LINE_CHARS))
                    @if !changed.is_empty() { div.dim { "changed " (listed(&changed)) } }
                    @if let Some(cause) = &release.failure { (failure(&shortened(cause.headline(), LINE_CHARS))) }
                    @if !release.tasks.is_empty() { div.dim { "ran " (listed(&release.tasks)) } }
                }
                td {
                    @match shown.project.rollbacks.iter().find(|plan| plan.to == release.number) {
                        Some(plan) if Some(plan.to) == running => span.dim { "runs now" },
                        Some(plan) if plan.changes.is_empty() => span.dim { "same as " (running.unwrap_or_default()) },
                        Some(plan) => (rollback(shown, plan).button()),
                        None => {}
                    }
                }
            }
        }
    };
    table("Releases", &["Release", "Deployed", "Change", "Rollback"], &rows)
}

/// Builds the action that rolls a stack back. Its question says what changes and what does not, and confirming it
/// accepts the warnings.
fn rollback(ComposeDetail { project, refused, .. }: &ComposeDetail, plan: &RollbackPlan) -> Action {
    let mut sentences = vec![format!(
        "Roll {} back to release {}? This changes {}, but no data and no secrets.",
        project.name,
        plan.to,
        listed(&plan.changes)
    )];
    if !plan.stops.is_empty() {
        sentences.push(format!("It stops {}.", listed(&plan.stops)));
    }
    if !plan.migrations.is_empty() {
        sentences.push(format!("It does not undo {}.", listed(&plan.migrations)));
    }
    if !plan.secrets.is_empty() {
        sentences.push(format!("It does not restore the secrets {}.", listed(&plan.secrets)));
    }
    sentences.extend(plan.warnings.iter().map(|warning| format!("Warning: {warning}.")));

    let path = format!("/cluster/v1/compose/{}/rollbacks", encoded(&project.name));
    let confirmed = false;
    let mut body = ComposeRollback::new(plan.to, project.record.revision, confirmed);
    body.accepted.clone_from(&plan.warnings);
    Action {
        body: Some(serde_json::json!(body)),
        refused: plan.obstacles.first().or(refused.as_ref()).cloned(),
        ..Action::post(&format!("Roll back to {}…", plan.to), path, sentences.join(" "))
    }
}

/// Renders the table of volumes, each with its source in the compose file, its node and its state.
fn volume_table(shown: &ComposeDetail) -> Markup {
    let rows = html! {
        @for volume in &shown.volumes {
            tr {
                td { b { (volume.name) } }
                td {
                    @match shown.project.record.volumes.get(&volume.name).map(|entry| (entry.kind, &entry.source)) {
                        Some((ComposeVolumeKind::Directory, path)) => { "the local directory " code { "./" (path) } }
                        Some((ComposeVolumeKind::Instance, service)) => { "an instance of " (service) }
                        Some((_, key)) if !key.is_empty() => code { (key) },
                        _ => span.dim { "not recorded" },
                    }
                }
                td { (words::machine(&volume.cell, volume.cell_name.as_deref())) }
                td { (volumes::state(volume.state)) }
            }
        }
    };
    table("Volumes", &["Name", "Source", "Node", "State"], &rows)
}

/// Renders the newest backups of a stack and their problem, or a hint if the cluster has no repository.
fn backups(shown: &ComposeDetail) -> Markup {
    let Some(StackBackups { summary, newest }) = &shown.backups else {
        return html! {
            @if !shown.volumes.is_empty() { p.dim { "These volumes have no backups. " code { "capstan backup enable" } " starts them." } }
        };
    };
    let rows = html! {
        @for backup in newest {
            tr {
                td { code { (backup.id) } }
                td { @if let Some(time) = backup.at { (at(time)) } }
                td { @if let Some(number) = backup.release { (number) } }
                td { (words::size(backup.bytes)) }
                td {
                    @if backup.damage.is_some() { (badge(StatusStyle::Bad, "damaged")) }
                    @else if let Some(time) = backup.checked_at { (at(time)) }
                }
            }
        }
    };
    html! {
        @if let Some(found) = &summary.problem {
            (problem(StatusStyle::Bad, "backup", html! { (found.message) }, Some(&found.next), html! {}))
        }
        (table("Backups", &["Backup", "Taken", "Release", "Size", "Checked"], &rows))
        @if summary.count > newest.len() as u64 {
            p.dim { code { "capstan backup ls " (summary.subject) } " lists all " (summary.count) "." }
        }
    }
}

/// Renders the output of the last run of a task. `number` makes the id of the block unique.
fn task_output(number: usize, task: &TaskOutput) -> Block {
    let task_lines = task.lines.as_deref().unwrap_or_default();
    let texts = Vec::from_iter(task_lines.iter().map(|line| shortened(&line.text, LINE_CHARS)));
    let lines = task_lines.iter().zip(&texts).map(|(line, text)| OutputLine {
        at: Some(line.at),
        text,
        is_stderr: line.stream == OutputStream::Stderr,
        ..OutputLine::default()
    });
    let footer = match task.lines.as_ref().err().or(task.failure.as_ref()) {
        Some(reason) => failure(reason),
        None => html! { @if task_lines.is_empty() { "Its node has no output of this run." } },
    };
    let raw_address = (!task_lines.is_empty()).then(|| format!("/v1/tasks/{}/logs", encoded(&task.guid)));
    output(
        &format!("task-{number}"),
        &Vec::from_iter(lines),
        html! { h2 { "Last run of " (task.service) } },
        raw_address.as_deref(),
        footer,
    )
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_backups_show_their_problem_as_text_and_say_how_many_more_there_are() {
        let problem = json!({ "message": "its command said <b>", "next": "capstan backup ls" });
        let summary = json!({ "subject": "stack/shop", "count": 9, "problem": problem });
        let newest = json!([{ "id": "0123abcd", "subject": "stack/shop", "bytes": 2_048, "damage": "a pack is missing" }]);
        let shown =
            StackBackups { summary: from_value(summary).unwrap(), newest: from_value(newest).unwrap() };

        let html = backups(&ComposeDetail { backups: Some(shown), ..ComposeDetail::default() }).into_string();
        for wanted in
            ["its command said &lt;b&gt;", "0123abcd", "damaged", "backup ls stack/shop</code> lists all 9"]
        {
            assert!(html.contains(wanted), "{wanted} is not in {html}");
        }
    }
}
