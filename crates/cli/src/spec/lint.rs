//! `capstan spec lint DIR`.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use capstan_client::words::count;
use capstan_formats::spec::{JobTypes, LintReport, OtherTypes, SpecFiles, lint, lint_ad_hoc, lint_alone};
use capstan_model::{
    requests::spec::{Finding, Level, Rule, did_you_mean},
    time::Timestamp,
};
use serde_json::{Value, json};

use super::note_ignored_files;
use crate::{
    console::{Console, Shade},
    failure::{Exit, Failure},
    options::Output,
    ports::SpecTools,
    text::{escape, quoted_path},
};

#[derive(Debug, clap::Args)]
pub struct Lint {
    /// Directory with the specs, or one file
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Treat warnings as errors
    #[arg(short, long)]
    strict: bool,
    /// Show findings of these sequences only; those of others still count
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    sequences: Vec<String>,
    /// Directory with the job plugins, to check the args of their jobs; the command calls their `describe`
    #[arg(long, value_name = "DIR", env = "CAPSTAN_JOBS_DIRECTORY")]
    jobs: Option<PathBuf>,
}

/// Lints a directory or one file, and prints the findings and a summary. Fails if the specs are not valid.
pub(super) async fn run(
    options: &Lint,
    output: Output,
    tools: &dyn SpecTools,
    console: &mut Console,
) -> Result<(), Failure> {
    let SpecFiles { files, passed_over } = tools.read(&options.directory)?;
    let jobs = job_types(options.jobs.as_deref(), tools).await?;
    let texts = || files.iter().map(|(path, text)| (path, text.as_ref().map_err(Clone::clone)));
    let single_file = if options.directory.is_file() { options.directory.file_name() } else { None };
    let mut linted = if single_file.is_some() { lint_alone(texts(), &jobs) } else { lint(texts(), &jobs) };
    // A file without specs is probably meant to have steps.
    if let Some(name) = single_file
        && linted.sequences.is_empty()
        && linted.is_ok()
    {
        linted = lint_ad_hoc(&name.to_string_lossy(), texts(), &jobs);
    }
    if linted.sequences.is_empty() && linted.is_ok() {
        linted.findings.push(no_specs_finding(&options.directory));
    }

    let selected_sequences = options.shown(&linted)?;
    let verdict = Verdict::of(&linted.findings, options, &selected_sequences);
    match output {
        Output::Json => {
            let findings: Vec<_> = verdict.shown.iter().map(|finding| as_json(finding)).collect();
            console
                .json(&json!({ "ok": verdict.is_ok, "findings": findings, "passed_over": passed_over }))?;
        }
        Output::Table => show(&verdict.shown, console)?,
    }
    note_ignored_files(&passed_over, console)?;
    note_schedules(&linted, console)?;
    console.note(&verdict.summary(&linted, options))?;
    if verdict.is_ok { Ok(()) } else { Err(Failure::Shown(Exit::Refused)) }
}

/// Shows the next times of the first schedules, so that authors can check them.
fn note_schedules(linted: &LintReport, console: &mut Console) -> Result<(), Failure> {
    const SCHEDULES_MAX: usize = 20;
    const TIMES_PER_SCHEDULE: usize = 5;
    let now = Timestamp(u64::try_from((console.now)().unix_nanos()).unwrap_or_default());
    let triggers = linted.built().flat_map(|sequence| &sequence.options.triggers);
    let schedules = triggers.filter_map(|trigger| Some((&trigger.name, trigger.when.schedule()?)));

    for (name, schedule) in schedules.take(SCHEDULES_MAX) {
        let times =
            std::iter::successors(schedule.after(now), |at| schedule.after(*at)).take(TIMES_PER_SCHEDULE);
        let times: Vec<String> = times.map(|at| schedule.show(at)).collect();
        console.note(&escape::line(&format!("{name} starts at: {}", times.join(", "))))?;
    }
    Ok(())
}

/// Returns the job types that specs may use. Without a jobs `directory` the plugins are unknown, so any other type is
/// taken for a plugin.
pub(crate) async fn job_types(directory: Option<&Path>, tools: &dyn SpecTools) -> Result<JobTypes, Failure> {
    let factory = tools.job_types(directory).await?;
    let others = if directory.is_some() { OtherTypes::None } else { OtherTypes::Plugins };
    Ok(JobTypes { known: factory.signatures().await, others })
}

impl Lint {
    /// Returns the sequences whose findings the user has asked for, or `None` to show all findings.
    ///
    /// # Errors
    /// A requested sequence is not defined in any file.
    fn shown(&self, linted: &LintReport) -> Result<Option<Vec<Arc<str>>>, Failure> {
        let names = || linted.sequences.iter().map(|sequence| &*sequence.name);
        if let Some(unknown) = self.sequences.iter().find(|given| names().all(|name| name != given.as_str()))
        {
            let near = did_you_mean(unknown, names());
            return Err(Failure::new(
                Exit::Refused,
                format!("no file defines the sequence {unknown}{near}"),
                format!("capstan spec lint {}", quoted_path(&self.directory)),
            ));
        }
        if self.sequences.is_empty() {
            return Ok(None);
        }
        Ok(Some(self.sequences.iter().map(|name| (**name).into()).collect()))
    }
}

/// The findings to show, and whether the specs are valid.
struct Verdict<'a> {
    is_ok: bool,
    shown: Vec<&'a Finding>,
    errors: usize,
    warnings: usize,
    /// Findings that make the specs invalid and are not shown.
    hidden: usize,
}

impl<'a> Verdict<'a> {
    /// Judges the specs by all findings, but shows only those of `selected_sequences`; `None` selects all.
    fn of(findings: &'a [Finding], options: &Lint, selected_sequences: &Option<Vec<Arc<str>>>) -> Self {
        let fails_the_check = |finding: &&Finding| options.strict || finding.is_error();
        // A finding without a sequence may be the reason why a wanted sequence is missing.
        let is_shown = |finding: &&Finding| match (selected_sequences, &finding.sequence) {
            (Some(selected_sequences), Some(sequence)) => selected_sequences.contains(sequence),
            _ => true,
        };
        let shown: Vec<_> = findings.iter().filter(is_shown).collect();
        let errors = shown.iter().filter(|finding| finding.is_error()).count();
        let warnings = shown.len() - errors;
        let is_ok = !findings.iter().any(|finding| fails_the_check(&finding));
        let hidden = findings.iter().filter(|finding| !is_shown(finding)).filter(fails_the_check).count();
        Self { is_ok, shown, errors, warnings, hidden }
    }

    /// Returns the last line of the output: the counts of errors and warnings, and whether the specs are valid.
    fn summary(&self, linted: &LintReport, options: &Lint) -> String {
        let counts =
            format!("{}, {}", count(self.errors as u64, "error"), count(self.warnings as u64, "warning"));
        let in_steps_format = linted.built().filter(|built| built.frame.is_some()).count();
        // In the steps format, each sequence is a request type.
        let noun = if in_steps_format == linted.sequences.len() { "request type" } else { "sequence" };
        let sequences = count(linted.sequences.len() as u64, noun);
        if self.hidden > 0 {
            let elsewhere = count(self.hidden as u64, "finding");
            return format!(
                "{counts}; not valid: {elsewhere} in other sequences\nnext: capstan spec lint {}",
                quoted_path(&options.directory)
            );
        }
        match (self.is_ok, self.warnings) {
            (true, 0) => format!("{counts}; all specs are valid ({sequences})"),
            (true, _) => format!("{counts}; {sequences}"),
            (false, _) if self.errors == 0 => format!("{counts}; not valid: --strict counts warnings"),
            (false, _) => counts,
        }
    }
}

fn no_specs_finding(directory: &Path) -> Finding {
    Finding {
        level: Level::Error,
        rule: Rule::Parse,
        file: directory.display().to_string().into(),
        at: None,
        sequence: None,
        node: None,
        message:
            "no request specs: expected files named *.yaml or *.yml with a mapping 'sequences' or 'steps'"
                .to_owned(),
    }
}

/// Prints the findings, numbered, in a group for each sequence and one for the rest of a file. Errors come
/// before warnings.
pub(super) fn show(findings: &[&Finding], console: &mut Console) -> Result<(), Failure> {
    let mut groups: BTreeMap<(&str, Option<&str>), Vec<&Finding>> = BTreeMap::new();
    for finding in findings {
        groups.entry((&finding.file, finding.sequence.as_deref())).or_default().push(finding);
    }
    for ((file, sequence), findings) in groups {
        let title = sequence.map_or_else(|| file.to_owned(), |sequence| format!("{file}: {sequence}"));
        console.line(console.painted(Shade::Strong, &escape::line(&title)))?;
        for (level, title, shade) in
            [(Level::Error, "Errors", Shade::Bad), (Level::Warning, "Warnings", Shade::Busy)]
        {
            let findings_of_level: Vec<_> =
                findings.iter().filter(|finding| finding.level == level).collect();
            if !findings_of_level.is_empty() {
                console.line(format!("  {}", console.painted(shade, title)))?;
            }
            for (number, finding) in findings_of_level.into_iter().enumerate() {
                let place = finding.at.map(|at| format!("{}:{} ", at.line, at.column)).unwrap_or_default();
                let node = finding
                    .node
                    .as_ref()
                    .map(|node| format!("{} {node}: ", finding.kind_of_node()))
                    .unwrap_or_default();
                let text = format!("{place}{node}{} [{}]", finding.message, finding.rule);
                console.line(format!("    {}. {}", number + 1, escape::line(&text)))?;
            }
        }
    }
    Ok(())
}

fn as_json(finding: &Finding) -> Value {
    json!({
        "level": match finding.level {
            Level::Error => "error",
            Level::Warning => "warning",
        },
        "rule": finding.rule.name(),
        "file": finding.file,
        "line": finding.at.map(|at| at.line),
        "column": finding.at.map(|at| at.column),
        "sequence": finding.sequence,
        "node": finding.node,
        "message": finding.message,
    })
}
