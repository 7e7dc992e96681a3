//! How a state looks: a colour, a shape and a word, so that no state depends on colour alone.

use maud::{Markup, html};

/// The visual category of a status in the web UI. Each has its colour and its shape.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StatusStyle {
    /// It failed, or does not work.
    Bad,
    /// A person has to decide or to look.
    Asks,
    /// It works again later by itself, such as the wait before another try.
    Again,
    Runs,
    Good,
    /// It was stopped.
    Stopped,
    /// It has not begun.
    Idle,
}

impl StatusStyle {
    /// The status style of a request or a job in this state, by its name in Spin Cycle.
    pub fn of_state(state: &str) -> Self {
        match state {
            "COMPLETE" => Self::Good,
            "FAIL" | "UNKNOWN" => Self::Bad,
            "STOPPED" => Self::Stopped,
            "RUNNING" => Self::Runs,
            "SUSPENDED" => Self::Again,
            _ => Self::Idle,
        }
    }

    /// The CSS class.
    pub fn class(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Asks => "asks",
            Self::Again => "again",
            Self::Runs => "runs",
            Self::Good => "good",
            Self::Stopped => "stopped",
            Self::Idle => "idle",
        }
    }
}

/// The shape of a state. Screen readers read `word`, and it shows when the mouse is over the shape.
pub fn icon(style: StatusStyle, word: &str) -> Markup {
    html! {
        svg class={ "icon " (style.class()) } viewBox="0 0 16 16" role="img" aria-label=(word) {
            title { (word) }
            use href={ "#i-" (style.class()) } {}
        }
    }
}

/// A state as a word in a coloured frame.
pub fn badge(style: StatusStyle, word: &str) -> Markup {
    html! { span class={ "badge " (style.class()) } { (word) } }
}
