//! `capstan spec show`.

use capstan_client::cluster::{SpecText, SpecsContent};
use capstan_formats::spec::lint_accepted;
use capstan_model::requests::{project::qualified, spec::did_you_mean};

use super::{cluster, project::InProject};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    text::{
        escape,
        facts::{facts, or_dash},
        table::{Cell, Table},
        time::when,
        version::short,
    },
};

#[derive(Debug, clap::Args)]
pub struct Show {
    /// Path of a file, or name of a sequence to show the file that defines it [default: the list of files]
    #[arg(value_name = "NAME")]
    name: Option<String>,
    /// Version; at least its first four digits
    #[arg(long, value_name = "VERSION", default_value = cluster::CURRENT)]
    version: String,
    #[command(flatten)]
    scope: InProject,
}

pub(super) async fn run(show: &Show, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let content = cluster::version(&show.scope.client(options).await?, &show.version).await?;
    let Some(name) = &show.name else { return show_version(&content, options.output, console) };
    let file = find(&content, name, show.scope.project.as_deref())?;
    match options.output {
        Output::Json => console.json(file)?,
        Output::Table => {
            // Files and programs get the text unchanged.
            let text = if console.terminal.out { escape::lines(&file.text) } else { file.text.clone() };
            console.bytes(text.as_bytes())?;
        }
    }
    Ok(())
}

/// Finds the file with this path, or else the one that defines the sequence with this name.
fn find<'a>(content: &'a SpecsContent, name: &str, project: Option<&str>) -> Result<&'a SpecText, Failure> {
    let file_at = |path: &str| content.files.iter().find(|file| file.path == path);
    if let Some(file) = file_at(name) {
        return Ok(file);
    }

    let texts = content.files.iter().map(|file| (&file.path, Ok(&file.text)));
    let sequences = lint_accepted(texts).sequences;
    let qualify = |name: &str| project.map_or_else(|| name.into(), |project| qualified(project, name));
    let sequence = sequences.iter().find(|sequence| qualify(&sequence.name) == qualify(name));
    sequence.and_then(|sequence| file_at(&sequence.file)).ok_or_else(|| {
        let paths = content.files.iter().map(|file| file.path.as_str());
        let near = did_you_mean(name, sequences.iter().map(|sequence| &*sequence.name).chain(paths));
        let version = short(&content.version.version);
        Failure::new(
            Exit::NotFound,
            format!("version {version} has no file or sequence {name}{near}"),
            format!("capstan spec show --version {version}"),
        )
    })
}

fn show_version(content: &SpecsContent, output: Output, console: &mut Console) -> Result<(), Failure> {
    if output == Output::Json {
        return Ok(console.json(content)?);
    }
    let version = &content.version;
    console.line(facts([
        ("version", escape::line(&version.version)),
        ("number", version.number.to_string()),
        ("pushed", when(version.pushed_at, (console.now)())),
        ("by", or_dash(&version.pushed_by)),
        (
            "before",
            version.parent.as_deref().map_or_else(|| "-".to_owned(), |parent| escape::line(short(parent))),
        ),
    ]))?;
    let mut table = Table::new(&["FILE", "BYTES"]);
    for file in &content.files {
        table.row([Cell::text(&file.path), Cell::number(file.text.len())]);
    }
    console.line("")?;
    console.line(table.render(console))?;
    Ok(())
}
