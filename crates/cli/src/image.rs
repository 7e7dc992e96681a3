//! `capstan image`: the images in the cluster's own store.

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use capstan_client::{
    Client, Image,
    words::{ago, size},
};
use capstan_compose::image::{Builder, PackedImage, platform, read_stream, stored_name, with_tag};
use clap::builder::{PossibleValuesParser, TypedValueParser};

use crate::{
    CallOptions,
    compose::Reporter,
    console::Console,
    failure::{Exit, Failure},
    options::Output,
    text::table::{Cell, Table},
};

#[derive(Debug, clap::Subcommand)]
pub enum ImageCommand {
    /// Upload an image of docker, podman or buildah, or an archive, and print its reference
    Push(Push),
    /// List the images and their users
    Ls,
    /// Delete an image that nothing uses
    Rm {
        /// Its reference, or a name for all images with that name
        image: String,
    },
}

#[derive(Debug, clap::Args)]
pub struct Push {
    /// Name of the image, such as web:1.8; the cluster stores it without registry and tag
    image: Image,
    /// Read this archive of docker save or of an OCI layout instead; - is standard input
    #[arg(long, value_name = "FILE")]
    archive: Option<PathBuf>,
    /// Platform of the nodes that will run it, such as linux/arm64 [default: that of the servers]
    #[arg(long)]
    platform: Option<String>,
    #[command(flatten)]
    builder: BuilderChoice,
}

#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct BuilderChoice {
    /// Program that builds and keeps your images [default: the first of these that works]
    #[arg(long, env = "CAPSTAN_BUILDER", value_name = "PROGRAM", value_parser = builder_parser())]
    pub(crate) builder: Option<Builder>,
}

fn builder_parser() -> impl TypedValueParser<Value = Builder> {
    PossibleValuesParser::new(Builder::ALL.map(Builder::name)).try_map(|name| {
        Builder::ALL.into_iter().find(|builder| builder.name() == name).ok_or("it is no builder")
    })
}

pub(crate) async fn run(
    command: ImageCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let is_json = options.output == Output::Json;
    match command {
        ImageCommand::Push(push) => {
            let packed = push.pack(&platform(&client).await?, console).await?;
            let name = stored_name(&push.image.repository);
            let entry = packed.push(&name, &client, &mut Reporter::new(console)).await?;
            if is_json { console.json(&entry)? } else { console.line(entry.image)? }
        }
        ImageCommand::Ls if is_json => console.json(&client.images().await?)?,
        ImageCommand::Ls => list(&client, console).await?,
        ImageCommand::Rm { image } => {
            let removed = remove(&image, &client, console).await?;
            if is_json {
                console.json(&removed)?;
            }
        }
    }
    Ok(())
}

impl Push {
    /// Packs the image for upload: exports it from the local builder or, with `--archive`, reads that archive and
    /// checks its platform.
    async fn pack(&self, default_platform: &str, console: &mut Console) -> Result<PackedImage, Failure> {
        let platform = self.platform.as_deref().unwrap_or(default_platform);
        let Some(path) = &self.archive else {
            // Add a tag unless this is an image id: for a bare name, Docker would save all tags.
            let is_id = self.image.repository.len() >= 12
                && self.image.repository.bytes().all(|b| b.is_ascii_hexdigit());
            let image = if is_id { self.image.clone() } else { with_tag(self.image.clone()) };
            return Ok(Builder::find(self.builder.builder).await?.export(&image.to_string(), platform)?);
        };

        let is_stdin = path == Path::new("-");
        let packed =
            if is_stdin { read_stream(&mut console.input) } else { File::open(path).and_then(read_stream) };
        let packed = packed.map_err(|error| {
            let text = format!("cannot read the archive {}: {error}", path.display());
            Failure::new(Exit::Refused, text, "write it again with docker save or podman save")
        })?;
        packed.check_platform(&path.to_string_lossy(), platform)?;
        Ok(packed)
    }
}

async fn list(client: &Client, console: &mut Console) -> Result<(), Failure> {
    let images = client.images().await?;
    if images.is_empty() {
        return Ok(console.note("no images")?);
    }
    let mut table = Table::new(&["IMAGE", "PLATFORM", "SIZE", "PUSHED", "USED BY"]);
    for entry in &images {
        table.row([
            Cell::text(&entry.image),
            Cell::text(&entry.platform),
            Cell::text(if entry.missing.is_empty() { size(entry.bytes) } else { "incomplete".to_owned() }),
            Cell::text(ago(entry.pushed_at, (console.now)())),
            Cell::text(entry.used_by.join(", ")).or_dash(),
        ]);
    }
    Ok(console.line(table.render(console))?)
}

/// Deletes the images with this name or reference, and returns their references. Unused ones go first, because the
/// first image in use ends the command.
async fn remove(given: &str, client: &Client, console: &mut Console) -> Result<Vec<String>, Failure> {
    let store = format!("{}/", Image::STORE);
    let wanted = format!("{store}{}", given.strip_prefix(&store).unwrap_or(given));
    let mut images = client.images().await?;
    images.retain(|entry| entry.image == wanted || entry.image.starts_with(&format!("{wanted}@")));
    if images.is_empty() {
        return Err(Failure::new(Exit::NotFound, format!("there is no image {given}"), "capstan image ls"));
    }
    images.sort_by_key(|entry| entry.used_by.len());
    for entry in &images {
        client.remove_image(&entry.image).await?;
        console.note(&format!("deleted {}", entry.image))?;
    }
    Ok(images.into_iter().map(|entry| entry.image).collect())
}
