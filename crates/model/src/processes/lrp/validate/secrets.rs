//! Checks `secrets` and `secret_files`. Diego has neither, so all faults have the wording of manifests.

use std::collections::BTreeMap;

use super::faults::{Faults, MessageStyle, quote};
use crate::secrets::{SECRETS_USED_MAX, SecretName, is_reserved_variable};

const KEY_BYTES_MAX: usize = 128;

impl Faults {
    /// Checks the fields `secrets` (`env`) and `secret_files` (`files`), which map variables and file names to secrets.
    pub(crate) fn secrets(&mut self, env: &BTreeMap<String, String>, files: &BTreeMap<String, String>) {
        let mut faults = Self::new(MessageStyle::Manifest);
        for key in env.keys().take(SECRETS_USED_MAX) {
            let is_legal = consists_of(key, b"_")
                && !key.starts_with(|c: char| c.is_ascii_digit())
                && !is_reserved_variable(key);
            let form =
                "a variable such as DATABASE_URL or CAPSTAN_TOKEN, not one that Capstan keeps for itself,";
            faults.must(is_legal, "a key of secrets", form, quote(key));
        }
        for key in files.keys().take(SECRETS_USED_MAX) {
            let is_legal = consists_of(key, b"_-.") && !key.starts_with(['.', '-']);
            faults.must(is_legal, "a key of secret_files", "a file name such as tls.key", quote(key));
        }
        for (field, entries) in [("secrets", env), ("secret_files", files)] {
            faults.number(&format!("the size of {field}"), entries.len(), 0..=SECRETS_USED_MAX);
            // The string is not shown, because it may be the value instead of the name.
            let are_names = entries.values().all(|name| name.parse::<SecretName>().is_ok());
            faults.must(
                are_names,
                &format!("each value of {field}"),
                "the name of a secret such as shop/db",
                "not",
            );
        }
        self.messages.append(&mut faults.messages);
    }
}

fn consists_of(key: &str, signs: &[u8]) -> bool {
    (1..=KEY_BYTES_MAX).contains(&key.len())
        && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || signs.contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn faults(variable: &str, file: &str, name: &str) -> String {
        let mut faults = Faults::default();
        faults.secrets(&[(variable.into(), name.into())].into(), &[(file.into(), "a".into())].into());
        faults.to_string()
    }

    #[test]
    fn keys_are_variables_and_plain_file_names() {
        assert_eq!(faults("DB_2", "tls.key", "shop/db"), "");
        assert_eq!(faults("CAPSTAN_TOKEN", "f", "shop/token"), "");
        for variable in ["", "2A", "A=B", "CAPSTAN_SECRETS", "CAPSTAN_TOKEN_FILE"] {
            assert!(faults(variable, "f", "a").starts_with("a key of secrets must be"), "{variable}");
        }
        for file in ["", "..", "a/b", "/a", &"a".repeat(129)] {
            assert!(faults("A", file, "a").starts_with("a key of secret_files must be"), "{file}");
        }
    }

    #[test]
    fn a_value_in_place_of_a_name_is_not_repeated() {
        assert_eq!(
            faults("A", "f", "postgres://ann:hunter2@db"),
            "each value of secrets must be the name of a secret such as shop/db but is not"
        );
    }
}
