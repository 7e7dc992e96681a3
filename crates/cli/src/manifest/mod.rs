//! Manifests: files in YAML or JSON with the members of a body under `/v1`.
//!
//! The API ignores unknown members, as Diego's does, so a misspelled one would have no effect there. The
//! commands refuse unknown members at every depth (`value`). LRPs with versions have further members
//! (`versioned`).

mod json;
mod value;
mod versioned;

use std::{fs, io::Read, path::Path};

use capstan_client::{cluster::LrpManifest, receptor::DesiredLrpCreate};
use capstan_model::{
    lrp::guid::Guid,
    spec::yaml::{Tree, Value},
    text_file::{self, Malformed, Position, yaml},
};
use serde::de::DeserializeOwned;

use crate::{
    console::Console,
    failure::{Exit, Failure},
};

/// A manifest with the place of each value.
#[derive(Debug)]
pub(crate) struct Manifest {
    name: String,
    text: String,
    tree: Tree,
}

/// Reads a manifest from a file; `-` is standard input.
///
/// # Errors
/// The file cannot be read, has other members than `T`, or has an illegal guid. The cluster checks the other
/// rules of LRPs and tasks.
pub(crate) fn read<T: DeserializeOwned>(file: &Path, console: &mut Console) -> Result<T, Failure> {
    let manifest = Manifest::open(file, console)?;
    let read = manifest.read()?;
    manifest.check_guid()?;
    Ok(read)
}

/// Reads the manifest of an LRP from a text. The `modification_tag` of an LRP from the API is ignored.
///
/// # Errors
/// The text is neither YAML nor JSON, or has other members than an LRP.
pub fn lrp_of_text(text: &str) -> Result<DesiredLrpCreate, Malformed> {
    let mut tree: Tree = yaml::read(text)?;
    if let Value::Mapping(members) = &mut tree.value {
        members.retain(|(name, _)| name.value != "modification_tag");
    }
    value::read(&tree, text)
}

/// Reads the manifest of an LRP with versions from a text.
///
/// # Errors
/// The text is neither YAML nor JSON, or has other members than such a manifest.
pub fn versioned_lrp_of_text(text: &str) -> Result<LrpManifest, Malformed> {
    versioned::read(&yaml::read(text)?, text)
}

impl Manifest {
    /// # Errors
    /// The file cannot be read, or is neither YAML nor JSON.
    pub(crate) fn open(file: &Path, console: &mut Console) -> Result<Self, Failure> {
        let is_input = file == Path::new("-");
        let name = if is_input { "standard input".to_owned() } else { file.display().to_string() };
        let mut bytes = Vec::new();
        if is_input {
            console.input.read_to_end(&mut bytes)?;
        } else {
            bytes = fs::read(file).map_err(|error| {
                let next = "name a file in YAML or JSON, or - for standard input";
                Failure::new(Exit::Usage, format!("cannot read {name}: {error}"), next)
            })?;
        }
        // JSON is read as YAML, too, because that reader knows the places of values.
        let text = text_file::decode(&bytes).map_err(|error| wrong(&name, &error))?;
        let tree: Tree = yaml::read(&text).map_err(|error| wrong(&name, &error))?;
        let is_empty = match &tree.value {
            Value::Null => true,
            Value::Mapping(members) => members.is_empty(),
            _ => false,
        };
        if is_empty {
            let reason = "the manifest has no fields".to_owned();
            return Err(wrong(&name, &Malformed { at: None, reason }));
        }
        Ok(Self { name, text, tree })
    }

    /// # Errors
    /// Names the first member that is unknown or has the wrong type.
    pub(crate) fn read<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        value::read(&self.tree, &self.text).map_err(|error| wrong(&self.name, &error))
    }

    /// Diego's API refuses an illegal guid with only the name of its field.
    fn check_guid(&self) -> Result<(), Failure> {
        let Value::Mapping(fields) = &self.tree.value else { return Ok(()) };
        for (name, value) in
            fields.iter().filter(|(name, _)| matches!(&*name.value, "process_guid" | "task_guid"))
        {
            if let Some(Err(error)) = value.literal(&self.text).map(str::parse::<Guid>) {
                let reason = format!("{} is {}, but {error}", name.value, value.describe(&self.text));
                let message = format!("{}: {}", self.name, Malformed { at: Some(value.at), reason });
                return Err(Failure::new(Exit::Refused, message, "choose another guid"));
            }
        }
        Ok(())
    }

    /// Reads the manifest of an LRP with versions.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub(crate) fn read_versioned(&self) -> Result<LrpManifest, Failure> {
        versioned::read(&self.tree, &self.text).map_err(|error| {
            let next = "correct the manifest; its fields are those of Diego's API, health, stop and update";
            wrong(&self.name, &error).suggesting(next)
        })
    }

    /// Adds the places of the members that the message of a failure names.
    pub(crate) fn locate(&self, mut failure: Failure) -> Failure {
        if let Failure::Message(message) = &mut failure {
            let found = versioned::named(&self.tree, &message.text);
            let lines = found.into_iter().map(|(member, Position { line, column })| {
                format!("\n  {}, line {line}, column {column}: {member}", self.name)
            });
            message.text.extend(lines);
        }
        failure
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &str> {
        let members = match &self.tree.value {
            Value::Mapping(members) => members.as_slice(),
            _ => &[],
        };
        members.iter().map(|(name, _)| name.value.as_str())
    }

    pub(crate) fn keep(&mut self, wanted: impl Fn(&str) -> bool) {
        if let Value::Mapping(members) = &mut self.tree.value {
            members.retain(|(name, _)| wanted(&name.value));
        }
    }
}

fn wrong(name: &str, error: &Malformed) -> Failure {
    Failure::new(
        Exit::Usage,
        format!("{name}: {error}"),
        "correct the manifest; its fields are those of Diego's API",
    )
}

#[cfg(test)]
mod tests {
    use std::io;

    use capstan_client::receptor::TaskCreate;

    use super::*;
    use crate::console::Terminal;

    fn given<T: DeserializeOwned>(text: &'static [u8]) -> Result<T, String> {
        let mut console = Console {
            input: Box::new(text),
            out: Box::new(io::sink()),
            err: Box::new(io::sink()),
            terminal: Terminal::default(),
            now: || panic!("a manifest has no time"),
            take_keys: || panic!("a manifest needs no keys"),
        };
        read(Path::new("-"), &mut console).map_err(|failure| match failure {
            Failure::Message(message) => message.text,
            other => panic!("{other:?} has no message"),
        })
    }

    fn refused(text: &'static str) -> String {
        given::<DesiredLrpCreate>(text.as_bytes()).unwrap_err()
    }

    #[test]
    fn json_and_yaml_are_read_alike() {
        let json = r#"{"process_guid":"p","instances":2,"action":{"run":{"path":"a","user":"u"}},
            "routes":{"cf-router":[{"port":8080,"weight":1.0,"hostnames":["h\u00e9"]}]}}"#;
        let yaml = "process_guid: p\ninstances: 2\naction:\n  run: {path: a, user: u}\n\
            routes:\n  cf-router:\n    - port: 8080\n      weight: 1.0\n      hostnames: [hé]\n";
        for text in [json, yaml] {
            let create: DesiredLrpCreate = given(text.as_bytes()).unwrap();
            assert_eq!((&*create.process_guid, create.instances), ("p", 2));
            assert_eq!(create.action.unwrap().run.unwrap().path, "a");
            let expected = r#"[{"port":8080,"weight":1.0,"hostnames":["hé"]}]"#;
            assert_eq!(create.routes["cf-router"].get(), expected);
        }
    }

    #[test]
    fn an_unknown_member_is_refused_at_every_depth() {
        let cases = [
            (
                "instance: 3\n",
                "line 1, column 1: the manifest has no field instance; did you mean instances?",
            ),
            (
                "action:\n  run:\n    path: sh\n    arg: [-c, exit 3]\n",
                "line 4, column 5: action.run has no field arg; did you mean args?",
            ),
            (
                "action:\n  serial:\n    actions:\n      - run: {path: sh}\n      - run: {pth: sh}\n",
                "line 5, column 15: action.serial.actions[1].run has no field pth; did you mean path?",
            ),
            (
                r#"{"monitor": {"run": {"user": "u", "enf": []}}}"#,
                "line 1, column 35: monitor.run has no field enf; did you mean env?",
            ),
            (
                "action: {xyzzy: 1}\n",
                "line 1, column 10: action has no field xyzzy; it can have download, upload, run, timeout, \
                 emit_progress, try, parallel, serial, codependent",
            ),
        ];
        for (text, expected) in cases {
            assert_eq!(refused(text), format!("standard input: {expected}"), "{text}");
        }
        // Capstan does not know the members of a route.
        let routes: DesiredLrpCreate = given(b"routes: {tcp-router: [{any: 1}]}").unwrap();
        assert_eq!(routes.routes["tcp-router"].get(), r#"[{"any":1}]"#);
    }

    #[test]
    fn an_lrp_from_the_api_is_a_manifest() {
        let shown = r#"{"process_guid":"p","instances":2,"modification_tag":{"epoch":"e","index":1}}"#;
        let create = lrp_of_text(shown).unwrap();
        assert_eq!((&*create.process_guid, create.instances), ("p", 2));
        let error = lrp_of_text(r#"{"action":{"run":{"arg":[]}}}"#).unwrap_err().to_string();
        assert_eq!(error, "line 1, column 19: action.run has no field arg; did you mean args?");
    }

    #[test]
    fn texts_are_as_written_in_the_file() {
        let yaml = b"env:\n  - {name: PORT, value: 8080}\n  - {name: DEBUG, value: yes}\n  - {name: RATE, value: 1.50}\n\
            \x20 - {name: MODE, value: 0644}\n  - {name: EMPTY, value: \"\"}\nannotation: 2026-11-20\n";
        let create: TaskCreate = given(yaml).unwrap();
        let values: Vec<_> = create.env.iter().map(|variable| variable.value.as_str()).collect();
        assert_eq!(values, ["8080", "yes", "1.50", "0644", ""]);
        assert_eq!(create.annotation, "2026-11-20");
    }

    #[test]
    fn line_ends_of_windows_become_those_of_unix() {
        let yaml = b"action:\r\n  run:\r\n    path: sh\r\n    args:\r\n      - -c\r\n      - |\r\n        a\r\n        b\r\n";
        let create: TaskCreate = given(yaml).unwrap();
        assert_eq!(create.action.unwrap().run.unwrap().args, ["-c", "a\nb\n"]);
    }

    #[test]
    fn files_are_read_in_other_encodings() {
        let utf16: Vec<u8> = "\u{feff}domain: é\n---\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(given::<TaskCreate>(utf16.leak()).unwrap().domain, "é");
    }

    #[test]
    fn a_value_of_the_wrong_type_is_named_with_its_place() {
        let cases = [
            ("instances: many", "line 1, column 12: ", "instances must be a whole number, not text \"many\""),
            ("instances: \"2\"", "line 1, column 12: ", "instances must be a whole number without quotes"),
            ("instances: 2.5", "line 1, column 12: ", "instances must be a whole number, not \"2.5\""),
            ("instances:\ndomain: d\n", "line 1", "instances has no value; it must be a whole number"),
            (
                "ports: [8080, 70000]",
                "line 1, column 15: ",
                "ports[1] must be a whole number from 0 to 65535",
            ),
            ("privileged: 1", "line 1, column 13: ", "privileged must be true or false, not \"1\""),
            ("env: {PORT: 8080}", "line 1, column 6: ", "env must be a list, not a mapping"),
            ("- 1\n", "line 1", "the manifest must be a mapping with keys such as process_guid, domain"),
            ("instances: 1\ninstances: 2\n", "line 2, column 1: ", "key 'instances' is given twice"),
            ("{\"process_guid\":", "line 1", ""),
            ("", "the manifest has no fields", ""),
            ("{}", "the manifest has no fields", ""),
        ];
        for (text, place, reason) in cases {
            let error = refused(text);
            let is_right = error.starts_with(&format!("standard input: {place}")) && error.contains(reason);
            assert!(is_right, "{text:?}: {error}");
        }
    }

    #[test]
    fn an_illegal_guid_is_refused_with_the_legal_characters() {
        let message = given::<TaskCreate>(b"task_guid: my.app").unwrap_err();
        assert!(message.contains("line 1, column 12") && message.ends_with("A-Z a-z 0-9 _ -"), "{message}");
    }
}
