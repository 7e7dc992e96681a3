//! `include` and `extends` (compose-spec, `14-include.md` and `05-services.md`). Both are resolved in each file,
//! before a later file overrides it.

use std::{
    iter, mem,
    path::{Component, Path, PathBuf},
};

use super::{Loader, Node, Value, is_remote, join_normalized};
use crate::finding::{KeyLocation, KeyResult};

/// The longest chain of `include` or `extends`. It also ends cycles.
const DEPTH_MAX: usize = 16;
/// The most bytes that both read and copy. Each file can include the next one twice.
pub(super) const IMPORTED_BYTES_MAX: usize = 32 * 1024 * 1024;

impl Loader<'_> {
    /// Resolves and merges files whose relative paths begin at `dir`.
    pub(super) fn merged(&mut self, files: Vec<Node>, dir: &Path, depth: usize) -> KeyResult<Node> {
        let mut root = Node::default();
        for mut file in files {
            self.interpolate_and_rebase(&mut file, dir);
            // `extends` looks up its base in the file as written, while the loop replaces the services.
            let written = file.clone();
            for service in file.children_of("services") {
                *service = self.extended(mem::take(service), &written, dir, 0)?;
            }
            for item in file.remove("include").unwrap_or_default().items()? {
                root.merge(self.included(item, dir, depth)?);
            }
            root.merge(file);
        }
        Ok(root)
    }

    /// Loads the files of one item of `include`. An included file has its own directory, and its own defaults for
    /// variables.
    fn included(&mut self, item: &Node, dir: &Path, depth: usize) -> KeyResult<Node> {
        check_keys_and_depth(item, &["path", "project_directory", "env_file"], depth)?;
        let paths_in = |node: Option<&Node>| -> KeyResult<Vec<PathBuf>> {
            let written = node.map(Node::strings).transpose()?.unwrap_or_default();
            Ok(written.iter().map(|path| join_normalized(dir, Path::new(path))).collect())
        };
        let listed = if item.text().is_ok() { item } else { item.required("path")? };
        let paths = paths_in(Some(listed))?;
        let first_dir = paths.first().and_then(|path| path.parent()).ok_or_else(|| item.must_be("a path"))?;
        let dir = paths_in(item.get("project_directory"))?.pop().unwrap_or_else(|| first_dir.to_owned());
        let files = paths.iter().map(|path| self.import(path, &item.at)).collect::<KeyResult<_>>()?;

        // The included files see their own defaults. Store those for each file, and restore the outer variables.
        let outer_variables = self.variables.clone();
        self.add_defaults(paths_in(item.get("env_file"))?, &dir)?;
        let mut root = self.merged(files, &dir, depth + 1)?;
        let inner_variables = mem::replace(&mut self.variables, outer_variables);
        for path in &paths {
            let bytes = inner_variables.iter().map(|(name, value)| name.len() + value.len()).sum();
            self.charge(bytes, &item.at)?;
            self.included.insert(self.display_path(path), inner_variables.clone());
        }

        // An included file does not name the stack.
        root.remove("name");
        // A build without a context uses the directory of the included file.
        for build in root.children_of("services").filter_map(|service| service.entry_mut("build")) {
            if matches!(build.value, Value::Mapping(_)) && build.get("context").is_none() {
                let context = build.with_same_location("context", Value::Text(dir.display().to_string()));
                build.merge(build.with_same_location("build", Value::Mapping(vec![context])));
            }
        }
        Ok(root)
    }

    /// Resolves the `extends` of a service: merges the service over its base, which may be in another file.
    fn extended(&mut self, mut service: Node, file: &Node, dir: &Path, depth: usize) -> KeyResult<Node> {
        let Some(extends) = service.remove("extends").filter(|node| !node.is_null()) else {
            return Ok(service);
        };
        check_keys_and_depth(&extends, &["service", "file"], depth)?;
        let name = extends.text().or_else(|_| extends.required("service")?.text())?;
        // Declared here, so that `file` and `dir` can borrow them after the `match`.
        let path;
        let mut other;
        let (file, dir) = match extends.get("file") {
            None => (file, dir),
            Some(written) => {
                path = join_normalized(dir, Path::new(written.text()?));
                other = self.import(&path, &written.at)?;
                let dir = path.parent().unwrap_or(dir);
                self.interpolate_and_rebase(&mut other, dir);
                (&other, dir)
            }
        };
        let base = file.get("services").and_then(|all| all.entry(name)).ok_or_else(|| {
            extends.at.error(format!("{} has no service {name}", file.at.file), "correct the name")
        })?;
        self.charge(base.bytes(), &extends.at)?;
        let mut base = self.extended(base.clone(), file, dir, depth + 1)?;
        base.merge(service.clone());
        // Take only the merged value, so that the service keeps its own name and location.
        service.value = base.value;
        Ok(service)
    }

    /// Reads and parses a file of an `include` or `extends`, and deducts its size from the budget for imports. Errors
    /// point at `named`, the key that names the file.
    fn import(&mut self, path: &Path, named: &KeyLocation) -> KeyResult<Node> {
        let text = self.read_text(path, named)?;
        let file = Node::parse(&self.display_path(path), &text)?;
        self.charge(text.len() + file.bytes(), named).map(|()| file)
    }

    /// Deducts `bytes` from the budget for `include` and `extends`, and fails if that is used up.
    fn charge(&mut self, bytes: usize, at: &KeyLocation) -> KeyResult {
        let too_large = || at.error("include and extends add more than 32 MiB", "split the stack");
        self.imports_left = self.imports_left.checked_sub(bytes).ok_or_else(too_large)?;
        Ok(())
    }

    /// Interpolates a file, and lets its relative paths begin at the stack's directory instead of `dir`.
    fn interpolate_and_rebase(&self, file: &mut Node, dir: &Path) {
        self.interpolate(file);
        file.normalize();
        if dir == self.dir {
            return;
        }

        // `prefix` is the relative path from the stack's directory to `dir`.
        let common_depth =
            self.dir.components().zip(dir.components()).take_while(|(own, other)| own == other).count();
        let up = iter::repeat_n(Component::ParentDir, self.dir.components().count() - common_depth);
        let prefix: PathBuf =
            iter::once(Component::CurDir).chain(up).chain(dir.components().skip(common_depth)).collect();
        // Prefixes a relative path. It is the item itself in the short syntax, and its field `key` in the long one.
        let rebase = |item: &mut Node, key: &str| {
            let node = if item.text().is_ok() { Some(item) } else { item.entry_mut(key) };
            if let Some(Value::Text(path)) = node.map(|node| &mut node.value)
                && !path.starts_with(['/', '~'])
                && !is_remote(path)
            {
                *path = format!("{}/{path}", prefix.display());
            }
        };
        let is_bind = |item: &&mut Node| match item.get("type") {
            Some(kind) => kind.text() == Ok("bind"),
            None => item.text().is_ok_and(|text| text.starts_with('.')),
        };

        for service in file.children_of("services") {
            for item in service.children_of("env_file") {
                rebase(item, "path");
            }
            for item in service.children_of("volumes").filter(is_bind) {
                rebase(item, "source");
            }
            if let Some(build) = service.entry_mut("build") {
                rebase(build, "context");
                for key in ["additional_contexts", "ssh"] {
                    for item in build.children_of(key) {
                        rebase(item, "");
                    }
                }
            }
        }
        for kind in ["secrets", "configs"] {
            for declared in file.children_of(kind) {
                rebase(declared, "file");
            }
        }
    }
}

/// Fails if an `include` or `extends` is nested too deeply, or has other keys than `keys`.
fn check_keys_and_depth(node: &Node, keys: &[&str], depth: usize) -> KeyResult {
    if depth >= DEPTH_MAX {
        let text = format!("leads back to itself, or through more than {DEPTH_MAX} others");
        return Err(node.at.error(text, "remove one link of the chain"));
    }
    let unknown = node.entries().unwrap_or_default().iter().find(|entry| !keys.contains(&&*entry.name));
    unknown
        .map_or(Ok(()), |entry| Err(entry.at.error("is not a key here", format!("use {}", keys.join(", ")))))
}
