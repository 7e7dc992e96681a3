//! Checks the names and values of environment variables.

use crate::processes::lrp::action::EnvVar;

/// Why the name or the value of an environment variable is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum VariableFault {
    #[error("name cannot be blank")]
    Blank,
    /// Has only the text before the sign, because the rest may be a secret.
    #[error("name \"{0}=...\" contains \"=\": put the text after it into value")]
    EqualsSign(String),
    #[error("the {0} of \"{1}\" contains a NUL character: remove it")]
    Nul(&'static str, String),
}

impl VariableFault {
    pub(super) fn for_diego(&self) -> String {
        format!("invalid field: {}{self}", if *self == Self::Blank { "" } else { "env: " })
    }
}

/// Returns the fault of an environment variable, if any: its name is empty or contains `=`, or its name or value
/// contains a NUL character.
pub(super) fn fault(EnvVar { name, value }: &EnvVar) -> Option<VariableFault> {
    let nul = |holder| VariableFault::Nul(holder, name.escape_debug().to_string());
    match name.split_once('=') {
        Some((before, _)) => Some(VariableFault::EqualsSign(before.escape_debug().to_string())),
        None if name.is_empty() => Some(VariableFault::Blank),
        None if name.contains('\0') => Some(nul("name")),
        None => value.contains('\0').then(|| nul("value")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_is_what_a_process_can_be_given() {
        let fault = |name: &str, value: &str| fault(&EnvVar { name: name.into(), value: value.into() });
        for (name, value) in [("PORT", "8080"), ("A", ""), ("a.b-c d", "x=y"), ("ü", "\n")] {
            assert_eq!(fault(name, value), None, "{name}");
        }
        let cases = [
            ("", "x", "invalid field: name cannot be blank"),
            (
                "PORT=8080",
                "",
                "invalid field: env: name \"PORT=...\" contains \"=\": put the text after it into value",
            ),
            ("=", "", "invalid field: env: name \"=...\" contains \"=\": put the text after it into value"),
            ("A\0", "", "invalid field: env: the name of \"A\\0\" contains a NUL character: remove it"),
            ("A", "\0", "invalid field: env: the value of \"A\" contains a NUL character: remove it"),
        ];
        for (name, value, text) in cases {
            assert_eq!(fault(name, value).unwrap().for_diego(), text);
        }
    }
}
