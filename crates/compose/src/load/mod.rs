//! Finds the files of a stack, and turns them into one tree: parse, interpolate, merge.

mod disk;
mod imports;
mod node;
mod step_files;
mod variables;
mod volumes_from;

use std::{
    cell::Cell,
    collections::BTreeMap,
    path::{Component, Path, PathBuf},
    sync::Arc,
};

use capstan_formats::text_file;
use capstan_model::requests::steps::{is_project_char, is_project_name};

pub(crate) use self::{
    disk::{Disk, Entry, LocalDisk},
    node::{Node, Value},
    step_files::StepFiles,
    variables::Variables,
};
use super::{
    finding::{Findings, KeyLocation, KeyResult},
    record::ExistingData,
};

/// The names of a compose file, in the order of preference.
const FILE_NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

/// Selects a stack, as the global flags of `docker compose` do.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    pub files: Vec<PathBuf>,
    pub project_name: Option<String>,
    pub project_directory: Option<PathBuf>,
    pub env_files: Vec<PathBuf>,
    pub profiles: Vec<String>,
    /// The services that the command names. Their profiles are active.
    pub(crate) named: Vec<String>,
    pub(crate) existing: ExistingData,
    /// Replaces the disk and the environment of this process.
    pub(crate) step: Option<Arc<StepFiles>>,
    /// So do these files, by their absolute paths.
    pub(crate) in_memory: Option<BTreeMap<PathBuf, Vec<u8>>>,
}

impl Selection {
    /// A stack that has only this compose file, and no variables.
    pub fn of_text(name: &str, text: &str) -> Self {
        let files = BTreeMap::from([(Path::new("/").join(FILE_NAMES[0]), text.into())]);
        Self { project_name: Some(name.to_owned()), in_memory: Some(files), ..Self::default() }
    }
}

/// Loads the files of a compose stack, and collects notes and errors about them.
pub(crate) struct Loader<'a> {
    pub(crate) disk: &'a dyn Disk,
    pub(crate) findings: &'a Findings,
    /// The environment, and after [`Self::load`] also the variables of `.env`.
    pub(crate) variables: Variables,
    /// The directory at which relative paths begin.
    pub(crate) dir: PathBuf,
    pub(crate) existing: ExistingData,
    /// Whether a `compose` step reads the stack.
    pub(crate) is_step: bool,
    working_dir: PathBuf,
    expansion_left: Cell<usize>,
    imports_left: usize,
    /// The variables of each included file.
    included: BTreeMap<String, Variables>,
}

/// The compose files of a stack, interpolated and merged into one YAML tree.
pub(crate) struct Document {
    pub(crate) name: String,
    pub(crate) profiles: Vec<String>,
    pub(crate) root: Node,
}

impl<'a> Loader<'a> {
    pub(crate) fn new(
        disk: &'a dyn Disk,
        findings: &'a Findings,
        env: Variables,
        working_dir: &Path,
    ) -> Self {
        let dir = working_dir.to_owned();
        let expansion_left = Cell::new(variables::EXPANDED_BYTES_MAX);
        Self {
            disk,
            findings,
            variables: env,
            working_dir: dir.clone(),
            existing: ExistingData::default(),
            is_step: false,
            dir,
            expansion_left,
            imports_left: imports::IMPORTED_BYTES_MAX,
            included: BTreeMap::new(),
        }
    }

    /// Reads, interpolates and merges the selected files. Returns `None` after an error that leaves nothing to check.
    pub(crate) fn load(&mut self, selection: &Selection) -> Option<Document> {
        self.existing.clone_from(&selection.existing);
        self.is_step = selection.step.is_some();
        let paths = self.findings.ok_or_record(self.choose_files(selection))?;
        let parse = |path: &PathBuf| {
            let file = self.display_path(path);
            let text = self.read_text(path, &KeyLocation::of_file(&file, 0));
            self.findings.ok_or_record(text.and_then(|text| Node::parse(&file, &text)))
        };
        // Parse all files before giving up, so that each one reports its error.
        let parsed: Vec<Option<Node>> = paths.iter().map(parse).collect();
        let files: Vec<Node> = parsed.into_iter().collect::<Option<_>>()?;

        let name = self.findings.ok_or_record(self.project_name(selection, &files))?;
        self.variables.insert(PROJECT_NAME.to_owned(), name.clone());
        let mut root = self.findings.ok_or_record(self.merged(files, &self.dir.clone(), 0))?;
        volumes_from::resolve(&mut root, self.findings);

        let mut profiles = selection.profiles.clone();
        if profiles.is_empty()
            && let Some(listed) = self.variable("COMPOSE_PROFILES")
        {
            profiles.extend(listed.split(',').map(|profile| profile.trim().to_owned()));
        }
        let profiles_of = |name: &String| root.get("services")?.get(name)?.get("profiles")?.strings().ok();
        profiles.extend(selection.named.iter().filter_map(profiles_of).flatten());
        Some(Document { name, profiles, root })
    }

    /// Whether the selection names a file, or there is a default one. It reads no file that may be a pipe.
    pub(crate) fn has_file(mut self, selection: &Selection) -> bool {
        let dir = join_normalized(
            &self.working_dir,
            selection.project_directory.as_deref().unwrap_or(Path::new("")),
        );
        let names_a_file = !selection.files.is_empty() || !selection.env_files.is_empty();
        if names_a_file || !self.default_files(&dir).is_empty() {
            return true;
        }

        // `.env` may set COMPOSE_FILE. A broken one counts as a file, so that loading reports the error.
        let has_broken_env_file = self.add_defaults(Vec::new(), &dir).is_err();
        has_broken_env_file || self.variable("COMPOSE_FILE").is_some()
    }

    /// The commit that is checked out; see gitrepository-layout(5). A step has no git, so this reads its files.
    pub(crate) fn commit(&self) -> Option<String> {
        let read =
            |path: PathBuf| Some(String::from_utf8(self.disk.read(&path).ok()?).ok()?.trim().to_owned());
        let worktree = self.dir.ancestors().find(|dir| self.disk.entry(&dir.join(".git")).is_ok())?;
        // In a linked worktree or a submodule, `.git` is a file that names the git directory.
        let linked_dir =
            read(worktree.join(".git")).and_then(|text| Some(PathBuf::from(text.strip_prefix("gitdir: ")?)));
        let git_dir = join_normalized(worktree, linked_dir.as_deref().unwrap_or(Path::new(".git")));

        let head = read(git_dir.join("HEAD"))?;
        let common_dir =
            join_normalized(&git_dir, read(git_dir.join("commondir")).unwrap_or_default().as_ref());
        let read_packed_ref = |name: &str| {
            read(common_dir.join("packed-refs"))?
                .lines()
                .find_map(|line| Some(line.strip_suffix(name)?.trim().to_owned()))
        };
        let commit = match head.strip_prefix("ref: ") {
            Some(name) => read(common_dir.join(name)).or_else(|| read_packed_ref(name))?,
            None => head,
        };
        let is_hash = matches!(commit.len(), 40 | 64) && commit.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_hash.then_some(commit)
    }

    /// Returns the paths of the compose files. Also sets the directory of the stack, and reads its variables.
    fn choose_files(&mut self, selection: &Selection) -> KeyResult<Vec<PathBuf>> {
        let working_dir = self.working_dir.clone();
        let absolute = |path: &Path| join_normalized(&working_dir, path);
        let given_dir = selection.project_directory.as_deref().map(absolute);
        let mut files: Vec<PathBuf> = selection.files.iter().map(|file| absolute(file)).collect();
        if files.is_empty() {
            files = self.default_files(given_dir.as_deref().unwrap_or(&working_dir));
        }
        let dir_of = |files: &[PathBuf]| {
            let first_dir = files.first().and_then(|first| first.parent());
            given_dir.as_deref().or(first_dir).unwrap_or(&working_dir).to_owned()
        };

        // Read the variables first, because they may set COMPOSE_FILE.
        let env_files = selection.env_files.iter().map(|file| absolute(file)).collect();
        self.add_defaults(env_files, &dir_of(&files))?;
        if selection.files.is_empty()
            && let Some(listed) = self.variable("COMPOSE_FILE")
        {
            files = listed.split(':').map(|file| absolute(Path::new(file))).collect();
        }
        self.dir = dir_of(&files);
        if files.is_empty() {
            let text = "there is no compose file in this directory or above it";
            let next = if self.is_step {
                "give the step a 'dir' or a 'file'; it sees only its workspace, 'files' and 'inputs'"
            } else {
                "name the file with -f; -p names a deployed stack"
            };
            return Err(KeyLocation::of_file(FILE_NAMES[0], 0).error(text, next));
        }
        Ok(files)
    }

    /// Adds the variables of these files, or else of `.env` in `dir`, unless they are set.
    fn add_defaults(&mut self, mut env_files: Vec<PathBuf>, dir: &Path) -> KeyResult {
        let default_file = dir.join(".env");
        if env_files.is_empty() && self.is_file(&default_file) {
            env_files.push(default_file);
        }
        let mut variables = Variables::new();
        for path in env_files {
            let is_raw = false;
            self.read_variables(
                &path,
                &KeyLocation::of_file(&self.display_path(&path), 0),
                is_raw,
                &mut variables,
            )?;
        }
        // Variables that are already set override those of the files.
        variables.append(&mut self.variables);
        self.variables = variables;
        Ok(())
    }

    /// Finds the compose file in `start` or its nearest ancestor. Returns it with its override file, if there is one.
    fn default_files(&self, start: &Path) -> Vec<PathBuf> {
        let mut candidates = start.ancestors().flat_map(|dir| FILE_NAMES.map(|name| dir.join(name)));
        let Some(file) = candidates.find(|path| self.is_file(path)) else { return Vec::new() };
        let overrides = FILE_NAMES.map(|name| file.with_file_name(name.replace('.', ".override.")));
        match overrides.into_iter().find(|path| self.is_file(path)) {
            Some(override_file) => vec![file, override_file],
            None => vec![file],
        }
    }

    /// Takes the stack's name from the flag, the variable, the last `name` key or the directory, in that order. The
    /// first two must be valid as they are. The others are lowercased and stripped of invalid characters.
    fn project_name(&self, selection: &Selection, files: &[Node]) -> KeyResult<String> {
        let (name, at) = match (&selection.project_name, self.variable(PROJECT_NAME)) {
            (Some(name), _) => return checked_name(name, &KeyLocation::of_file("--project-name", 0)),
            (None, Some(name)) => return checked_name(name, &KeyLocation::of_file(PROJECT_NAME, 0)),
            (None, None) => match files.iter().rev().find_map(|file| file.get("name")).cloned() {
                Some(mut node) => {
                    self.interpolate(&mut node);
                    (node.string()?, node.at)
                }
                None => {
                    let name = self.dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
                    (name, KeyLocation::of_file(&self.dir.to_string_lossy(), 0))
                }
            },
        };
        let name: String = name.to_lowercase().chars().filter(|c| is_project_char(*c)).collect();
        checked_name(name.trim_start_matches(['-', '_']), &at)
    }

    /// The variables that a key sees.
    pub(crate) fn variables_at(&self, at: &KeyLocation) -> &Variables {
        self.included.get(&*at.file).unwrap_or(&self.variables)
    }

    /// The remedy for a variable that is not set.
    pub(crate) fn how_to_set(&self, name: &str) -> String {
        let place =
            if self.is_step { "'env' or 'secrets' of the step" } else { "the environment or in .env" };
        format!("set {name} in {place}")
    }

    /// Returns the value of a variable. An empty one counts as not set.
    fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(crate) fn is_file(&self, path: &Path) -> bool {
        matches!(self.disk.entry(path), Ok(Entry::File { .. }))
    }

    /// Resolves a path from a compose file against the stack's directory, and expands a leading `~`. A step without
    /// `HOME` uses `/~` as its home directory.
    pub(crate) fn path(&self, written: &str) -> PathBuf {
        let default_home = if self.is_step { Some("/~") } else { None };
        let home = self.variable("HOME").or(default_home);
        if let Some(home) = home
            && let Ok(below) = Path::new(written).strip_prefix("~")
        {
            return join_normalized(Path::new(home), below);
        }
        join_normalized(&self.dir, Path::new(written))
    }

    /// A path for messages.
    pub(crate) fn display_path(&self, path: &Path) -> String {
        let below = path.strip_prefix(&self.working_dir).ok().filter(|below| *below != Path::new(""));
        below.unwrap_or(path).display().to_string()
    }

    pub(crate) fn read(&self, path: &Path, named: &KeyLocation) -> KeyResult<Vec<u8>> {
        self.disk.read(path).map_err(|error| {
            named.error(
                format!("cannot read {}: {error}", self.display_path(path)),
                "create the file, or correct its path",
            )
        })
    }

    fn read_text(&self, path: &Path, named: &KeyLocation) -> KeyResult<String> {
        text_file::decode(&self.read(path, named)?)
            .map_err(|error| node::malformed(&self.display_path(path), error))
    }
}

pub(crate) fn checked_name(name: &str, at: &KeyLocation) -> KeyResult<String> {
    if is_project_name(name) {
        return Ok(name.to_owned());
    }
    let text = "the name of a stack must begin with a-z or 0-9, and may also have - and _";
    Err(at.error(text, "give another name with -p"))
}

/// Whether the context of a build is not a path on this machine.
pub(crate) fn is_remote(context: &str) -> bool {
    context.contains("://")
        || ["git@", "github.com/", "service:"].iter().any(|start| context.starts_with(start))
}

/// Joins two paths, and resolves `.` and `..` without the file system.
pub(crate) fn join_normalized(base: &Path, path: &Path) -> PathBuf {
    let mut joined = PathBuf::new();
    for component in base.join(path).components() {
        if component == Component::ParentDir {
            joined.pop();
        } else {
            joined.push(component);
        }
    }
    joined
}
