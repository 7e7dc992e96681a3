//! The outputs of a step: the file `$CAPSTAN_OUTPUT`, and its standard output.

use capstan_model::workflow::job::JOB_DATA_BYTES_MAX;
use serde_json::{Map, Value};

use super::StepOutputs;

/// Outputs that Capstan sets.
const RESERVED: [&str; 3] = ["stdout", "lines", "state"];

/// Reads lines of `name=string`, `name:=JSON`, and `name<<END` with the lines up to `END`. The last value of a
/// name counts.
///
/// # Errors
/// The message names the line, but not its content: that may be a secret.
pub fn parse(text: &str) -> Result<Map<String, Value>, String> {
    let (mut outputs, mut lines) = (Map::new(), (1..).zip(text.lines()));
    while let Some((number, line)) = lines.next() {
        let wrong = |reason: &str| format!("line {number} of $CAPSTAN_OUTPUT {reason}");
        let name = line.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or_default();
        let rest = Some(&line[name.len()..])
            .filter(|_| name.starts_with(|c: char| !c.is_ascii_digit()))
            .unwrap_or_default();
        let value = if let Some(text) = rest.strip_prefix('=') {
            text.into()
        } else if let Some(json) = rest.strip_prefix(":=") {
            serde_json::from_str(json)
                .map_err(|error| wrong(&format!("has no JSON after ':=' (column {})", error.column())))?
        } else if let Some(end) = rest.strip_prefix("<<") {
            let mut has_ended = false;
            let inside = lines.by_ref().map(|(_, line)| line).take_while(|line| {
                has_ended = *line == end;
                !has_ended
            });
            let value = inside.collect::<Vec<_>>().join("\n");
            has_ended.then_some(value).ok_or_else(|| wrong("begins a value that has no last line"))?.into()
        } else if line.trim().is_empty() {
            continue;
        } else {
            return Err(wrong(
                "is not name=string, name:=JSON or name<<END; a name has letters, digits and _",
            ));
        };
        if RESERVED.contains(&name) {
            return Err(wrong(&format!("sets '{name}', which Capstan sets; use another name")));
        }
        outputs.insert(name.to_owned(), value);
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

    /// The job data of a complete step: of all its outputs, those that other steps read.
    ///
    /// # Errors
    /// They are too large. Nothing is cut.
    pub fn job_data(
        &self,
        mut outputs: Map<String, Value>,
        stdout: &[u8],
    ) -> Result<Map<String, Value>, String> {
        let too_large = || {
            format!(
                "the outputs that later steps read have more than {JOB_DATA_BYTES_MAX} bytes; use a workspace or a URL"
            )
        };
        if stdout.len() > JOB_DATA_BYTES_MAX {
            return Err(too_large());
        }
        let text = String::from_utf8_lossy(stdout);
        // Like the shell's `$(…)`.
        outputs.insert("stdout".to_owned(), text.trim_end_matches(['\r', '\n']).into());
        outputs.insert("lines".to_owned(), text.lines().filter(|line| !line.trim().is_empty()).collect());
        if self.is_http {
            outputs.extend(serde_json::from_str(&text).ok().map(|json| ("json".to_owned(), json)));
            outputs.insert("body".to_owned(), text.into());
        }
        let read = outputs.into_iter().filter(|(name, _)| self.names.contains(&**name));
        let data: Map<_, _> = read.map(|(name, value)| (format!("{}.{name}", self.step), value)).collect();
        let bytes: usize = data.iter().map(|(name, value)| name.len() + value.to_string().len()).sum();
        if bytes > JOB_DATA_BYTES_MAX { Err(too_large()) } else { Ok(data) }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn outputs_are_strings_json_or_several_lines() {
        let parsed = parse("a=1=2\r\n\nb:=[1, \"x\"]\nc<<EOF\none\nd=two\nEOF\na= last \n").unwrap();
        assert_eq!(Value::from(parsed), json!({"a": " last ", "b": [1, "x"], "c": "one\nd=two"}));
    }

    #[test]
    fn a_wrong_line_is_named_by_its_number() {
        for wrong in ["text", "my-name=1", "=1", "1a=1", "b:=text", "c<<EOF\none", "stdout=1"] {
            assert!(parse(&format!("a=1\n{wrong}")).unwrap_err().starts_with("line 2 of"), "{wrong}");
        }
    }
}
