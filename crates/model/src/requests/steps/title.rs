//! The title of a request, which tells it from others of its type.

use std::sync::Arc;

use super::{Scope, StepError, Template};

/// A longer title is cut.
pub const TITLE_CHARS_MAX: usize = 200;

/// Renders a title as one line, whatever the args contain; `None` if that is empty.
pub(super) fn render(title: &Template, scope: &Scope) -> Result<Option<Arc<str>>, StepError> {
    let text = title.render(scope).map_err(StepError::in_field("title"))?;
    let words = text.split(|c: char| c.is_whitespace() || c.is_control()).filter(|word| !word.is_empty());
    let mut line = words.collect::<Vec<_>>().join(" ");
    if line.chars().count() > TITLE_CHARS_MAX {
        line = line.chars().take(TITLE_CHARS_MAX - 1).chain(['…']).collect();
    }
    Ok((!line.is_empty()).then(|| line.into()))
}
