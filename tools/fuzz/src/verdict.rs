/// The result of an input that did not break its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The target decoded at least a part of the input.
    Understood,
    Refused,
}

impl Verdict {
    pub fn of(is_understood: bool) -> Self {
        if is_understood { Self::Understood } else { Self::Refused }
    }
}
