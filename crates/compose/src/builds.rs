//! Makes the images of a stack on this machine: those of `build`, and those of large local paths. It uploads none
//! before all are complete.

use std::{collections::BTreeMap, path::Path, rc::Rc};

use capstan_client::{
    Client, Extended, Image,
    cluster::{ComposeProject, ImageDefaults, ImageEntry, LrpManifest},
};
use capstan_model::ingress::defaults;

use crate::{
    Error, NO_REQUEST, Observer, control,
    convert::{Build, Service},
    files,
    finding::Findings,
    image::{self, Builder, PackedImage, is_platform, stored_name, with_tag},
    load::{Selection, is_remote},
    pack::pack,
    plan::planner::{read_tag, without_digest},
    record,
    survey::Survey,
};

/// Which images `up` and `run` build.
#[derive(Debug, Clone, Copy, Default)]
pub struct BuildOptions {
    /// Also builds the services that have an image to pull.
    pub build: bool,
    pub no_build: bool,
    pub builder: Option<Builder>,
}

/// The options of `build`.
#[derive(Debug, Default)]
pub struct BuildImages {
    pub services: Vec<String>,
    pub build_arg: Vec<String>,
    pub no_cache: bool,
    pub pull: bool,
    pub builder: Option<Builder>,
}

/// Locally built images to upload, by their references in the cluster's image store.
#[derive(Default)]
pub(crate) struct Uploads(BTreeMap<Image, Rc<PackedImage>>);

/// Builds and uploads images for the next `up`. Returns the `rootfs` of each service.
pub async fn build(
    args: &BuildImages,
    selection: &Selection,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<BTreeMap<String, String>, Error> {
    let selection = Selection { named: args.services.clone(), ..selection.clone() };
    let is_classic = false;
    let project = files::read_project(&selection, is_classic, observer)?;
    for name in &args.services {
        // Fails for an unknown service.
        project.service(name)?;
    }
    let chosen = project
        .services
        .iter()
        .filter(|service| args.services.is_empty() || args.services.contains(&service.name));
    let mut builds: Vec<Build> = chosen.filter_map(|service| service.build.clone()).collect();
    if builds.is_empty() {
        observer.status("none of these services has a build");
    }

    let mut sources_by_tag = BTreeMap::new();
    for Build { recipe, tag, .. } in &mut builds {
        if !args.build_arg.is_empty() {
            sources_by_tag.insert(tag.clone(), recipe.sources()?);
        }
        recipe.flags.extend(args.build_arg.iter().map(|arg| format!("--build-arg={arg}")));
        if args.no_cache {
            recipe.flags.push("--no-cache".to_owned());
        }
        recipe.pull |= args.pull;
    }
    let mut uploads = Uploads::default();
    let built = uploads.build(&builds, args.builder, client, observer).await?;
    uploads.push(client, observer).await?;

    // Record each image built with `--build-arg`, so that `up` reuses it while its sources are unchanged.
    let record_builds = |ComposeProject { record, .. }: &mut ComposeProject| {
        for (tag, image) in &built {
            record.builds.remove(&image.repository);
            if let Some(sources) = sources_by_tag.get(tag) {
                let recorded = record.builds.entry(image.repository.clone()).or_default();
                recorded.rootfs = image.rootfs();
                recorded.sources = sources.clone();
            }
        }
    };
    let is_recorded = record::update(client, &project.name, NO_REQUEST, record_builds).await?.is_some();
    if !is_recorded && !sources_by_tag.is_empty() {
        observer.warn("before cluster version 6, only up --no-build deploys an image with --build-arg");
    }

    let mut rootfs_by_service = BTreeMap::new();
    for service in &project.services {
        if let Some(build) = &service.build
            && let Some(image) = built.get(&build.tag)
        {
            rootfs_by_service.insert(service.name.clone(), image.rootfs());
        }
    }
    control::save_images_for_next_up(&project, rootfs_by_service, client).await
}

impl Service {
    /// Whether `rootfs` is this service's image, pulled or built, pinned to any digest.
    pub(crate) fn is_own_image(&self, rootfs: &str) -> bool {
        let name = without_digest(rootfs);
        let is_built = self.build.as_ref().is_some_and(|build| name == Some(build.name.rootfs()));
        let is_pulled = name == without_digest(&self.manifest.lrp.rootfs);
        let has_digest = rootfs.contains('@');
        has_digest && (is_built || is_pulled)
    }
}

impl BuildOptions {
    /// Decides for each service with a `build` whether to reuse, pull or build its image. Then runs the builds, packs
    /// large local paths, and writes the image digests into the manifests. Returns the images to upload.
    pub(crate) async fn prepare(
        self,
        services: &mut [&mut Service],
        pull: bool,
        survey: &Survey,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<Uploads, Error> {
        let findings = Findings::default();
        let mut builds = Vec::new();
        let mut uploads = Uploads::default();
        let has_builds = services.iter().any(|service| service.build.is_some());
        let stored = if has_builds { client.images().await? } else { Vec::new() };
        let has_all_blobs = |image: &Image| {
            stored.iter().any(|entry| entry.image == image.to_string() && entry.missing.is_empty())
        };
        for service in services.iter_mut() {
            let Some(build) = service.build.clone() else { continue };

            // Reuse an image from `compose build --build-arg` while its sources are unchanged.
            if !self.build
                && !self.no_build
                && let Some(recorded) = survey.record.builds.get(&build.name.repository)
            {
                let has_same_sources = recorded.sources == build.recipe.sources()?;
                if has_same_sources
                    && let Some(Ok(image)) = Image::from_rootfs(&recorded.rootfs)
                    && image.repository == build.name.repository
                    && has_all_blobs(&image)
                {
                    service.manifest.lrp.rootfs.clone_from(&recorded.rootfs);
                    continue;
                } else if !build.is_optional {
                    observer.warn(format!(
                        "{} has changed since compose build, so this builds it without its --build-arg",
                        service.name
                    ));
                }
            }

            let builds_by_default = !build.is_optional && !self.no_build;
            if self.build || builds_by_default {
                builds.push(build);
                continue;
            }

            // The build is optional or forbidden. Prefer a pulled image, and then that of an earlier build.
            let previous_image = last_image(service, survey, &stored);
            let is_pulled = match &previous_image {
                Some(previous_image) if !pull => !previous_image.is_stored(),
                // A failed lookup counts as pulled too: the planner reports that error, unless a cell has the image.
                _ => !matches!(read_unless_built(client, service).await, Ok(None)),
            };
            if is_pulled {
                continue;
            }
            match previous_image.filter(has_all_blobs) {
                Some(previous_image) => {
                    findings.add(
                        build.at.note("keeps the image of an earlier build; up --build builds it again"),
                    );
                    service.manifest.lrp.rootfs = previous_image.rootfs();
                }
                None if self.no_build => {
                    findings.add(build.at.error(
                        "its image does not exist, and this command builds none",
                        "capstan compose build",
                    ));
                }
                None => builds.push(build),
            }
        }

        findings.report(observer)?;
        let built = uploads.build(&builds, self.builder, client, observer).await?;
        for service in services.iter_mut() {
            if let Some(image) = service.build.as_ref().and_then(|build| built.get(&build.tag)) {
                service.manifest.lrp.rootfs = image.rootfs();
                add_defaults(&mut service.manifest, &uploads.0[image])?;
            }
            uploads.add_local_paths(service)?;
        }
        Ok(uploads)
    }
}

/// Finds the most recent image of a service. It prefers the image that `pull` or `build` has recorded for the service,
/// then the one that the service runs, then one that other services run, and last a build among the `stored` images.
fn last_image(service: &Service, survey: &Survey, stored: &[ImageEntry]) -> Option<Image> {
    let lrps = survey.lrp(service.guid()).into_iter().chain(&survey.lrps);
    let mut known_rootfs: Vec<&String> = Vec::new();
    for deployed in lrps {
        known_rootfs.extend(&deployed.marker.pulled);
        known_rootfs.push(&deployed.lrp.rootfs);
        known_rootfs.extend(deployed.marker.tasks.values().map(|task| &task.rootfs));
    }
    let deployed_images = known_rootfs.into_iter().filter_map(|rootfs| Image::from_rootfs(rootfs)?.ok());
    let stored_images = stored.iter().filter_map(|entry| entry.image.parse::<Image>().ok());
    deployed_images.chain(stored_images).find(|image| service.is_own_image(&image.rootfs()))
}

/// Resolves the service's image tag to a digest with [`read_tag`]. Returns `None` if the image must be built: the build
/// is mandatory, or the registry lacks the image and the service has a build.
pub(crate) async fn read_unless_built(client: &Client, service: &Service) -> Result<Option<String>, Error> {
    if service.build.as_ref().is_some_and(|build| !build.is_optional) {
        return Ok(None);
    }
    match read_tag(client, service).await {
        Err(error) if service.build.is_some() && error.code() == Some("no_such_image") => Ok(None),
        found => Ok(Some(found?)),
    }
}

impl Uploads {
    fn add(&mut self, name: &Image, packed: Rc<PackedImage>) -> Image {
        let image = packed.named(name);
        self.0.insert(image.clone(), packed);
        image
    }

    /// Packs the large local paths of a service, and names their images in its manifest.
    fn add_local_paths(&mut self, service: &mut Service) -> Result<(), Error> {
        for (path, entries) in &service.packed {
            let name = stored_name(&format!("{}{path}", service.guid()));
            let files = pack(entries).map_err(|error| {
                let text = format!("cannot pack the files for {path}: {error}");
                Error::refused(text, "check that you can read them, and that $TMPDIR has room")
            })?;
            let image = self.add(&name, files.into());
            service.manifest.extras.paths.entry(path.clone()).or_default().image = image.to_string();
        }
        Ok(())
    }

    /// Builds each tag once, and adds the images to the uploads. Returns their references in the store, by tag.
    async fn build(
        &mut self,
        builds: &[Build],
        choice: Option<Builder>,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<BTreeMap<Image, Image>, Error> {
        let mut built = BTreeMap::new();
        let mut exported_by_id = BTreeMap::new();
        if builds.is_empty() {
            return Ok(built);
        }
        check(builds).report(observer)?;
        let cluster_platform = image::platform(client).await?;
        let builder = Builder::find(choice).await?;
        for (index, Build { tag, name, platforms, recipe, .. }) in builds.iter().enumerate() {
            if built.contains_key(tag) {
                continue;
            }
            // A second build could give another image, as with `no_cache` or a base image that has just changed.
            let is_same_build =
                |earlier: &&Build| earlier.recipe == *recipe && earlier.platforms == *platforms;
            if let Some(same) = builds[..index].iter().find(is_same_build) {
                let packed = Rc::clone(&self.0[&built[&same.tag]]);
                builder.tag(&local_name(&same.tag), &local_name(tag))?;
                built.insert(tag.clone(), self.add(name, packed));
                continue;
            }

            let platform = platforms
                .iter()
                .find(|platform| is_platform(platform, &cluster_platform))
                .or(platforms.first())
                .unwrap_or(&cluster_platform);
            let image_id = builder.build(recipe, &local_name(tag), platform, observer).await?;
            let packed = match exported_by_id.get(&image_id) {
                Some(same) => Rc::clone(same),
                None => Rc::new(builder.export(&image_id, platform)?),
            };
            exported_by_id.insert(image_id, Rc::clone(&packed));
            built.insert(tag.clone(), self.add(name, packed));
        }
        Ok(built)
    }

    pub(crate) async fn push(self, client: &Client, observer: &mut dyn Observer) -> Result<(), Error> {
        for (image, packed) in self.0 {
            packed.push(&image, client, observer).await?;
        }
        Ok(())
    }
}

/// The name of an image in the builder, where the Dockerfiles of other services may refer to it.
fn local_name(tag: &Image) -> String {
    with_tag(tag.without_digest()).to_string()
}

/// Copies `VOLUME`, `EXPOSE` and `HEALTHCHECK` of a local image into the manifest, because the cluster cannot read them
/// before the upload.
fn add_defaults(manifest: &mut Extended<LrpManifest>, image: &PackedImage) -> Result<(), Error> {
    let image_defaults =
        ImageDefaults::read(String::new(), image.config.to_string().as_bytes()).map_err(|error| {
            let text =
                format!("the image of {} has an invalid configuration: {error}", manifest.lrp.process_guid);
            Error::refused(text, "correct its Dockerfile or its base image")
        })?;
    manifest.extras.image_volumes = Some(image_defaults.volumes);
    defaults::add(&mut manifest.base, image_defaults.ports, image_defaults.has_healthcheck)
        .map_err(|error| Error::refused(error.to_string(), "add x-capstan.port to the service"))
}

/// Reports what prevents these builds: faults in their definitions, a missing context directory, or two different
/// recipes for one tag.
fn check(builds: &[Build]) -> Findings {
    let findings = Findings::default();
    for Build { at, tag, recipe, faults, .. } in builds {
        for fault in faults {
            findings.add(fault.clone());
        }
        if !is_remote(&recipe.context) && !Path::new(&recipe.context).is_dir() {
            findings.add(at.error(format!("{} is not a directory", recipe.context), "correct the context"));
        }
        if let Some(other) = builds.iter().find(|other| other.tag == *tag && other.recipe != *recipe) {
            findings.add(
                at.error(format!("{} builds {tag} in another way", other.at.key), "give each its own image"),
            );
        }
    }
    findings
}
