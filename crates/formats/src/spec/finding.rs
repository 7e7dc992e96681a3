//! Collects the findings of the linter.

use std::{fmt, sync::Arc};

use super::{Finding, Level, Position, Rule, parse::ParsedSequence};

/// Collects findings of all files and sequences.
#[derive(Debug, Default)]
pub(super) struct Findings(Vec<Finding>);

impl Findings {
    pub(super) fn push(&mut self, finding: Finding) {
        self.0.push(finding);
    }

    /// Findings about one sequence.
    pub(super) fn of<'a>(&'a mut self, parsed: &'a ParsedSequence) -> SequenceFindings<'a> {
        SequenceFindings { findings: self, parsed, node: None, errors: 0 }
    }

    /// All of them by file, place and rule.
    pub(super) fn in_order(mut self) -> Vec<Finding> {
        fn order(finding: &Finding) -> impl Ord + '_ {
            (&*finding.file, finding.at, finding.rule, &*finding.message)
        }
        self.0.sort_by(|a, b| order(a).cmp(&order(b)));
        self.0
    }
}

/// Collects the linter's findings about one sequence (a workflow in a spec), or one of its nodes.
pub(super) struct SequenceFindings<'a> {
    findings: &'a mut Findings,
    parsed: &'a ParsedSequence,
    node: Option<&'a str>,
    errors: usize,
}

impl<'a> SequenceFindings<'a> {
    /// Later findings concern this node.
    pub(super) fn at_node(&mut self, node: &'a str) {
        self.node = Some(node);
    }

    /// Later findings concern the sequence itself.
    pub(super) fn at_sequence(&mut self) {
        self.node = None;
    }

    /// Whether no error was found.
    pub(super) fn is_clean(&self) -> bool {
        self.errors == 0
    }

    pub(super) fn error(&mut self, rule: Rule, at: Position, message: impl fmt::Display) {
        self.errors += 1;
        self.add(Level::Error, rule, at, message);
    }

    pub(super) fn warning(&mut self, rule: Rule, at: Position, message: impl fmt::Display) {
        self.add(Level::Warning, rule, at, message);
    }

    pub(super) fn add(&mut self, level: Level, rule: Rule, at: Position, message: impl fmt::Display) {
        self.findings.push(Finding {
            level,
            rule,
            file: self.parsed.file.clone(),
            at: Some(at),
            sequence: Some(self.parsed.name.clone()),
            node: self.node.map(Arc::from),
            message: message.to_string(),
        });
    }
}
