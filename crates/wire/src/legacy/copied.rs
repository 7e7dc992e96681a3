//! The output of an instance that a failed `lrp/…` job copies into its own output. Stored outputs have this
//! format, so it must stay readable.

use std::fmt;

/// The prefix of each copied line.
pub const INDENT: &str = "  ";
const BEFORE: &str = "the end of `capstan lrp logs ";
const AFTER: &str = "`:";

/// The instance whose output a failed deployment job has copied into its own. It displays as the line above them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopiedFrom {
    /// The guid of the LRP.
    pub guid: String,
    /// The index of the instance.
    pub index: u32,
    /// The version that the job deployed; `None` for jobs that create no version.
    pub version: Option<u32>,
}

impl CopiedFrom {
    /// Finds the instance output that a failed job has copied into its own output. Returns which instance it came from,
    /// and its lines without their indentation.
    pub fn find<'a>(lines: impl IntoIterator<Item = &'a str>) -> Option<(Self, Vec<&'a str>)> {
        let mut lines = lines.into_iter();
        let from = lines.find_map(Self::parse)?;
        Some((from, lines.filter_map(|line| line.strip_prefix(INDENT)).collect()))
    }

    /// Parses the line that introduces the copied output. It quotes a `capstan lrp logs` command, whose arguments name
    /// the instance.
    fn parse(line: &str) -> Option<Self> {
        let (guid, options) = line.strip_prefix(BEFORE)?.strip_suffix(AFTER)?.split_once(" --index ")?;
        let (index, version) = match options.split_once(" --version ") {
            Some((index, version)) => (index, Some(version.parse().ok()?)),
            None => (options, None),
        };
        Some(Self { guid: guid.to_owned(), index: index.parse().ok()?, version })
    }
}

impl fmt::Display for CopiedFrom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = self.version.map(|version| format!(" --version {version}")).unwrap_or_default();
        write!(f, "{BEFORE}{} --index {}{version}{AFTER}", self.guid, self.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copied_lines_are_found_below_their_heading() {
        for version in [None, Some(8)] {
            let from = CopiedFrom { guid: "web".to_owned(), index: 4, version };
            let output = format!("  earlier\n{from}\n  no config\n    at main\nweb has failed");
            assert_eq!(CopiedFrom::find(output.lines()), Some((from, vec!["no config", "  at main"])));
        }
        assert_eq!(CopiedFrom::find(["the end of `capstan lrp logs web --index x`:", "  a"]), None);
    }
}
