//! Decodes the commands of the log for a timeline. It reads them through serde, so it also knows each new one.

use capstan_model::{
    ids::{JobId, RequestId},
    machine::command::Command,
};
use serde_json::Value;

use super::{Line, Topic};
use crate::ledger::Committed;

/// The most characters of one command.
const SHOWN_MAX: usize = 170;
/// The fields that name an object.
const NAMES: [&str; 6] = ["guid", "name", "request", "id", "trigger", "task_guid"];
/// Fields with random numbers, times or bulk, which explain nothing.
const OMITTED: [&str; 16] = [
    "draw",
    "nonce",
    "boot",
    "disk",
    "tag",
    "instance_guid",
    "hash",
    "chain",
    "stdout",
    "stderr",
    "job_data",
    "started_at",
    "finished_at",
    "net",
    "by",
    "user",
];

/// Returns a timeline line for each command of a log entry. The subjects of a line are the objects that its command
/// names. If it names none, they are the subjects of the `effects` of the entry.
pub(super) fn of_entry(committed: &Committed, effects: &[Line]) -> Vec<Line> {
    let changed: Vec<String> = effects.iter().flat_map(|line| line.subjects.clone()).collect();
    let commands = committed.commands.iter().zip(&committed.sent);
    let lines = commands.map(|((command, reply), sent)| {
        let summary = Summary::of(command);
        let node = sent.id.incarnation.node;
        let sender =
            if sent.author.is_some() { format!("a client of node {node}") } else { format!("node {node}") };
        let refusal = reply.as_ref().err().map(|rejection| format!("; refused: {rejection}"));
        let words = summary.words.join(" ");
        let text = format!(
            "  entry {}: {sender} sends {words:.SHOWN_MAX$}{}",
            committed.index,
            refusal.unwrap_or_default()
        );
        let subjects = if summary.subjects.is_empty() { changed.clone() } else { summary.subjects };
        Line::new(Topic::Command, subjects, text)
    });
    lines.collect()
}

/// The variants of a command, and its fields that have a value.
#[derive(Default)]
struct Summary {
    words: Vec<String>,
    subjects: Vec<String>,
}

impl Summary {
    fn of(command: &Command) -> Self {
        // Goes through a string, because `serde_json::to_value` rejects numbers of 128 bits.
        let json = serde_json::to_string(command).ok().and_then(|text| serde_json::from_str(&text).ok());
        let mut summary = Self::default();
        summary.add("", &json.unwrap_or_else(|| Value::from("a command without a JSON form")));
        summary
    }

    /// Adds the words for the JSON value of a field, recursively: the name of each variant, and `field=value` for
    /// each scalar. Leaves out `OMITTED` fields, null, false, and zero except as an index or a number of instances.
    fn add(&mut self, field: &str, value: &Value) {
        match value {
            _ if OMITTED.contains(&field) => {}
            Value::Null | Value::Bool(false) => {}
            Value::Object(fields) => {
                for (key, value) in fields {
                    let is_variant = key.starts_with(char::is_uppercase);
                    if is_variant {
                        self.words.push(key.clone());
                    }
                    self.add(if is_variant { "" } else { key }, value);
                }
            }
            Value::Array(elements) if elements.iter().all(Value::is_number) => {
                self.add_text(field, of_bytes(field, value).unwrap_or_default());
            }
            Value::Array(elements) => {
                for element in elements {
                    self.add(field, element);
                }
            }
            Value::String(text) => self.add_text(field, text.replace('\n', " ")),
            Value::Number(number)
                if number.as_u64() == Some(0) && field != "index" && field != "instances" => {}
            Value::Number(_) | Value::Bool(true) => self.add_text(field, value.to_string()),
        }
    }

    /// Adds `field=text` to the summary. If the field holds the name of an object, that name also becomes a subject.
    fn add_text(&mut self, field: &str, text: String) {
        if text.is_empty() {
            return;
        }
        if NAMES.contains(&field) {
            self.subjects.push(text.clone());
        }
        self.words.push(if field.is_empty() { text } else { format!("{field}={text}") });
    }
}

/// The text of an id or a value that is stored as bytes. `None` for other lists of numbers, which are keys and hashes.
fn of_bytes(field: &str, value: &Value) -> Option<String> {
    let bytes: Vec<u8> = serde_json::from_value(value.clone()).ok()?;
    match field {
        "request" | "id" | "root" => Some(RequestId(bytes.try_into().ok()?).to_string()),
        "job" => Some(JobId(bytes.try_into().ok()?).to_string()),
        "value" => String::from_utf8(bytes).ok().map(|text| format!("{text:.24}")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use capstan_model::processes::lrp::{actual::ActualKey, command::LrpCommand};

    use super::*;

    #[test]
    fn a_command_shows_its_variants_and_names_its_object() {
        let key = ActualKey::new(&"web".parse().expect("a legal guid"), 0);
        let summary = Summary::of(&Command::Lrp(LrpCommand::Kill { key, draw: u128::MAX }));
        assert_eq!(summary.words.join(" "), "Lrp Kill guid=web index=0");
        assert_eq!(summary.subjects, ["web"]);
    }

    #[test]
    fn the_id_of_a_request_is_decoded() {
        let request = RequestId([7; 12]);
        assert_eq!(Summary::of(&Command::EndSuspended { request }).subjects, [request.to_string()]);
    }
}
