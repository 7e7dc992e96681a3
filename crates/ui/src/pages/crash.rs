//! The evidence of a crash: the last lines of an instance, and the link to its output.

use capstan_types::{
    legacy,
    receptor::{OutputEvent, OutputLine},
    words::copied::CopiedFrom,
};
use maud::{Markup, html};

use super::text::{encoded, shortened};

/// The number of newest lines among which [`last_lines`] finds those of a crash.
pub const SEARCHED_LINES: usize = 40;
/// The most lines in a notice.
const LINES_MAX: usize = 5;
/// The longest such line, in characters.
const LINE_CHARS_MAX: usize = 300;

/// The end of what the last exited instance wrote, without direct repeats. The next instance may already have
/// written more. If none has exited, the lines are those of the running one.
pub fn last_lines<'a>(lines: impl IntoIterator<Item = &'a OutputLine>) -> String {
    before_exit(lines.into_iter().map(|line| (&*line.text, line.event_or_inferred())).collect())
}

/// The same for lines of which a job has copied only the text.
fn last_copied_lines<'a>(lines: impl IntoIterator<Item = &'a str>) -> String {
    before_exit(lines.into_iter().map(|line| (line, legacy::output::event(line))).collect())
}

/// Joins the last lines that the newest exited run has written, without direct repeats. If no exited run has any, takes
/// those of the running one.
fn before_exit(mut lines: Vec<(&str, Option<OutputEvent>)>) -> String {
    lines.retain(|(_, event)| !matches!(event, Some(OutputEvent::Creating | OutputEvent::Created)));
    // The lines of each run of the instance, the newest run first.
    let mut runs = lines.rsplit(|(_, event)| matches!(event, Some(OutputEvent::Exited { .. })));
    let running = runs.next().unwrap_or_default();
    let mut run = runs.find(|run| !run.is_empty()).unwrap_or(running).to_vec();
    run.dedup();
    let last = run[run.len().saturating_sub(LINES_MAX)..].iter();
    last.map(|(line, _)| shortened(line, LINE_CHARS_MAX)).collect::<Vec<_>>().join("\n")
}

/// A link to the output of the last instance at an index, or of the last one with a version.
pub(super) fn output_link(guid: &str, index: u32, version: Option<u32>) -> Markup {
    html! {
        a.go data-key="l" href={
            "/ui/processes/" (encoded(guid)) "?index=" (index)
            @if let Some(version) = version { "&version=" (version) }
            "#output"
        } { "Output of " (guid) "/" (index) }
    }
}

/// A job that failed because of an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedDeploy {
    pub(super) instance: CopiedFrom,
    /// `None` if the job found no output, as for an index without a cell.
    pub(super) last_lines: Option<String>,
}

impl FailedDeploy {
    /// Reads the output of a failed job; `None` for other kinds of failures.
    pub fn find<'a>(output: impl IntoIterator<Item = &'a str>) -> Option<Self> {
        let (instance, copied) = CopiedFrom::find(output)?;
        Some(Self { instance, last_lines: (!copied.is_empty()).then(|| last_copied_lines(copied)) })
    }

    pub(super) fn lines(&self) -> Option<&str> {
        self.last_lines.as_deref().filter(|lines| !lines.is_empty())
    }

    pub(super) fn link(&self) -> Markup {
        let CopiedFrom { guid, index, version } = &self.instance;
        html! { @if self.last_lines.is_some() { (output_link(guid, *index, *version)) } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::updates::tests::reverted;

    #[test]
    fn the_last_lines_are_those_of_the_instance_that_exited() {
        let start = "Creating container\nSuccessfully created container";
        let crash = format!("{start}\nstarting\nno config\nno config\nExit status 3");
        let cases = [
            (format!("Exit status 143\n{crash}\n{crash}\n{start}\nup"), "starting\nno config"),
            (format!("Exit status 143\n{start}\nstill loading"), "still loading"),
            ("a\nb\nc\nd\ne\nf".to_owned(), "b\nc\nd\ne\nf"),
            (format!("{start}\nExit status 3"), ""),
            (String::new(), ""),
        ];
        for (output, expected) in cases {
            assert_eq!(last_copied_lines(output.lines()), expected, "{output}");
        }
    }

    #[test]
    fn only_an_index_that_had_an_instance_has_output() {
        let cases = [
            ("web/5 crashed three times with version 8 (exit 1)", Some(5)),
            ("web/0 did not become healthy with version 8", Some(0)),
            ("no cell has enough memory for web/5", None),
        ];
        for (reason, index) in cases {
            assert_eq!(reverted(reason).failed.unwrap().index("web"), index, "{reason}");
        }
        let unplaced = ["the end of `capstan lrp logs web --index 5 --version 8`:", "cannot read it"];
        assert!(FailedDeploy::find(unplaced).unwrap().link().0.is_empty());
    }
}
