//! The networks, secrets and configs that services name, and that the top of a file declares.

use std::collections::BTreeMap;

use super::{Converter, Project, Secret, Service, mounts, no_effect, secret_prefix, unsupported, values};
use crate::compose::{
    finding::Checked,
    load::{Node, Value},
};

const DEFAULT_NETWORK: &str = "default";
const SECRETS_DIR: &str = "/run/secrets/";

impl<'a> Converter<'a> {
    /// The declaration of a volume, network, secret or config.
    pub(super) fn declared(&self, kind: &str, key: &str, user: &Node) -> Checked<&'a Node> {
        self.root.get(kind).and_then(|all| all.entry(key)).ok_or_else(|| {
            user.at.error(format!("{key} is not declared"), format!("add {key} to {kind} at the top level"))
        })
    }

    /// The name that a declaration gives, and whether the project only uses what exists under that name.
    pub(super) fn given_name(&self, declared: &Node) -> Checked<(Option<String>, bool)> {
        let external = declared.get("external");
        // The old form is `external: {name: …}`.
        let old_name = external.and_then(|external| external.get("name"));
        let is_external = old_name.is_some() || external.map_or(Ok(false), Node::flag)?;
        let name = declared.get("name").or(old_name).map(Node::string).transpose()?;
        Ok((name.or_else(|| is_external.then(|| declared.name.clone())), is_external))
    }

    /// The name of the one network that all services join.
    pub(super) fn network(&self, services: &[&'a Node]) -> String {
        let mut used = BTreeMap::new();
        for service in services {
            let networks = self.entries_of(service, "networks");
            if networks.is_empty() {
                used.insert(DEFAULT_NETWORK, *service);
            }
            used.extend(networks.iter().map(|network| (network.name.as_str(), network)));
        }
        let (mut name, is_alone) = (None, used.len() == 1);
        for (key, user) in used {
            let checked = self.declared("networks", key, user).and_then(|declared| {
                self.check_network(declared)?;
                match self.given_name(declared)? {
                    (given, _) if is_alone => name = given,
                    // Joining it with all services would publish their names to other projects.
                    (_, true) => {
                        let text = "a project has one network, so an external one must be the only one";
                        return Err(declared.at.error(text, "put all services into it, or remove it"));
                    }
                    (_, false) => {
                        self.add(declared.at.note("separates no services; a project has one network"));
                    }
                }
                Ok(())
            });
            if key != DEFAULT_NETWORK || self.declared("networks", key, user).is_ok() {
                self.loader.findings.keep(checked);
            }
        }
        name.unwrap_or_else(|| self.name.to_owned())
    }

    fn check_network(&self, declared: &Node) -> Checked {
        self.fields(declared, |key, field| match key {
            "name" | "external" | "attachable" => Ok(()),
            "driver" if matches!(field.text()?, "bridge" | "overlay") => Ok(()),
            "internal" => Err(field.at.note("has no effect; containers reach all that their cell reaches")),
            "labels" | "ipam" | "enable_ipv6" | "driver_opts" => Err(no_effect(field)),
            _ => Err(unsupported(field)),
        })
    }

    pub(super) fn aliases(&self, node: &Node, service: &mut Service) {
        self.each(self.entries_of(node, "networks"), |network| {
            self.fields(network, |key, field| match key {
                "aliases" if service.is_task => Err(field.at.note("a task has no host name")),
                "aliases" => {
                    field.strings().map(|names| names.iter().for_each(|name| service.add_name(name)))
                }
                "ipv4_address" | "ipv6_address" => {
                    Err(field.at.error("containers have no fixed addresses", "call the service by its name"))
                }
                _ => Err(unsupported(field)),
            })
        });
    }

    pub(super) fn secrets(&self, node: &Node, service: &mut Service, project: &mut Project) {
        self.each(self.items_of(node, "secrets"), |item| {
            let (key, target) = self.reference(item, &["uid", "gid", "mode"])?;
            let declared = self.declared("secrets", key, item)?;
            self.only(declared, &["file", "environment", "external", "name"])?;
            let (name, value) = match self.given_name(declared)? {
                (Some(name), true) => (name, None),
                _ => (format!("{}{key}", secret_prefix(self.name)), Some(self.content(declared)?)),
            };
            let target = target.map_or(key, |target| target.strip_prefix(SECRETS_DIR).unwrap_or(target));
            if target.contains('/') {
                return Err(item
                    .at
                    .error(format!("secrets appear only in {SECRETS_DIR}"), "set target to a file name"));
            }
            service.manifest.lrp.secret_files.insert(target.to_owned(), name.clone());
            project.secrets.insert(name, Secret { value, at: declared.at.clone() });
            Ok(())
        });
    }

    pub(super) fn configs(&self, node: &Node, service: &mut Service) {
        self.each(self.items_of(node, "configs"), |item| {
            let (key, target) = self.reference(item, &["uid", "gid"])?;
            let declared = self.declared("configs", key, item)?;
            self.only(declared, &["file", "environment", "content", "name"])?;
            let path = format!("/{}", target.unwrap_or(key).trim_start_matches('/'));
            let mode = item.get("mode").map_or(Ok(0o444), values::mode)?;
            let files = &mut service.manifest.lrp.files;
            files.retain(|file| file.path != path);
            files.push(mounts::file(&path, self.content(declared)?, Some(mode)));
            Ok(())
        });
    }

    /// The source and the target of a service's secret or config.
    fn reference<'n>(&self, item: &'n Node, without_effect: &[&str]) -> Checked<(&'n str, Option<&'n str>)> {
        if let Value::Text(key) = &item.value {
            return Ok((key, None));
        }
        self.fields(item, |key, field| match key {
            _ if without_effect.contains(&key) => Err(no_effect(field)),
            "source" | "target" | "mode" => Ok(()),
            _ => Err(unsupported(field)),
        })?;
        Ok((item.required("source")?.text()?, item.get("target").map(Node::text).transpose()?))
    }

    /// The value of a secret or config that is not external.
    fn content(&self, declared: &Node) -> Checked<Vec<u8>> {
        if let Some(name) = declared.get("name") {
            self.add(no_effect(name));
        }
        match ["file", "environment", "content"].map(|key| declared.get(key)) {
            [Some(file), None, None] => self.loader.read(&self.loader.path(file.text()?), &file.at),
            [None, Some(variable), None] => {
                let name = variable.text()?;
                let unset = || {
                    variable.at.error(format!("{name} is not set"), "set it in the environment or in .env")
                };
                self.loader.variables.get(name).map(|value| value.clone().into_bytes()).ok_or_else(unset)
            }
            [None, None, Some(content)] => Ok(content.string()?.into_bytes()),
            _ => Err(declared.at.error("must have exactly one source", "give either file or environment")),
        }
    }
}
