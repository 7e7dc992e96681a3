//! Finds the files of a project, and turns them into one tree: parse, interpolate, merge.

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
use clap::ValueHint;

pub(super) use self::{
    disk::{Disk, Entry, LocalDisk},
    node::{Node, Value},
    step_files::StepFiles,
    variables::Variables,
};
use super::{
    deployed::ExistingData,
    finding::{Checked, Findings, Origin},
};

/// The names of a compose file, in the order of preference.
const FILE_NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

/// The flags that select a project.
#[derive(Debug, Clone, Default, clap::Args)]
pub(super) struct Selection {
    /// Compose file; each further one overrides the earlier ones [default: compose.yaml and
    /// compose.override.yaml, here or in a parent directory]
    #[arg(short = 'f', long = "file", global = true, value_name = "FILE")]
    pub(super) files: Vec<PathBuf>,
    /// Name of the project [default: name in the file, or that of its directory]
    #[arg(short, long, global = true, value_name = "NAME")]
    pub(super) project_name: Option<String>,
    /// Directory at which relative paths begin [default: that of the first file]
    #[arg(long, global = true, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub(super) project_directory: Option<PathBuf>,
    /// File with variables for interpolation; may be repeated [default: .env in the project's directory]
    #[arg(long = "env-file", global = true, value_name = "FILE")]
    pub(super) env_files: Vec<PathBuf>,
    /// Include the services of this profile; may be repeated
    #[arg(long = "profile", global = true, value_name = "NAME")]
    pub(super) profiles: Vec<String>,
    /// The services that the command names. Their profiles are active.
    #[arg(skip)]
    pub(super) named: Vec<String>,
    #[arg(skip)]
    pub(super) existing: ExistingData,
    /// Replaces the disk and the environment of this process.
    #[arg(skip)]
    pub(super) step: Option<Arc<StepFiles>>,
}

/// The surroundings of a project, and the findings about it.
pub(super) struct Loader<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) findings: &'a Findings,
    /// The environment, and after [`Self::load`] also the variables of `.env`.
    pub(super) variables: Variables,
    /// The directory at which relative paths begin.
    pub(super) dir: PathBuf,
    pub(super) existing: ExistingData,
    /// Whether a `compose` step reads the project.
    pub(super) is_step: bool,
    working_dir: PathBuf,
    expansion_left: Cell<usize>,
    imports_left: usize,
    /// The variables of included projects, by file.
    included: BTreeMap<String, Variables>,
}

/// All files of a project as one.
pub(super) struct Document {
    pub(super) name: String,
    pub(super) profiles: Vec<String>,
    pub(super) root: Node,
}

impl<'a> Loader<'a> {
    pub(super) fn new(
        disk: &'a dyn Disk,
        findings: &'a Findings,
        env: Variables,
        working_dir: &Path,
    ) -> Self {
        let (dir, expansion_left) = (working_dir.to_owned(), Cell::new(variables::EXPANDED_BYTES_MAX));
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

    /// Returns `None` after an error that leaves nothing to check.
    pub(super) fn load(&mut self, selection: &Selection) -> Option<Document> {
        self.existing.clone_from(&selection.existing);
        self.is_step = selection.step.is_some();
        let paths = self.findings.keep(self.choose_files(selection))?;
        let parse = |path: &PathBuf| {
            let file = self.shown(path);
            let text = self.read_text(path, &Origin::of_file(&file, 0));
            self.findings.keep(text.and_then(|text| Node::parse(&file, &text)))
        };
        let files: Vec<Option<Node>> = paths.iter().map(parse).collect();
        let files: Vec<Node> = files.into_iter().collect::<Option<_>>()?;
        let name = self.findings.keep(self.project_name(selection, &files))?;
        self.variables.insert(PROJECT_NAME.to_owned(), name.clone());
        let mut root = self.findings.keep(self.merged(files, &self.dir.clone(), 0))?;
        volumes_from::resolve(&mut root, self.findings);
        let mut profiles = selection.profiles.clone();
        if let Some(listed) = self.variable("COMPOSE_PROFILES").filter(|_| profiles.is_empty()) {
            profiles.extend(listed.split(',').map(|profile| profile.trim().to_owned()));
        }
        let of_named = |name: &String| root.get("services")?.get(name)?.get("profiles")?.strings().ok();
        profiles.extend(selection.named.iter().filter_map(of_named).flatten());
        Some(Document { name, profiles, root })
    }

    /// Also sets the directory of the project, and reads its variables.
    fn choose_files(&mut self, selection: &Selection) -> Checked<Vec<PathBuf>> {
        let working_dir = self.working_dir.clone();
        let given = |path: &Path| joined(&working_dir, path);
        let given_dir = selection.project_directory.as_deref().map(given);
        let mut files: Vec<PathBuf> = selection.files.iter().map(|file| given(file)).collect();
        if files.is_empty() {
            files = self.default_files(given_dir.as_deref().unwrap_or(&working_dir));
        }
        let dir_of = |files: &[PathBuf]| {
            let of_first = files.first().and_then(|first| first.parent());
            given_dir.as_deref().or(of_first).unwrap_or(&working_dir).to_owned()
        };
        self.add_defaults(selection.env_files.iter().map(|file| given(file)).collect(), &dir_of(&files))?;
        if let Some(listed) = self.variable("COMPOSE_FILE").filter(|_| selection.files.is_empty()) {
            files = listed.split(':').map(|file| given(Path::new(file))).collect();
        }
        self.dir = dir_of(&files);
        if files.is_empty() {
            let text = "there is no compose file in this directory or above it";
            return Err(Origin::of_file(FILE_NAMES[0], 0).error(
                text,
                if self.is_step {
                    "give the step a 'dir' or a 'file'; it sees only its workspace, 'files' and 'inputs'"
                } else {
                    "name the file with -f"
                },
            ));
        }
        Ok(files)
    }

    /// Adds the variables of these files, or else of `.env` in `dir`, unless they are set.
    fn add_defaults(&mut self, mut env_files: Vec<PathBuf>, dir: &Path) -> Checked {
        if env_files.is_empty() {
            env_files.extend(Some(dir.join(".env")).filter(|path| self.is_file(path)));
        }
        let mut variables = Variables::new();
        for path in env_files {
            self.read_variables(&path, &Origin::of_file(&self.shown(&path), 0), false, &mut variables)?;
        }
        variables.append(&mut self.variables);
        self.variables = variables;
        Ok(())
    }

    /// The nearest compose file, and its override file if there is one.
    fn default_files(&self, start: &Path) -> Vec<PathBuf> {
        let mut candidates = start.ancestors().flat_map(|dir| FILE_NAMES.map(|name| dir.join(name)));
        let Some(file) = candidates.find(|path| self.is_file(path)) else { return Vec::new() };
        let overrides = FILE_NAMES.map(|name| file.with_file_name(name.replace('.', ".override.")));
        [file].into_iter().chain(overrides.into_iter().find(|path| self.is_file(path))).collect()
    }

    fn project_name(&self, selection: &Selection, files: &[Node]) -> Checked<String> {
        let (name, at) = match (&selection.project_name, self.variable(PROJECT_NAME)) {
            (Some(name), _) => return checked_name(name, &Origin::of_file("--project-name", 0)),
            (None, Some(name)) => return checked_name(name, &Origin::of_file(PROJECT_NAME, 0)),
            (None, None) => match files.iter().rev().find_map(|file| file.get("name")).cloned() {
                Some(mut node) => {
                    self.interpolate(&mut node);
                    (node.string()?, node.at)
                }
                None => {
                    let name = self.dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
                    (name, Origin::of_file(&self.dir.to_string_lossy(), 0))
                }
            },
        };
        let name: String = name.to_lowercase().chars().filter(|c| is_project_char(*c)).collect();
        checked_name(name.trim_start_matches(['-', '_']), &at)
    }

    /// The variables that a key sees.
    pub(super) fn variables_at(&self, at: &Origin) -> &Variables {
        self.included.get(&*at.file).unwrap_or(&self.variables)
    }

    /// The remedy for a variable that is not set.
    pub(super) fn how_to_set(&self, name: &str) -> String {
        let place =
            if self.is_step { "'env' or 'secrets' of the step" } else { "the environment or in .env" };
        format!("set {name} in {place}")
    }

    /// An empty variable counts as not set.
    fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(super) fn is_file(&self, path: &Path) -> bool {
        matches!(self.disk.entry(path), Ok(Entry::File { .. }))
    }

    /// The absolute form of a path in a compose file.
    pub(super) fn path(&self, written: &str) -> PathBuf {
        match Path::new(written)
            .strip_prefix("~")
            .ok()
            .zip(self.variable("HOME").or(self.is_step.then_some("/~")))
        {
            Some((below, home)) => joined(Path::new(home), below),
            None => joined(&self.dir, Path::new(written)),
        }
    }

    /// A path for messages.
    pub(super) fn shown(&self, path: &Path) -> String {
        let below = path.strip_prefix(&self.working_dir).ok().filter(|below| *below != Path::new(""));
        below.unwrap_or(path).display().to_string()
    }

    pub(super) fn read(&self, path: &Path, named: &Origin) -> Checked<Vec<u8>> {
        self.disk.read(path).map_err(|error| {
            named.error(
                format!("cannot read {}: {error}", self.shown(path)),
                "create the file, or correct its path",
            )
        })
    }

    fn read_text(&self, path: &Path, named: &Origin) -> Checked<String> {
        text_file::decode(&self.read(path, named)?).map_err(|error| node::malformed(&self.shown(path), error))
    }
}

pub(super) fn checked_name(name: &str, at: &Origin) -> Checked<String> {
    if is_project_name(name) {
        return Ok(name.to_owned());
    }
    let text = "the name of a project must begin with a-z or 0-9, and may also have - and _";
    Err(at.error(text, "give another name with -p"))
}

/// Whether the context of a build is no path of this machine.
pub(super) fn is_remote(context: &str) -> bool {
    context.contains("://")
        || ["git@", "github.com/", "service:"].iter().any(|start| context.starts_with(start))
}

/// Joins two paths, and resolves `.` and `..` without the file system.
pub(crate) fn joined(base: &Path, path: &Path) -> PathBuf {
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
