//! The story of a run in plain sentences: its faults, its leaders, and what happened to each object.
//!
//! A run records a timeline only on demand. That changes none of its events, so a failed run is repeated to get one.

mod cluster;
mod commands;
mod lrps;
mod narrator;
mod network;
mod requests;

use std::{fmt, time::Duration};

pub(crate) use self::{narrator::Narrator, network::describe_rules};

/// A shortened timeline keeps this many of the newest lines about faults, nodes and leaders.
const CONTEXT_LINES: usize = 45;
/// It keeps this many of the newest other lines.
const DETAIL_LINES: usize = 70;
/// It also keeps this many of the first lines about an object, which say how that was created.
const OPENING_LINES: usize = 6;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Timeline {
    lines: Vec<Line>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Line {
    at: Duration,
    topic: Topic,
    /// The names and ids of the objects that it concerns.
    subjects: Vec<String>,
    text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Topic {
    /// A fault, a leader or the state of a node. It may explain anything.
    Context,
    /// A change of an object, or one of its processes.
    Object,
    /// A command in the log.
    Command,
    /// A change of the vote or the log of this node.
    Storage(u64),
}

impl Line {
    /// A line that every selection of a timeline keeps.
    pub(crate) fn context(text: String) -> Self {
        Self::new(Topic::Context, Vec::new(), text)
    }

    /// A line about the object with this name or id.
    pub(crate) fn about(subject: &impl ToString, text: String) -> Self {
        Self::new(Topic::Object, vec![subject.to_string()], text)
    }

    fn new(topic: Topic, subjects: Vec<String>, text: String) -> Self {
        Self { at: Duration::ZERO, topic, subjects, text }
    }

    /// Whether one of `words` is a subject of this line. A word that looks like an id also matches if it is only a part
    /// of a subject, because the objects of a scenario's case contain the name of that case.
    fn is_about_any(&self, words: &[&str]) -> bool {
        let is_id = |word: &str| word.len() >= 4 && word.starts_with(char::is_alphabetic) && has_digit(word);
        let names = |word: &str, subject: &str| subject == word || (is_id(word) && subject.contains(word));
        self.subjects.iter().any(|subject| words.iter().any(|word| names(word, subject)))
    }
}

fn has_digit(word: &str) -> bool {
    word.contains(|c: char| c.is_ascii_digit())
}

impl Timeline {
    pub(crate) fn push(&mut self, at: Duration, line: Line) {
        self.lines.push(Line { at, ..line });
    }

    /// Returns the lines that are relevant to `text`, such as the message of a violation. Lines about faults, nodes and
    /// leaders are always kept. If `text` names objects, the lines about those are added. Otherwise, if it mentions the
    /// leader or the voters, the storage lines of all nodes are added. Any other text adds the lines about all objects,
    /// and the storage lines of the nodes that it names.
    pub fn about(&self, text: &str) -> Self {
        let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c);
        let mut words: Vec<&str> = text.split(is_separator).map(|word| word.trim_matches('.')).collect();
        // The names of secrets and variables may have slashes.
        words.extend(text.split_whitespace().filter(|word| word.contains('/')));
        if self.lines.iter().any(|line| line.is_about_any(&words)) {
            return self.select(|line| line.topic == Topic::Context || line.is_about_any(&words));
        }
        let after_node = words.windows(2).filter(|pair| pair[0] == "node");
        let nodes: Vec<u64> = after_node.filter_map(|pair| pair[1].parse().ok()).collect();
        let is_about_cluster = ["leads", "leader", "voters"].iter().any(|word| words.contains(word));
        self.select(|line| match line.topic {
            Topic::Context => true,
            Topic::Storage(node) => is_about_cluster || nodes.contains(&node),
            Topic::Object | Topic::Command => !is_about_cluster,
        })
    }

    /// Only what a user of the cluster could observe: no commands of the log, and no storage.
    pub fn for_users(&self) -> Self {
        self.select(|line| matches!(line.topic, Topic::Context | Topic::Object))
    }

    /// The lines up to this time.
    pub(crate) fn until(&self, end: Duration) -> Self {
        self.select(|line| line.at <= end)
    }

    /// Omits old lines, so that the rest fits on a few screens. Keeps the newest lines of context, and the first and
    /// the newest of the other lines.
    pub(crate) fn shortened(&self) -> Self {
        let context_count = self.lines.iter().filter(|line| line.topic == Topic::Context).count();
        let omitted_context = 0..context_count.saturating_sub(CONTEXT_LINES);
        let omitted_details = OPENING_LINES..(self.lines.len() - context_count).saturating_sub(DETAIL_LINES);
        let mut context_seen = 0;
        let mut details_seen = 0;
        self.select(|line| {
            let (seen, omitted) = match line.topic {
                Topic::Context => (&mut context_seen, &omitted_context),
                _ => (&mut details_seen, &omitted_details),
            };
            let is_omitted = omitted.contains(&*seen);
            *seen += 1;
            !is_omitted
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.lines.len()
    }

    fn select(&self, mut is_wanted: impl FnMut(&Line) -> bool) -> Self {
        Self { lines: self.lines.iter().filter(|line| is_wanted(line)).cloned().collect() }
    }
}

/// One line for each moment, with its virtual time. Equal lines in a row appear once.
impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for repeats in self.lines.chunk_by(|one, next| one.text == next.text) {
            let Line { at, text, .. } = &repeats[0];
            write!(f, "{:>9.3} s  {text}", at.as_secs_f64())?;
            if let [_, .., last] = repeats {
                write!(f, " ({} times, until {:.3} s)", repeats.len(), last.at.as_secs_f64())?;
            }
            writeln!(f)?;
        }
        Ok(())
    }
}

/// Numbers as in a sentence: `1, 2 and 5`.
fn listed(numbers: impl IntoIterator<Item = u64>) -> String {
    let words: Vec<String> = numbers.into_iter().map(|number| number.to_string()).collect();
    match words.split_last() {
        Some((last, [])) => last.clone(),
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
        None => "none".to_owned(),
    }
}

/// `: REASON` for the end of a sentence, if there is a reason.
fn because(reason: &str) -> String {
    reason.lines().next().map(|first| format!(": {first:.200}")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeline(lines: impl IntoIterator<Item = Line>) -> Timeline {
        let mut timeline = Timeline::default();
        for (second, line) in (1..).zip(lines) {
            timeline.push(Duration::from_secs(second), line);
        }
        timeline
    }

    fn texts(timeline: &Timeline) -> Vec<&str> {
        timeline.lines.iter().map(|line| line.text.as_str()).collect()
    }

    #[test]
    fn a_text_selects_the_objects_that_it_names_or_else_its_nodes() {
        let all = timeline([
            Line::context("fault".into()),
            Line::about(&"web", "web".into()),
            Line::about(&"p012-db", "db".into()),
            Line::new(Topic::Storage(1), Vec::new(), "vote of 1".into()),
            Line::new(Topic::Storage(2), Vec::new(), "vote of 2".into()),
        ]);
        assert_eq!(texts(&all.about("web/0 runs twice on node 2")), ["fault", "web"]);
        assert_eq!(texts(&all.about("the case p012 fails")), ["fault", "db"]);
        assert_eq!(texts(&all.about("node 2 forgot its vote")), ["fault", "web", "db", "vote of 2"]);
        assert_eq!(texts(&all.about("no node leads")), ["fault", "vote of 1", "vote of 2"]);
    }

    #[test]
    fn a_shortened_timeline_keeps_the_beginning_of_an_object_and_old_faults() {
        let details = (0..500).map(|number| Line::about(&"web", number.to_string()));
        let short = timeline([Line::context("fault".into())].into_iter().chain(details)).shortened();
        assert_eq!(short.len(), 1 + OPENING_LINES + DETAIL_LINES);
        assert_eq!(texts(&short)[..2], ["fault", "0"]);
        assert_eq!(texts(&short).last(), Some(&"499"));
    }

    #[test]
    fn equal_lines_appear_once() {
        let shown = timeline(["a", "a", "b"].map(|text| Line::context(text.into()))).to_string();
        assert_eq!(shown, "    1.000 s  a (2 times, until 2.000 s)\n    3.000 s  b\n");
    }
}
