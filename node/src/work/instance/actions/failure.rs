//! The failure of a step.

use derive_more::Display;

/// The reason why a step failed, for its owner.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
#[display("{text}")]
pub struct ActionFailure {
    text: String,
    quotable: bool,
}

impl ActionFailure {
    /// The steps around this one may write the text to the output.
    pub fn quotable(text: impl Into<String>) -> Self {
        Self { text: text.into(), quotable: true }
    }

    /// The text never goes to the output.
    pub fn plain(text: impl Into<String>) -> Self {
        Self { text: text.into(), quotable: false }
    }

    pub fn cancelled() -> Self {
        Self::plain("cancelled")
    }

    /// Joins failures in their order, as hashicorp/go-multierror of 2015 writes them.
    pub fn all(failures: &[Self]) -> Self {
        let points: Vec<String> = failures.iter().map(|failure| format!("* {failure}")).collect();
        Self::plain(format!("{} error(s) occurred:\n\n{}", failures.len(), points.join("\n")))
    }

    /// The text, if other steps may quote it.
    pub fn quote(&self) -> Option<&str> {
        self.quotable.then_some(&*self.text)
    }

    pub fn text(&self) -> &str {
        &self.text
    }
}
