//! The end of a response. Without `follow` it has only the lines that existed when the call arrived.

use capstan_model::ids::NodeId;

use crate::{
    context::ports::{InstanceOutput, OutputFrom, OutputLine, OutputPage, OutputPlace, ReadOutput},
    http::error::OutputError,
};

/// Where a response with the output of an instance ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutputEnd {
    /// With `follow`: the response ends with the index.
    Open,
    /// After this many more lines.
    After(u64),
    /// At the page that reaches this place.
    At(OutputPlace),
}

impl OutputEnd {
    /// Removes unwanted lines from a page that ends at `next`. Returns whether this is the last page.
    pub(crate) fn cut(&mut self, lines: &mut Vec<OutputLine>, next: OutputPlace) -> bool {
        match self {
            Self::Open => false,
            Self::After(lines_left) => {
                lines.truncate(usize::try_from(*lines_left).unwrap_or(usize::MAX));
                *lines_left -= lines.len() as u64;
                *lines_left == 0
            }
            Self::At(end) => (next.file, next.offset) >= (end.file, end.offset),
        }
    }
}

/// Decides where a response without `follow` ends: after `tail` lines, or else at the current end of the output.
/// `first` is the first page of the response.
pub(crate) async fn end_of(
    output: &dyn InstanceOutput,
    node: NodeId,
    selection: &ReadOutput,
    first: &OutputPage,
) -> Result<OutputEnd, OutputError> {
    if let OutputFrom::Lines { tail: Some(tail), .. } = selection.from {
        return Ok(OutputEnd::After(tail));
    }
    if first.is_last {
        return Ok(OutputEnd::At(first.next));
    }
    // A tail of no lines returns the present end of the output.
    let probe = ReadOutput { from: OutputFrom::Lines { since: None, tail: Some(0) }, ..selection.clone() };
    Ok(OutputEnd::At(output.read(node, probe).await?.next))
}

#[cfg(test)]
mod tests {
    use capstan_model::time::Timestamp;

    use super::*;
    use crate::context::ports::OutputStream;

    #[test]
    fn an_answer_ends_after_its_lines_or_at_its_place() {
        let place = |file, offset| OutputPlace { file, offset };
        let line = OutputLine {
            at: Timestamp(1),
            stream: OutputStream::Stdout,
            source: "APP".to_owned(),
            text: "line".to_owned(),
            version: None,
            event: None,
        };
        // The end, and for each page: its lines, where it ends, the lines left, and whether it is the last.
        let cases = [
            (OutputEnd::After(0), vec![(2, place(1, 9), 0, true)]),
            (OutputEnd::After(3), vec![(2, place(1, 9), 2, false), (2, place(1, 20), 1, true)]),
            (OutputEnd::At(place(2, 5)), vec![(2, place(1, 9), 2, false), (2, place(2, 5), 2, true)]),
            // The file was deleted meanwhile.
            (OutputEnd::At(place(2, 5)), vec![(2, place(3, 0), 2, true)]),
            (OutputEnd::Open, vec![(2, place(9, 9), 2, false)]),
        ];
        for (mut end, pages) in cases {
            for (count, next, left, is_last) in pages {
                let mut lines = vec![line.clone(); count];
                assert_eq!((end.cut(&mut lines, next), lines.len()), (is_last, left), "{end:?} {next:?}");
            }
        }
    }
}
