//! The outputs of a step: the file `$CAPSTAN_OUTPUT`, and its standard output.

use std::{collections::BTreeSet, sync::Arc};

use capstan_model::requests::{
    job::JOB_DATA_BYTES_MAX,
    json::{self, JsonMap, JsonText},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Masks;

/// Outputs that Capstan sets.
const RESERVED: [&str; 3] = ["stdout", "lines", "state"];

/// The outputs of a pipeline step that later steps read.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct StepOutputs {
    pub step: Arc<str>,
    pub names: BTreeSet<Arc<str>>,
    /// Whether standard output is the body of a response.
    pub is_http: bool,
}

/// Why the outputs that a pipeline step has written are invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum OutputsError {
    #[error("line {0} of $CAPSTAN_OUTPUT {1}")]
    Line(usize, String),
    #[error(
        "the outputs that later steps read have more than {JOB_DATA_BYTES_MAX} bytes; use a workspace or a URL"
    )]
    TooLarge,
}

/// Reads lines of `name=string`, `name:=JSON`, and `name<<END` with the lines up to `END`. The last value of a
/// name counts.
///
/// # Errors
/// The message names the line, but not its content: that may be a secret.
pub fn parse(text: &str) -> Result<JsonMap, OutputsError> {
    let mut outputs = JsonMap::new();
    let mut lines = (1..).zip(text.lines());
    while let Some((number, line)) = lines.next() {
        let line_error = |reason: &str| OutputsError::Line(number, reason.to_owned());
        let name = line.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or_default();
        let is_valid_name = name.starts_with(|c: char| !c.is_ascii_digit());
        // Without a valid name, no operator matches below.
        let rest = if is_valid_name { &line[name.len()..] } else { "" };
        let value = if let Some(text) = rest.strip_prefix('=') {
            JsonText::string(text)
        } else if let Some(json) = rest.strip_prefix(":=") {
            JsonText::normalised(json)
                .map_err(|error| line_error(&format!("has no JSON after ':=' (column {})", error.column())))?
        } else if let Some(delimiter) = rest.strip_prefix("<<") {
            let mut value_lines = Vec::new();
            loop {
                let (_, line) =
                    lines.next().ok_or_else(|| line_error("begins a value that has no last line"))?;
                if line == delimiter {
                    break;
                }
                value_lines.push(line);
            }
            JsonText::string(&value_lines.join("\n"))
        } else if line.trim().is_empty() {
            continue;
        } else {
            return Err(line_error(
                "is not name=string, name:=JSON or name<<END; a name has letters, digits and _",
            ));
        };
        if RESERVED.contains(&name) {
            return Err(line_error(&format!("sets '{name}', which Capstan sets; use another name")));
        }
        outputs.insert(name.into(), value);
    }
    Ok(outputs)
}

impl StepOutputs {
    /// Whether an output is made of standard output.
    pub(super) fn reads_stdout(&self) -> bool {
        let names: &[&str] =
            if self.is_http { &["stdout", "lines", "body", "json"] } else { &["stdout", "lines"] };
        names.iter().any(|name| self.names.contains(*name))
    }

    /// Builds the job data of a successful step from its `outputs` and its standard output. Keeps only the outputs
    /// that other steps read, named `STEP.NAME`, and withholds the secrets in them.
    ///
    /// # Errors
    /// They are too large. Nothing is cut.
    pub fn job_data(
        &self,
        mut outputs: JsonMap,
        stdout: &[u8],
        masks: &Masks,
    ) -> Result<JsonMap, OutputsError> {
        if stdout.len() > JOB_DATA_BYTES_MAX {
            return Err(OutputsError::TooLarge);
        }
        // Withholds secrets before the text is split, because a secret may span lines.
        let text = String::from_utf8_lossy(&masks.withhold(stdout)).into_owned();
        // Like the shell's `$(…)`.
        outputs.insert("stdout".into(), JsonText::string(text.trim_end_matches(['\r', '\n'])));
        let lines: Value = text.lines().filter(|line| !line.trim().is_empty()).collect();
        outputs.insert("lines".into(), (&lines).into());
        if self.is_http {
            if let Ok(json) = JsonText::normalised(&String::from_utf8_lossy(stdout)) {
                outputs.insert("json".into(), json);
            }
            outputs.insert("body".into(), JsonText::string(&text));
        }

        let used_outputs = outputs.into_iter().filter(|(name, _)| self.names.contains(name));
        let data = used_outputs
            .map(|(name, value)| (format!("{}.{name}", self.step).into(), masks.withhold_json(&value)))
            .collect();
        if json::size(&data) > JOB_DATA_BYTES_MAX { Err(OutputsError::TooLarge) } else { Ok(data) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outputs_are_strings_json_or_several_lines() {
        let parsed = parse("a=1=2\r\n\nb:=[1.10, \"x\"]\nc<<EOF\none\nd=two\nEOF\na= last \n").unwrap();
        assert_eq!(json::object(&parsed), r#"{"a":" last ","b":[1.10,"x"],"c":"one\nd=two"}"#);
    }

    #[test]
    fn no_output_has_a_secret() {
        let step =
            StepOutputs { step: "s".into(), names: ["a", "b", "json"].map(Arc::from).into(), is_http: true };
        let masks = Masks::new([&b"postgres"[..], b"12345678"].into_iter());
        let outputs = parse("a=postgres-1.sql\nb:=[12345678]").unwrap();
        let data = step.job_data(outputs, br#"{"id": 7, "user": "\u0070ostgres"}"#, &masks).unwrap();
        let data = json::object(&data).replace(capstan_model::requests::steps::WITHHELD, "?");
        assert_eq!(data, r#"{"s.a":"?-1.sql","s.b":"?","s.json":{"id":7,"user":"?"}}"#);
    }

    #[test]
    fn a_wrong_line_is_named_by_its_number() {
        for wrong in ["text", "my-name=1", "=1", "1a=1", "b:=text", "c<<EOF\none", "stdout=1"] {
            assert!(
                parse(&format!("a=1\n{wrong}")).unwrap_err().to_string().starts_with("line 2 of"),
                "{wrong}"
            );
        }
    }
}
