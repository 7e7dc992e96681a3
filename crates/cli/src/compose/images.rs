//! `capstan compose build`, `pull` and `images`.

use std::collections::BTreeMap;

use capstan_client::Image;
use capstan_compose::{
    Selection,
    builds::{self, BuildImages, BuildOptions},
    control,
};

use super::{Reporter, ps};
use crate::{
    console::Console,
    failure::Failure,
    image::BuilderChoice,
    lrp::words::image,
    options::{CallOptions, Output},
    text::table::{Cell, Table},
};

#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct BuildArgs {
    /// Also build the services that have an image to pull
    #[arg(long)]
    build: bool,
    /// Build nothing; services keep the images that were built earlier
    #[arg(long, conflicts_with = "build")]
    no_build: bool,
    #[command(flatten)]
    builder: BuilderChoice,
}

#[derive(Debug, clap::Args)]
pub(super) struct Build {
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Set an argument of the builds; may be repeated
    #[arg(long, value_name = "NAME[=VALUE]")]
    build_arg: Vec<String>,
    /// Do not use the builder's cache
    #[arg(long)]
    no_cache: bool,
    /// Resolve the tags of the base images again
    #[arg(long)]
    pull: bool,
    #[command(flatten)]
    builder: BuilderChoice,
}

#[derive(Debug, clap::Args)]
pub(super) struct Pull {
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Do not print the digests
    #[arg(short, long)]
    quiet: bool,
}

#[derive(Debug, clap::Args)]
pub(super) struct List {
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Print only the references
    #[arg(short, long)]
    quiet: bool,
}

impl From<BuildArgs> for BuildOptions {
    fn from(BuildArgs { build, no_build, builder }: BuildArgs) -> Self {
        Self { build, no_build, builder: builder.builder }
    }
}

pub(super) async fn build(
    args: Build,
    selection: &Selection,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let Build { services, build_arg, no_cache, pull, builder: BuilderChoice { builder } } = args;
    let wanted = BuildImages { services, build_arg, no_cache, pull, builder };
    let built = builds::build(&wanted, selection, &options.client()?, &mut Reporter::new(console)).await?;
    let is_quiet = false;
    show(&built, is_quiet, options.output, console)
}

pub(super) async fn pull(
    args: &Pull,
    selection: &Selection,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let images =
        control::pull(&args.services, selection, &options.client()?, &mut Reporter::new(console)).await?;
    show(&images, args.quiet, options.output, console)
}

/// Prints the image of each service. `images` maps the names of services to their rootfs URLs.
fn show(
    images: &BTreeMap<String, String>,
    is_quiet: bool,
    output: Output,
    console: &mut Console,
) -> Result<(), Failure> {
    if output == Output::Json {
        return Ok(console.json(images)?);
    }
    if is_quiet {
        return Ok(());
    }
    for (name, rootfs) in images {
        console.line(format!("{name}: {}", image(rootfs).unwrap_or_default()))?;
    }
    Ok(())
}

pub(super) async fn list(
    args: &List,
    project: &str,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let services = ps::statuses(&options.client()?, project, &args.services).await?;
    let mut images = BTreeMap::new();
    for status in services {
        if let Some(Ok(image)) = Image::from_rootfs(&status.rootfs) {
            images.insert(status.service, image.to_string());
        }
    }
    let mut table = Table::new(&["SERVICE", "IMAGE"]);
    for (service, image) in &images {
        table.row([service, image].map(Cell::text));
    }
    match options.output {
        Output::Json => console.json(&images)?,
        Output::Table if args.quiet => images.values().try_for_each(|image| console.line(image))?,
        Output::Table if images.is_empty() => console.note(&format!("{project} has no services"))?,
        Output::Table => console.line(table.render(console))?,
    }
    Ok(())
}
