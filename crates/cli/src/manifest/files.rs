//! Finds the manifests in files, directories and standard input.

use std::{
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
};

use capstan_formats::text_file;

use super::{Manifest, parse_failure};
use crate::{
    console::Console,
    failure::{Exit, Failure},
};

const STANDARD_INPUT: &str = "-";
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];

/// Every YAML document of these files, in order. A directory stands for the manifests directly in it.
///
/// # Errors
/// A file cannot be read, is neither YAML nor JSON, or has no manifest.
pub(crate) fn open_all(paths: &[PathBuf], console: &mut Console) -> Result<Vec<Manifest>, Failure> {
    let mut manifests = Vec::new();
    for path in paths {
        let is_directory = path != Path::new(STANDARD_INPUT) && path.is_dir();
        let files = if is_directory { files_in(path)? } else { vec![path.clone()] };
        for file in files {
            let (name, text) = read(&file, console)?;
            for document in documents(&text) {
                manifests.push(Manifest::parse(name.clone(), &document)?);
            }
        }
    }
    Ok(manifests)
}

/// The name of a file for messages, and its text.
pub(super) fn read(file: &Path, console: &mut Console) -> Result<(String, String), Failure> {
    let (name, bytes) = if file == Path::new(STANDARD_INPUT) {
        let mut bytes = Vec::new();
        console.input.read_to_end(&mut bytes)?;
        ("standard input".to_owned(), bytes)
    } else {
        (file.display().to_string(), fs::read(file).map_err(|error| unreadable(file, &error))?)
    };
    let text = text_file::decode(&bytes).map_err(|error| parse_failure(&name, &error))?;
    // YAML takes a CR alone for a line ending too.
    Ok((name, if text.contains('\n') { text } else { text.replace('\r', "\n") }))
}

/// Lists the manifest files of a directory by name, without hidden files such as those of editors.
fn files_in(directory: &Path) -> Result<Vec<PathBuf>, Failure> {
    let entries =
        fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut files: Vec<PathBuf> = entries.map_err(|error| unreadable(directory, &error))?;
    files.retain(|file| {
        let is_hidden = file.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        let extension = file.extension().unwrap_or_default();
        !is_hidden && EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known))
    });
    if files.is_empty() {
        let message = format!("{} has no file that ends with .yaml, .yml or .json", directory.display());
        return Err(Failure::new(
            Exit::Usage,
            message,
            "name the directory that has the manifests, or their files",
        ));
    }
    files.sort();
    Ok(files)
}

fn unreadable(path: &Path, error: &io::Error) -> Failure {
    let next = "name a file in YAML or JSON, or - for standard input";
    Failure::new(Exit::Usage, format!("cannot read {}: {error}", path.display()), next)
}

/// Splits YAML before each `---`, and leaves out empty documents unless all are empty. Empty lines before
/// each document keep its line numbers.
fn documents(text: &str) -> Vec<String> {
    let mut documents = vec![String::new()];
    for (lines_before, line) in text.split_inclusive('\n').enumerate() {
        let starts_document =
            line.strip_prefix("---").is_some_and(|rest| rest.chars().next().is_none_or(char::is_whitespace));
        match documents.last_mut() {
            Some(document) if !starts_document => document.push_str(line),
            _ => documents.push("\n".repeat(lines_before) + line),
        }
    }

    // Document markers, comments and `%` directives are not content.
    let has_content = |line: &str| {
        let rest = line.strip_prefix("---").or(line.strip_prefix("...")).unwrap_or(line).trim();
        !rest.is_empty() && !rest.starts_with(['#', '%'])
    };
    documents.retain(|document| document.lines().any(has_content));
    if documents.is_empty() { vec![String::new()] } else { documents }
}
