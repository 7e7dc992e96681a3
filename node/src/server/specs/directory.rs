//! Reads a directory of request specs.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
};

use capstan_formats::{
    spec,
    spec::{SpecFile, SpecFiles},
    text_file::{self, ParseError},
};
use capstan_model::requests::{
    spec::{Finding, Specs},
    spec_store::{FILES_MAX, VERSION_BYTES_MAX},
};

/// Why a directory of request specs cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum SpecsDirError {
    #[error(transparent)]
    Unreadable(#[from] UnreadableDirectory),
    /// A spec is wrong, or a file cannot be read. Has all findings, warnings too.
    #[error("the request specs have errors:{}", listed(.0))]
    Wrong(Vec<Finding>),
}

/// The I/O error for a directory of request specs that cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {}: {source}", path.display())]
pub struct UnreadableDirectory {
    pub path: PathBuf,
    pub source: io::Error,
}

fn listed(findings: &[Finding]) -> String {
    findings.iter().map(|finding| format!("\n  {finding}")).collect()
}

/// The request specs loaded from a directory, with their source files.
#[derive(Debug)]
pub struct SpecsDir {
    pub specs: Specs,
    /// The files: path within the directory, and text; sorted by path.
    pub files: Vec<(String, String)>,
    /// Files whose names are not those of specs.
    pub passed_over: Vec<String>,
    /// The reason that the `*.yml` files were left out; `None` if they were not.
    pub left_out: Option<String>,
}

/// Loads the specs of a directory.
///
/// Version 0.1.0 read no `*.yml`. A node that started with a wrong one still starts, without these files.
///
/// # Errors
/// Something cannot be read, or a spec is wrong: then none is loaded.
pub fn load(directory: &Path) -> Result<SpecsDir, SpecsDirError> {
    let SpecFiles { mut files, passed_over } = read(directory)?;
    let (specs, left_out) = match check(&files) {
        Ok(specs) => (specs, None),
        Err(findings) => {
            files.retain(|(path, _)| !path.to_ascii_lowercase().ends_with(".yml"));
            let Ok(specs) = check(&files) else { return Err(SpecsDirError::Wrong(findings)) };
            let first_error = findings.into_iter().find(Finding::is_error);
            let reason = |error| format!("ignoring the *.yml files, because they have errors: {error}");
            (specs, first_error.map(reason))
        }
    };
    let files = files.into_iter().filter_map(|(path, text)| Some((path, text.ok()?))).collect();
    Ok(SpecsDir { specs, files, passed_over, left_out })
}

fn check(files: &[SpecFile]) -> Result<Specs, Vec<Finding>> {
    let texts = files.iter().map(|(path, text)| (path, text.as_ref().map_err(Clone::clone)));
    spec::lint_accepted(texts).into_specs()
}

/// Reads every file below `directory` whose name ends in `.yaml` or `.yml`, in any case, hidden ones too. As
/// in Spin Cycle, it follows links to files but not to directories. The files are named by their path within the
/// directory, and sorted by it. A file that cannot be read, is not text or is too large has the reason in the
/// place of its text. Files that steps name are read too. `directory` may also be one spec.
///
/// # Errors
/// A directory cannot be read.
pub fn read(directory: &Path) -> Result<SpecFiles, UnreadableDirectory> {
    let mut spec_files = SpecFiles::default();
    let root = if directory.is_file()
        && let Some(parent) = directory.parent()
        && let Some(name) = directory.file_name()
    {
        spec_files.files.push((name.display().to_string(), read_text(directory)));
        parent
    } else {
        collect(directory, Path::new(""), &mut spec_files)?;
        directory
    };
    add_data_files(root, &mut spec_files)?;
    spec_files.files.sort();
    spec_files.passed_over.sort();
    Ok(spec_files)
}

/// Adds to `spec_files` the data files below `root` that specs in the steps format name, and the contents of the
/// directories that they name. Skips missing files, which the linter reports.
fn add_data_files(root: &Path, spec_files: &mut SpecFiles) -> Result<(), UnreadableDirectory> {
    let texts = spec_files.files.iter().filter_map(|(path, text)| Some((path, text.as_ref().ok()?)));
    let mut pending: BTreeSet<String> =
        texts.flat_map(|(path, text)| spec::steps::data_paths(path, text)).collect();
    let mut seen_paths: BTreeSet<String> = spec_files.files.iter().map(|(path, _)| path.clone()).collect();
    let canonical_root = root
        .join(".")
        .canonicalize()
        .map_err(|source| UnreadableDirectory { path: root.to_owned(), source })?;

    while let Some(relative) = pending.pop_first() {
        let path = root.join(&relative);
        let failed = |source| UnreadableDirectory { path: path.clone(), source };
        let Ok(canonical) = path.canonicalize() else { continue };
        if seen_paths.len() > FILES_MAX {
            return Err(failed(io::Error::other(format!("the specs name more than {FILES_MAX} files"))));
        }
        let is_new = seen_paths.insert(relative.clone());
        if !is_new {
            continue;
        }

        if !canonical.starts_with(&canonical_root) {
            spec_files.files.push((
                relative,
                Err(ParseError {
                    at: None,
                    reason: "it is a link that leaves the directory; copy the file instead".to_owned(),
                }),
            ));
        } else if canonical.is_dir() {
            for entry in fs::read_dir(&path).map_err(failed)? {
                let name = entry.map_err(failed)?.file_name().display().to_string();
                // Editors and interpreters leave such files.
                let is_leftover = name.starts_with('.') || name == "__pycache__";
                if !is_leftover {
                    pending.insert(format!("{relative}/{name}"));
                }
            }
        } else {
            spec_files.files.push((relative, read_text(&path)));
        }
    }
    spec_files.passed_over.retain(|path| !seen_paths.contains(path));
    Ok(())
}

/// Reads the specs below `directory` recursively into `spec_files`, and lists other visible files as passed over.
/// `within` is the path of `directory` relative to the root of the specs.
fn collect(directory: &Path, within: &Path, spec_files: &mut SpecFiles) -> Result<(), UnreadableDirectory> {
    let failed = |path: &Path, source| UnreadableDirectory { path: path.to_owned(), source };
    // Kubernetes mounts a volume with its files in a directory, a link `..data` to that directory, and links to
    // each file.
    let kubernetes_data = directory.join("..data").canonicalize().ok().filter(|data| {
        let directory = directory.canonicalize().ok();
        data.is_dir() && directory.is_some_and(|directory| data.parent() == Some(&directory))
    });
    if let Some(data) = &kubernetes_data {
        collect(data, within, spec_files)?;
    }

    for entry in fs::read_dir(directory).map_err(|source| failed(directory, source))? {
        let entry = entry.map_err(|source| failed(directory, source))?;
        let path = entry.path();
        let name = entry.file_name();
        let file_type = entry.file_type().map_err(|source| failed(&path, source))?;
        let is_volume_internal = file_type.is_symlink() || name.as_encoded_bytes().starts_with(b"..");
        if kubernetes_data.is_some() && is_volume_internal {
            continue;
        }

        let relative = within.join(&name);
        let relative_name = relative.display().to_string();
        if file_type.is_dir() {
            collect(&path, &relative, spec_files)?;
        } else if path.is_dir() {
            if !is_hidden(&relative) {
                spec_files.passed_over.push(format!("{relative_name} (a link to a directory)"));
            }
        } else if is_spec(&name) {
            spec_files.files.push((relative_name, read_text(&path)));
        } else if !is_hidden(&relative) {
            spec_files.passed_over.push(relative_name);
        }
    }
    Ok(())
}

/// Reads a file to its end. Pipes and devices may have no end, so they are not opened.
fn read_text(path: &Path) -> Result<String, ParseError> {
    let bytes = read_bytes(path);
    let bytes = bytes.map_err(|error| ParseError { at: None, reason: format!("cannot be read: {error}") })?;
    text_file::decode(&bytes)
}

fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let bytes_max = VERSION_BYTES_MAX as u64;
    if metadata.len() > bytes_max {
        return Err(io::Error::other(format!("it has {} bytes; the most is {bytes_max}", metadata.len())));
    }
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Whether a file is a spec by its name. macOS leaves `._a.yaml` beside `a.yaml`, and Emacs `.#a.yaml`.
fn is_spec(name: &OsStr) -> bool {
    let name = name.as_encoded_bytes().to_ascii_lowercase();
    let is_yaml = name.ends_with(b".yaml") || name.ends_with(b".yml");
    is_yaml && !name.starts_with(b"._") && !name.starts_with(b".#")
}

/// Whether a file, or a directory it is in, is hidden.
fn is_hidden(path: &Path) -> bool {
    path.iter().any(|name| name.as_encoded_bytes().starts_with(b"."))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPEC: &str = "sequences:\n  NAME:\n    request: true\n    args: {}\n    nodes:\n      one:\n        category: job\n        type: noop\n        args: []\n        sets: []\n        deps: []\n";

    #[test]
    fn files_are_found_in_every_folder_and_others_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("more")).unwrap();
        fs::write(directory.path().join("a.yaml"), SPEC.replace("NAME", "first")).unwrap();
        fs::write(directory.path().join("more/b.YAML"), SPEC.replace("NAME", "second")).unwrap();
        fs::write(directory.path().join("c.Yml"), SPEC.replace("NAME", "third")).unwrap();
        fs::write(directory.path().join("more/._b.YAML"), b"\0\x05").unwrap();
        std::os::unix::fs::symlink("me@here.1:2", directory.path().join(".#a.yaml")).unwrap();
        std::os::unix::fs::symlink(directory.path(), directory.path().join("circle")).unwrap();
        std::os::unix::fs::symlink("more", directory.path().join(".hidden")).unwrap();
        fs::write(directory.path().join("README.md"), "no spec").unwrap();
        fs::write(directory.path().join("more/.yaml"), SPEC.replace("NAME", "hidden")).unwrap();
        fs::write(directory.path().join("text"), SPEC.replace("NAME", "linked")).unwrap();
        std::os::unix::fs::symlink("text", directory.path().join("link.yaml")).unwrap();
        std::os::unix::fs::symlink("more", directory.path().join("folder.yaml")).unwrap();
        let loaded = load(directory.path()).unwrap();
        let names: Vec<_> = loaded.specs.sequences().map(|sequence| &*sequence.name).collect();
        assert_eq!(names, ["first", "hidden", "linked", "second", "third"]);
        let passed_over =
            ["README.md", "circle (a link to a directory)", "folder.yaml (a link to a directory)", "text"];
        assert_eq!(loaded.passed_over, passed_over);
    }

    #[test]
    fn a_volume_of_kubernetes_has_each_file_once() {
        let directory = tempfile::tempdir().unwrap();
        let mounted = directory.path().join("mounted");
        let version = "..2026_12_18";
        fs::create_dir_all(mounted.join(version).join("more")).unwrap();
        fs::write(mounted.join(version).join("a.yaml"), SPEC.replace("NAME", "first")).unwrap();
        fs::write(mounted.join(version).join("more/b.yaml"), SPEC.replace("NAME", "second")).unwrap();
        for (to, link) in [(version, "..data"), ("..data/a.yaml", "a.yaml"), ("..data/more", "more")] {
            std::os::unix::fs::symlink(to, mounted.join(link)).unwrap();
        }
        for (root, paths) in [
            (&*mounted, ["a.yaml", "more/b.yaml"]),
            (directory.path(), ["mounted/a.yaml", "mounted/more/b.yaml"]),
        ] {
            let loaded = load(root).unwrap();
            assert_eq!(loaded.files.iter().map(|(path, _)| path).collect::<Vec<_>>(), paths);
            assert_eq!(loaded.passed_over, [""; 0]);
        }
    }

    #[test]
    fn wrong_yml_files_are_left_out_and_wrong_yaml_files_are_errors() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("a.yaml"), SPEC.replace("NAME", "first")).unwrap();
        fs::write(directory.path().join("old.yml"), SPEC.replace("NAME", "first")).unwrap();
        let loaded = load(directory.path()).unwrap();
        let left_out = loaded.left_out.unwrap();
        assert!(left_out.contains("old.yml:2:3: sequence 'first' is already defined"), "{left_out}");
        assert_eq!(loaded.files.len(), 1);
        fs::write(directory.path().join("a.yaml"), "sequences: [").unwrap();
        assert!(load(directory.path()).is_err());
    }

    #[test]
    fn a_file_that_cannot_be_read_is_a_finding() {
        let directory = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("nowhere", directory.path().join("broken.yaml")).unwrap();
        fs::write(directory.path().join("bytes.yaml"), b"a: \xff").unwrap();
        // Reading either of them would never end.
        std::os::unix::fs::symlink("/dev/zero", directory.path().join("device.yaml")).unwrap();
        nix::unistd::mkfifo(&directory.path().join("pipe.yaml"), nix::sys::stat::Mode::S_IRUSR).unwrap();
        let large = fs::File::create(directory.path().join("large.yaml")).unwrap();
        large.set_len(VERSION_BYTES_MAX as u64 + 1).unwrap();
        let Err(SpecsDirError::Wrong(findings)) = load(directory.path()) else { panic!("it was loaded") };
        let files: Vec<_> =
            findings.iter().map(|finding| (&*finding.file, finding.message.as_str())).collect();
        let expected = [
            ("broken.yaml", "No such file"),
            ("bytes.yaml", "byte 0xff"),
            ("device.yaml", "not a regular file"),
            ("large.yaml", "has 4194305 bytes; the most is 4194304"),
            ("pipe.yaml", "not a regular file"),
        ];
        assert_eq!(files.len(), expected.len(), "{files:?}");
        for ((file, message), (name, reason)) in files.into_iter().zip(expected) {
            assert!(file == name && message.contains(reason), "{file}: {message}");
        }
    }

    #[test]
    fn a_wrong_file_is_named_within_the_directory() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("more")).unwrap();
        fs::write(directory.path().join("more/bad.yaml"), "sequences: [").unwrap();
        let error = load(directory.path()).unwrap_err().to_string();
        assert!(error.contains("\n  more/bad.yaml"), "{error}");
    }

    #[test]
    fn a_missing_directory_is_named() {
        let error = load(Path::new("/no/such")).unwrap_err().to_string();
        assert!(error.contains("cannot read /no/such"), "{error}");
    }
}
