//! The secrets and configs that services name, and that the top of a file declares.

use capstan_client::PathOptions;

use super::{
    Converter, Project, Secret, Service, mounts, needs_version_5, no_effect, no_effect_before_version_5,
    secret_prefix, unsupported, values,
};
use crate::{
    finding::KeyResult,
    load::{Entry, Node, Value},
};

const SECRETS_DIR: &str = "/run/secrets/";

impl<'a> Converter<'a> {
    /// Finds the top-level declaration of `key` in the section `kind`: volumes, networks, secrets or configs. If it is
    /// missing, the error points at `user`, the node that refers to it.
    pub(super) fn declaration(&self, kind: &str, key: &str, user: &Node) -> KeyResult<&'a Node> {
        self.root.get(kind).and_then(|all| all.entry(key)).ok_or_else(|| {
            user.at.error(format!("{key} is not declared"), format!("add {key} to {kind} at the top level"))
        })
    }

    /// Returns the explicit name of a declared resource, and whether it is `external`, which means that the stack uses
    /// it but does not create it. An external resource without a name is named after its key.
    pub(super) fn name_and_external_flag(&self, declared: &Node) -> KeyResult<(Option<String>, bool)> {
        let external = declared.get("external");
        // The old form is `external: {name: …}`.
        let old_name = external.and_then(|external| external.get("name"));
        let is_external = old_name.is_some() || external.map_or(Ok(false), Node::flag)?;
        let name = declared.get("name").or(old_name).map(Node::string).transpose()?;
        let default_name = if is_external { Some(declared.name.clone()) } else { None };
        Ok((name.or(default_name), is_external))
    }

    /// Reads the `secrets` of a service. Adds each as a secret file to the manifest, and its value to `project`.
    pub(super) fn secrets(&self, node: &Node, service: &mut Service, project: &mut Project) {
        self.read_each(self.items_of(node, "secrets"), |item| {
            let (key, target) = self.reference(item, &["uid", "gid", "mode"])?;
            let declared = self.declaration("secrets", key, item)?;
            self.reject_other_keys(declared, &["file", "environment", "external", "name"])?;
            let (name, value) = match self.name_and_external_flag(declared)? {
                // An external secret has its value in the cluster already.
                (Some(name), true) => (name, None),
                _ => (format!("{}{key}", secret_prefix(self.name)), Some(self.content(declared)?)),
            };

            let target = target.map_or(key, |target| target.strip_prefix(SECRETS_DIR).unwrap_or(target));
            let mut options = owner(item)?;
            if let Some(mode) = item.get("mode") {
                options.mode = format!("{:04o}", values::mode(mode)?);
            }
            let is_in_other_dir = target.contains('/');
            if is_in_other_dir && self.is_classic {
                return Err(needs_version_5(item));
            }
            // Name such a file by a number instead of by its secret, because one secret may have several targets.
            let numbered_name = format!("target-{}", service.manifest.lrp.secret_files.len());
            let file_name = if is_in_other_dir { &numbered_name } else { target };
            if is_in_other_dir || options != PathOptions::default() {
                file_name.clone_into(&mut options.secret);
                let dir = if target.starts_with('/') { "" } else { SECRETS_DIR };
                service.manifest.extras.paths.insert(format!("{dir}{target}"), options);
            }
            service.manifest.lrp.secret_files.insert(file_name.to_owned(), name.clone());
            project.secrets.insert(name, Secret { value, at: declared.at.clone() });
            Ok(())
        });
    }

    /// Reads the `configs` of a service, and adds each to the manifest as a read-only file. A later one replaces an
    /// earlier one with the same path.
    pub(super) fn configs(&self, node: &Node, service: &mut Service) {
        self.read_each(self.items_of(node, "configs"), |item| {
            let (key, target) = self.reference(item, &["uid", "gid"])?;
            let declared = self.declaration("configs", key, item)?;
            self.reject_other_keys(declared, &["file", "environment", "content", "name"])?;
            let path = format!("/{}", target.unwrap_or(key).trim_start_matches('/'));

            let file_name = declared.get("file").and_then(|file| file.text().ok());
            let local_entry = file_name.and_then(|name| self.loader.disk.entry(&self.loader.path(name)).ok());
            let is_executable =
                !self.is_classic && matches!(local_entry, Some(Entry::File { mode }) if mode & 0o100 != 0);
            let mode = match item.get("mode") {
                Some(mode) => values::mode(mode)?,
                None if is_executable => 0o555,
                None => 0o444,
            };

            let files = &mut service.manifest.lrp.files;
            files.retain(|file| file.path != path);
            files.push(mounts::file(&path, self.content(declared)?, Some(mode)));
            let mut options = owner(item)?;
            "ro".clone_into(&mut options.mount);
            service.manifest.extras.paths.insert(path, options);
            Ok(())
        });
    }

    /// Returns the source and the target of an item of `secrets` or `configs`. The keys in `newer_keys` need cluster
    /// version 5, and get a note in a classic manifest.
    fn reference<'n>(&self, item: &'n Node, newer_keys: &[&str]) -> KeyResult<(&'n str, Option<&'n str>)> {
        if let Value::Text(key) = &item.value {
            return Ok((key, None));
        }
        self.read_fields(item, |key, field| match key {
            _ if self.is_classic && newer_keys.contains(&key) => Err(no_effect_before_version_5(field)),
            "source" | "target" | "mode" | "uid" | "gid" => Ok(()),
            _ => Err(unsupported(field)),
        })?;
        Ok((item.required("source")?.text()?, item.get("target").map(Node::text).transpose()?))
    }

    /// The value of a secret or config that is not external.
    fn content(&self, declared: &Node) -> KeyResult<Vec<u8>> {
        if let Some(name) = declared.get("name") {
            self.add(no_effect(name));
        }
        match ["file", "environment", "content"].map(|key| declared.get(key)) {
            [Some(file), None, None] => self.loader.read(&self.loader.path(file.text()?), &file.at),
            [None, Some(variable), None] => {
                let name = variable.text()?;
                let unset = || variable.at.error(format!("{name} is not set"), self.loader.how_to_set("it"));
                self.loader
                    .variables_at(&variable.at)
                    .get(name)
                    .map(|value| value.clone().into_bytes())
                    .ok_or_else(unset)
            }
            [None, None, Some(content)] => Ok(content.string()?.into_bytes()),
            _ => Err(declared.at.error("must have exactly one source", "give either file or environment")),
        }
    }
}

fn owner(item: &Node) -> KeyResult<PathOptions> {
    let mut options = PathOptions::default();
    options.uid = item.get("uid").map(Node::number).transpose()?;
    options.gid = item.get("gid").map(Node::number).transpose()?;
    Ok(options)
}
