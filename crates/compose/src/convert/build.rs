//! The `build` of a service (compose-spec, `build.md`), as flags of a builder.

use std::path::Path;

use capstan_client::Image;

use super::{Converter, Service, needs_version_5, no_effect_before_version_5, unsupported, values};
use crate::{
    finding::{Finding, KeyLocation, KeyResult},
    image::{Recipe, stored_name, with_tag},
    load::{Node, is_remote, join_normalized},
};

/// An image to build for a service.
#[derive(Debug, Clone)]
pub(crate) struct Build {
    pub(crate) at: KeyLocation,
    /// The name of the result in the builder, and for other services.
    pub(crate) tag: Image,
    /// Its name in the cluster's store. It changes with the tag.
    pub(crate) name: Image,
    /// Whether the service may use an existing image with that tag instead of building one.
    pub(crate) is_optional: bool,
    pub(crate) platforms: Vec<String>,
    pub(crate) recipe: Recipe,
    /// Errors in its keys that are reported only if the image is really built.
    pub(crate) faults: Vec<Finding>,
}

/// Copies a build to each service that has none of its own, but uses the image tag that the build produces.
pub(super) fn share_by_tag(services: &mut [Service]) {
    let builds: Vec<Build> = services.iter().filter_map(|service| service.build.clone()).collect();
    for service in services.iter_mut().filter(|service| service.build.is_none()) {
        let tag = service.tag();
        service.build = builds.iter().find(|build| Some(&build.tag) == tag.as_ref()).cloned();
    }
}

pub(super) fn forbids_pull(service: &Node) -> bool {
    matches!(service.get("pull_policy").map(Node::text), Some(Ok("build" | "never")))
}

impl Service {
    fn tag(&self) -> Option<Image> {
        Image::from_rootfs(&self.manifest.lrp.rootfs)?.ok().map(with_tag)
    }
}

impl Converter<'_> {
    /// Reads `keys`, the `build` key of the service `node`. The manifest must have the service's `image` already.
    pub(super) fn build(&self, node: &Node, keys: &Node, service: &mut Service) -> KeyResult {
        let is_optional = service.tag().is_some() && !forbids_pull(node);
        if self.is_classic {
            return Err(if is_optional { no_effect_before_version_5(keys) } else { needs_version_5(keys) });
        }

        let base_name = match node.get("image") {
            Some(image) => format!("{}/{}", self.name, image.text()?),
            None => format!("{}-{}", self.name, node.name),
        };
        let name = stored_name(&base_name);
        let tag =
            service.tag().unwrap_or_else(|| with_tag(Image { registry: String::new(), ..name.clone() }));
        if !is_optional {
            service.manifest.lrp.rootfs = name.rootfs();
        }
        let written_context = keys.get("context").and_then(|field| field.text().ok()).unwrap_or(".");
        let context = self.context(written_context);
        let at = keys.at.clone();
        let recipe = Recipe { context, ..Recipe::default() };
        let mut build =
            Build { at, tag, name, is_optional, platforms: Vec::new(), recipe, faults: Vec::new() };

        let mut faults = Vec::new();
        match keys.entries() {
            Ok(fields) => {
                for field in fields.iter().filter(|field| !field.is_null() && !field.name.starts_with("x-")) {
                    if let Err(fault) = self.build_key(keys, field, &mut build) {
                        faults.push(fault);
                    }
                }
            }
            Err(fault) => faults.push(fault),
        }
        // An optional build may never run, so its errors are reported only if it does.
        for fault in faults {
            if is_optional { build.faults.push(fault) } else { self.add(fault) }
        }
        if let Some(platform) = node.get("platform").filter(|field| field.text() != Ok("")) {
            build.platforms = platform.strings()?;
        }
        service.build = Some(build);
        Ok(())
    }

    fn context(&self, written: &str) -> String {
        if is_remote(written) { written.to_owned() } else { self.loader.path(written).display().to_string() }
    }

    /// Adds `field`, one key of the `build` mapping `keys`, to the recipe. Most keys become flags of the builder.
    fn build_key(&self, keys: &Node, field: &Node, build: &mut Build) -> KeyResult {
        let Recipe { context, inline, flags, env, pull } = &mut build.recipe;
        let mut add_flag = |flag: &str, value: &str| flags.push(format!("--{flag}={value}"));
        match field.name.as_str() {
            // Only validated here. `build` has read it already.
            "context" => _ = field.text()?,
            // An empty value, as from an unset variable, counts as absent.
            _ if field.text() == Ok("") => {}
            "dockerfile" if keys.get("dockerfile_inline").is_some() => {
                return Err(field.at.error("conflicts with dockerfile_inline", "remove one of them"));
            }
            "dockerfile" if is_remote(context) => add_flag("file", field.text()?),
            "dockerfile" => {
                add_flag(
                    "file",
                    &join_normalized(Path::new(context), Path::new(field.text()?)).to_string_lossy(),
                );
            }
            "dockerfile_inline" => *inline = Some(field.string()?),
            "platforms" => build.platforms = field.strings()?,
            "pull" => *pull = field.flag()?,
            "no_cache" => add_flag("no-cache", &field.flag()?.to_string()),
            "shm_size" => add_flag("shm-size", &format!("{}m", values::mebibytes(field)?)),
            key @ ("target" | "network") => add_flag(key, field.text()?),
            key @ ("cache_from" | "cache_to") => {
                for cache in &field.strings()? {
                    add_flag(&key.replace('_', "-"), cache);
                }
            }
            "tags" => {
                for tag in &field.strings()? {
                    add_flag("tag", tag);
                }
            }
            "extra_hosts" => {
                for host in &field.strings()? {
                    add_flag("add-host", &host.replacen('=', ":", 1));
                }
            }
            key @ ("args" | "labels" | "ssh" | "additional_contexts" | "ulimits") => {
                for entry in field.entries()? {
                    match self.entry_flag(key, entry)? {
                        (flag, Some(value)) => add_flag(flag, &format!("{}={value}", entry.name)),
                        (flag, None) => add_flag(flag, &entry.name),
                    }
                }
            }
            "secrets" => {
                for item in field.items()? {
                    add_flag("secret", &self.build_secret(item, env, &mut build.faults)?);
                }
            }
            "privileged" | "provenance" | "sbom" if field.flag() == Ok(false) => {}
            _ => return Err(unsupported(field)),
        }
        Ok(())
    }

    /// The builder's flag for an entry of the mapping `key`, and the value that follows the entry's name.
    fn entry_flag(&self, key: &str, entry: &Node) -> KeyResult<(&'static str, Option<String>)> {
        if entry.name.is_empty() {
            return Err(entry.must_be("NAME=VALUE"));
        }
        Ok(match key {
            "args" if entry.is_null() => {
                ("build-arg", self.loader.variables_at(&entry.at).get(&entry.name).cloned())
            }
            "args" => ("build-arg", Some(entry.string()?)),
            "labels" if entry.is_null() => ("label", None),
            "labels" => ("label", Some(entry.string()?)),
            "ssh" if entry.is_null() => ("ssh", None),
            "ssh" => ("ssh", Some(self.context(entry.text()?))),
            "ulimits" => {
                let limit = self.ulimit(entry)?;
                ("ulimit", Some(format!("{}:{}", limit.soft, limit.hard)))
            }
            // The remaining key is `additional_contexts`.
            _ if entry.text()?.starts_with("service:") => {
                return Err(entry.at.error("cannot be a service", "use one Dockerfile with several targets"));
            }
            _ => ("build-context", Some(self.context(entry.text()?))),
        })
    }

    /// The value of `--secret` for an item of `secrets`. A secret from a variable reaches the builder through `env`.
    fn build_secret(
        &self,
        item: &Node,
        env: &mut Vec<(String, String)>,
        faults: &mut Vec<Finding>,
    ) -> KeyResult<String> {
        let mut options = item.entries().unwrap_or_default().iter();
        if let Some(unsupported_option) = options.find(|option| !matches!(&*option.name, "source" | "target"))
        {
            return Err(unsupported_option
                .at
                .error("builders do not take this", "set it in RUN --mount=type=secret"));
        }
        let key = item.get("source").unwrap_or(item).text()?;
        let id = item.get("target").map_or(Ok(key), Node::text)?;
        let declared = self.declaration("secrets", key, item)?;
        let source = match (declared.get("file"), declared.get("environment")) {
            (Some(file), None) => format!("src={}", self.loader.path(file.text()?).display()),
            (None, Some(name)) => {
                let variable = format!("CAPSTAN_BUILD_SECRET_{}", env.len());
                match self.loader.variables_at(&name.at).get(name.text()?) {
                    Some(value) => env.push((variable.clone(), value.clone())),
                    None => faults.push(name.at.error("is not set", "set it in the environment or in .env")),
                }
                format!("env={variable}")
            }
            _ => {
                let next = "give it either file or environment";
                return Err(item.at.error("a build cannot read this secret", next));
            }
        };
        if id.contains(',') || source.contains(',') {
            return Err(item.at.error("builders take no comma in its name or path", "rename it"));
        }
        Ok(format!("id={id},{source}"))
    }
}
