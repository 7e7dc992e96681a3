//! Makes the images of a project on this machine: those of `build`, and those of large local paths. It uploads none
//! before all are complete.

use std::{collections::BTreeMap, path::Path, rc::Rc};

use capstan_client::{
    Client, Extended, Image,
    cluster::{ImageDefaults, ImageEntry, LrpManifest},
};
use capstan_model::ingress::defaults;

use super::{
    control,
    convert::{Build, Service},
    finding::Findings,
    load::{Selection, is_remote},
    pack::pack,
    place::Survey,
    planner::{read_tag, without_digest},
};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    image::{self, BuilderChoice, PackedImage, is_platform, stored_name, with_tag},
    options::CallOptions,
};

#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub(super) struct BuildWishes {
    /// Also build the services that have an image to pull
    #[arg(long)]
    build: bool,
    /// Build nothing; services keep the images that were built earlier
    #[arg(long, conflicts_with = "build")]
    pub(super) no_build: bool,
    #[command(flatten)]
    builder: BuilderChoice,
}

#[derive(Debug, clap::Args)]
pub(super) struct BuildImages {
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Set an argument of the builds; may be repeated
    #[arg(long, value_name = "NAME[=VALUE]")]
    build_arg: Vec<String>,
    /// Do not use the builder's cache
    #[arg(long)]
    no_cache: bool,
    /// Read the tags of the base images again
    #[arg(long)]
    pull: bool,
    #[command(flatten)]
    builder: BuilderChoice,
}

/// Images by their references in the store.
#[derive(Default)]
pub(super) struct Uploads(BTreeMap<Image, Rc<PackedImage>>);

pub(super) async fn run(
    args: &BuildImages,
    selection: &Selection,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let selection = Selection { named: args.services.clone(), ..selection.clone() };
    let (client, project) = (options.client()?, super::read_project(&selection, false, console)?);
    args.services.iter().try_for_each(|name| project.service(name).map(drop))?;
    let chosen =
        project.services.iter().filter(|it| args.services.is_empty() || args.services.contains(&it.name));
    let mut builds: Vec<Build> = chosen.filter_map(|service| service.build.clone()).collect();
    if builds.is_empty() {
        console.note("none of these services has a build")?;
    }
    for Build { recipe, .. } in &mut builds {
        recipe.flags.extend(args.build_arg.iter().map(|arg| format!("--build-arg={arg}")));
        recipe.flags.extend(args.no_cache.then(|| "--no-cache".to_owned()));
        recipe.pull |= args.pull;
    }
    let mut uploads = Uploads::default();
    let built = uploads.build(&builds, args.builder, &client, console).await?;
    uploads.push(&client, console).await?;
    let found = project
        .services
        .iter()
        .filter_map(|it| Some((&it.name, built.get(&it.build.as_ref()?.tag)?.rootfs())));
    control::keep_for_up(&project, found.collect(), false, options, console).await
}

impl Service {
    /// Whether a `rootfs` is its image with some digest, pulled or built.
    pub(super) fn may_run(&self, rootfs: &str) -> bool {
        let name = without_digest(rootfs);
        let is_built = self.build.as_ref().is_some_and(|build| name == Some(build.name.rootfs()));
        rootfs.contains('@') && (is_built || name == without_digest(&self.manifest.lrp.rootfs))
    }
}

impl BuildWishes {
    /// Puts the digests of all images that come from this machine into the manifests.
    pub(super) async fn prepare(
        self,
        services: &mut [&mut Service],
        pull: bool,
        survey: &Survey,
        client: &Client,
        console: &mut Console,
    ) -> Result<Uploads, Failure> {
        let (findings, mut builds, mut uploads) = (Findings::default(), Vec::new(), Uploads::default());
        let has_builds = services.iter().any(|service| service.build.is_some());
        let stored = if has_builds { client.images().await? } else { Vec::new() };
        for service in services.iter_mut() {
            let Some(build) = service.build.clone() else { continue };
            if self.build || !(build.is_optional || self.no_build) {
                builds.push(build);
                continue;
            }
            let last = last_image(service, survey, &stored);
            let is_pulled = match &last {
                Some(last) if !pull => !last.is_stored(),
                // The planner reports other errors, unless a cell has the image.
                _ => !read_unless_built(client, service).await.is_ok_and(|found| found.is_none()),
            };
            let is_whole =
                |last: &Image| stored.iter().any(|it| it.image == last.to_string() && it.missing.is_empty());
            match last.filter(is_whole) {
                _ if is_pulled => {}
                Some(last) => {
                    findings.add(
                        build.at.note("keeps the image of an earlier build; up --build builds it again"),
                    );
                    service.manifest.lrp.rootfs = last.rootfs();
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
        findings.report(console)?;
        let built = uploads.build(&builds, self.builder, client, console).await?;
        for Service { build, manifest, packed, .. } in services.iter_mut().map(|service| &mut **service) {
            if let Some(image) = build.as_ref().and_then(|build| built.get(&build.tag)) {
                manifest.lrp.rootfs = image.rootfs();
                add_defaults(manifest, &uploads.0[image])?;
            }
            for (path, entries) in packed.iter() {
                let name = stored_name(&format!("{}{path}", manifest.lrp.process_guid));
                let files = pack(entries).map_err(|error| {
                    let text = format!("cannot pack the files for {path}: {error}");
                    Failure::new(
                        Exit::Refused,
                        text,
                        "check that you can read them, and that $TMPDIR has room",
                    )
                })?;
                manifest.extras.paths.entry(path.clone()).or_default().image =
                    uploads.add(&name, files.into()).to_string();
            }
        }
        Ok(uploads)
    }
}

/// What `pull` or `build` has left for a service, or else what it runs, what others run, or its newest build.
fn last_image(service: &Service, survey: &Survey, stored: &[ImageEntry]) -> Option<Image> {
    let lrps = survey.lrp(service.guid()).into_iter().chain(&survey.lrps);
    let deployed = lrps.flat_map(|it| {
        it.marker
            .pulled
            .iter()
            .chain([&it.lrp.rootfs])
            .chain(it.marker.tasks.values().map(|task| &task.rootfs))
    });
    let deployed = deployed.filter_map(|rootfs| Image::from_rootfs(rootfs)?.ok());
    let mut all = deployed.chain(stored.iter().filter_map(|entry| entry.image.parse().ok()));
    all.find(|image| service.may_run(&image.rootfs()))
}

/// As [`read_tag`], but `None` if only a build can give the image.
pub(super) async fn read_unless_built(client: &Client, service: &Service) -> Result<Option<String>, Failure> {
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

    /// Returns the references by tag.
    async fn build(
        &mut self,
        builds: &[Build],
        choice: BuilderChoice,
        client: &Client,
        console: &mut Console,
    ) -> Result<BTreeMap<Image, Image>, Failure> {
        let (mut built, mut exported) = (BTreeMap::new(), BTreeMap::new());
        if builds.is_empty() {
            return Ok(built);
        }
        check(builds).report(console)?;
        let (usual, builder) = (image::platform(client).await?, choice.find().await?);
        for Build { tag, name, platforms, recipe, .. } in builds {
            if built.contains_key(tag) {
                continue;
            }
            let platform =
                platforms.iter().find(|it| is_platform(it, &usual)).or(platforms.first()).unwrap_or(&usual);
            let id =
                builder.build(recipe, &with_tag(tag.without_digest()).to_string(), platform, console).await?;
            let packed = match exported.get(&id) {
                Some(same) => Rc::clone(same),
                None => Rc::new(builder.export(&id, platform)?),
            };
            exported.insert(id, Rc::clone(&packed));
            built.insert(tag.clone(), self.add(name, packed));
        }
        Ok(built)
    }

    pub(super) async fn push(self, client: &Client, console: &mut Console) -> Result<(), Failure> {
        for (image, packed) in self.0 {
            packed.push(&image, client, console).await?;
        }
        Ok(())
    }
}

/// The cluster cannot read `VOLUME`, `EXPOSE` and `HEALTHCHECK` before the upload.
fn add_defaults(manifest: &mut Extended<LrpManifest>, image: &PackedImage) -> Result<(), Failure> {
    let found = ImageDefaults::read(String::new(), image.config.to_string().as_bytes()).map_err(|error| {
        let text =
            format!("the image of {} has an invalid configuration: {error}", manifest.lrp.process_guid);
        Failure::new(Exit::Refused, text, "correct its Dockerfile or its base image")
    })?;
    manifest.extras.image_volumes = Some(found.volumes);
    defaults::add(&mut manifest.base, found.ports, found.has_healthcheck)
        .map_err(|error| Failure::new(Exit::Refused, error.to_string(), "add x-capstan.port to the service"))
}

fn check(builds: &[Build]) -> Findings {
    let findings = Findings::default();
    for Build { at, tag, recipe, faults, .. } in builds {
        faults.iter().for_each(|fault| findings.add(fault.clone()));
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
