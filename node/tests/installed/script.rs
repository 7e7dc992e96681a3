//! The bash script of one test.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use capstan_testing::create_shared_dir;
use libtest_mimic::Failed;

use crate::table::{Place, Row, Table, checkout, own_file};

/// All machines have this directory.
pub(super) const SHARED: &str = "/run/shared";
pub(super) const SPECS: &str = "/run/shared/specs";

pub(super) struct Script {
    pub(super) name: String,
    commands: String,
    variables: Vec<(&'static str, String)>,
    /// The path and the content of the row's document.
    document: Option<(String, String)>,
}

impl Script {
    /// Calls this function of `functions.sh`.
    pub(super) fn of_function(name: &str) -> Self {
        Self { name: name.into(), commands: name.into(), variables: Vec::new(), document: None }
    }

    /// Runs the file `NAME.sh`.
    pub(super) fn of_file(name: &str) -> Self {
        Self { commands: format!("source node/tests/installed/{name}.sh"), ..Self::of_function(name) }
    }

    pub(super) fn of_row(row: &Row, place: Place) -> Self {
        let id = row.id(place);
        let directory = format!("{SHARED}/{id}");
        let (dir, commands) = match (row.table, row.needs_image && !place.has_image) {
            (Table::Steps, false) => (SPECS, format!("{}\nshow_request_in_previous_cli", row.script)),
            (Table::Steps, true) => (&*directory, r#"fails image capstan spec lint "$FILE""#.into()),
            (Table::Manifests, false) => (&*directory, format!("{}\nend_process", row.script)),
            (Table::Manifests, true) => (&*directory, "fails image apply".into()),
            (Table::Examples, _) => (&*directory, row.script.clone()),
        };
        let file = format!("{dir}/{id}.yaml");
        let mut variables = row.variables(place);
        variables.extend([("FILE", file.clone()), ("DIR", directory)]);
        Self { name: id, commands, variables, document: Some((file, row.document(place))) }
    }

    pub(super) fn write_document(&self) {
        if let Some((path, content)) = &self.document {
            create_shared_dir(&Path::new(SHARED).join(&self.name));
            fs::write(path, content).unwrap();
        }
    }

    pub(super) fn run(&self) -> Result<(), Failed> {
        let output = Command::new("timeout")
            .args(["5m", "bash", "-c", &format!("source \"$0\"\n{}", self.commands)])
            .arg(own_file("functions.sh"))
            .envs(self.variables.iter().cloned())
            .env("SPECS", SPECS)
            .current_dir(checkout())
            .stdin(Stdio::null())
            .output()?;
        if output.status.success() {
            return Ok(());
        }
        let printed = [output.stdout, output.stderr].concat();
        Err(format!("{}:\n{}", output.status, String::from_utf8_lossy(&printed)).into())
    }
}
