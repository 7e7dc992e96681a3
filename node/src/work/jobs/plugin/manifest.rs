//! The output of `TYPE describe`.

use capstan_formats::{
    spec::JobSignature,
    text_file::{self, json_error},
};
use serde::Deserialize;
use serde_json::{Map, Value};

/// The form of the output, for errors.
const FORM: &str =
    r#"{"create":"none" or "run","idempotent":true or false,"args":["NAME",…],"sets":["NAME",…]}"#;

/// The description of a plugin: `{"create":"none"|"run","idempotent":bool,"args":[…],"sets":[…]}`. Every
/// field may be missing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Manifest {
    pub create: Create,
    /// Whether a job may run twice without harm.
    pub idempotent: bool,
    /// The args that a job of this type needs.
    pub args: Vec<String>,
    /// The args that its `create` always sets.
    pub sets: Vec<String>,
}

/// How a plugin's job gets the payload that its tries receive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Create {
    /// The args of the job, as one JSON object.
    #[default]
    None,
    /// `TYPE create`, which reads the args.
    Run,
}

/// Why the output of `describe` is not a [`Manifest`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    #[error("its output is not text: {0}")]
    NotText(#[from] text_file::ParseError),
    #[error("its output is not {FORM}: {0}")]
    Json(String),
}

impl Manifest {
    /// Returns the args that the plugin takes and sets. If it runs a `create` command, that may set more args than
    /// `sets` lists.
    pub fn signature(&self) -> JobSignature {
        let shared = |names: &[String]| names.iter().map(|name| name.as_str().into()).collect();
        JobSignature::Described {
            args: shared(&self.args),
            sets: shared(&self.sets),
            sets_more: self.create == Create::Run,
        }
    }

    /// Parses the JSON that a plugin's `describe` command has printed.
    ///
    /// # Errors
    /// The output is not such a description.
    pub fn parse(printed: &[u8]) -> Result<Self, ManifestError> {
        let text = text_file::decode(printed)?;
        let wrong = |error| ManifestError::Json(json_error::describe(text.as_bytes(), &error));
        // Going through a map accepts duplicate fields, of which the last one wins.
        let object: Map<String, Value> = serde_json::from_str(&text).map_err(wrong)?;
        // After an error this parses the text again. It fails for the same reason, and that error has a position.
        Self::deserialize(Value::Object(object)).or_else(|_| serde_json::from_str(&text)).map_err(wrong)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_may_be_missing_but_not_unknown() {
        assert_eq!(Manifest::parse(b"{}\n"), Ok(Manifest::default()));
        assert_eq!(Manifest::parse(b"\xef\xbb\xbf{}\r\n"), Ok(Manifest::default()));
        let full =
            Manifest::parse(br#"{"create":"run","idempotent":true,"args":["a"],"sets":["b"]}"#).unwrap();
        assert_eq!((full.create, full.idempotent), (Create::Run, true));
        assert_eq!((full.args, full.sets), (vec!["a".to_owned()], vec!["b".to_owned()]));
        let cases = [
            ("", "the text is empty"),
            ("[]", "found a list, expected an object"),
            (r#"{"create":"maybe"}"#, "member create: unknown value `maybe`: expected `none` or `run`"),
            (r#"{"arg":[]}"#, "unknown member `arg`"),
            (
                "{\"create\":\"run\",\n\"idempotent\":\"yes\"}",
                "line 2 column 18, member idempotent: found the text \"yes\", expected true or false",
            ),
            (r#"{"args":["a",1]}"#, "member args[1]: found the number 1, expected a text"),
        ];
        for (printed, part) in cases {
            let error = Manifest::parse(printed.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(part), "{printed}: {error}");
        }
    }
}
