//! Checks the names and values of environment variables.

use crate::processes::lrp::action::EnvVar;

pub(super) fn fault(variable: &EnvVar) -> Option<String> {
    let EnvVar { name, value } = variable;
    if name.is_empty() {
        // Diego's words.
        return Some("invalid field: name cannot be blank".to_owned());
    }
    if let Some((before, _)) = name.split_once('=') {
        // The text after the sign may be a secret.
        let shown = before.escape_debug();
        return Some(format!(
            "invalid field: env: name \"{shown}=...\" contains \"=\": put the text after it into value"
        ));
    }
    let holder = match (name.contains('\0'), value.contains('\0')) {
        (true, _) => "name",
        (_, true) => "value",
        _ => return None,
    };
    let shown = name.escape_debug();
    Some(format!("invalid field: env: the {holder} of \"{shown}\" contains a NUL character: remove it"))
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
            assert_eq!(fault(name, value).as_deref(), Some(text));
        }
    }
}
