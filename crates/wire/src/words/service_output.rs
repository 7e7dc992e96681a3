//! The label that sets the lines of services apart from those of their step, whose standard error they share.

const PREFIX: &str = "service ";
const SEPARATOR: &str = " | ";

/// A line of a service that has not caused the end of its step.
pub fn labelled(service: &str, text: &str) -> String {
    format!("{PREFIX}{service}{SEPARATOR}{text}")
}

/// Whether a line comes from [`labelled`].
pub fn is_labelled(line: &str) -> bool {
    let label = line.strip_prefix(PREFIX).and_then(|rest| rest.split_once(SEPARATOR));
    label.is_some_and(|(service, _)| !service.contains(' '))
}

/// Whether the summary of a failed job shows this line.
pub fn is_in_summary(line: &str) -> bool {
    !is_labelled(line) && !line.trim().is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_has_the_lines_of_the_step_and_of_a_failed_service() {
        assert!(["boom", "service db: a | b", "service nginx status | cat"].into_iter().all(is_in_summary));
        assert!(![" ", &labelled("db", ""), &labelled("db", "a | b")].into_iter().any(is_in_summary));
    }
}
