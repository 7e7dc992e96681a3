//! The files of a project on one machine, and their edits.

use std::{
    fs,
    io::{self, Write},
    path::PathBuf,
};

use crate::{Dice, PATHS};

/// A further service, `cache`, has only the `VOLUME` of its image, and is placed by a label.
pub(crate) const SERVICES: [&str; 2] = ["db", "web"];
/// A service has one item of each list, or none for `""`.
const MOUNTS: [&[&str]; 4] = [
    &["", "", "", "store:/data"],
    &["", "data:/a", "db-data:/a", "/a", "./dir:/a", "./dir:/a", "./dir:/a", "./dir/sub:/a", "./dir:/a:ro"],
    &["", "", "", "", "logs:/a/sub", "/a/sub"],
    &["", "", "./conf:/conf"],
];

#[derive(Clone)]
pub(crate) struct Checkout {
    pub(crate) project: &'static str,
    pub(crate) dir: PathBuf,
    pub(crate) secret: usize,
    code: usize,
    mounts: [[&'static str; 4]; 2],
    /// The service in the profile `extra`.
    pub(crate) optional: &'static str,
}

/// A file by the rules of Docker, whichever service mounts it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Location {
    pub(crate) source: Source,
    pub(crate) file: String,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    Named(String),
    Directory,
    /// With the service and the path of the mount.
    Anonymous(String, String),
    /// The image's `VOLUME` or the single local file of this service.
    Instance(String),
}

/// Resolves `path` in the container of a service through the mounts in `spec`. Returns where the file is stored, and
/// whether the service may write to it. Returns `None` if no mount contains the path, so that the file is lost with the
/// container.
pub(crate) fn locate(service: &str, spec: &str, path: &str) -> Option<(Location, bool)> {
    // The first word is the version of the code. Of several mounts that contain the path, the last one wins.
    let mounts = spec.split_whitespace().skip(1).map(|item| item.split_once(':').unwrap_or(("", item)));
    // The image declares `/data` as a `VOLUME`.
    [("VOLUME", "/data")]
        .into_iter()
        .chain(mounts)
        .filter_map(|(name, target)| {
            let rest = path.strip_prefix(target.trim_end_matches(":ro"))?;
            let (source, file) = match name {
                "" => (Source::Anonymous(service.to_owned(), target.to_owned()), rest.to_owned()),
                "VOLUME" | "./conf" => (Source::Instance(service.to_owned()), path.to_owned()),
                "./dir" | "./dir/sub" => (Source::Directory, format!("{name}{rest}")),
                _ => (Source::Named(name.to_owned()), rest.to_owned()),
            };
            Some((Location { source, file }, !target.ends_with(":ro")))
        })
        .last()
}

impl Checkout {
    pub(crate) fn generate(project: &'static str, dir: PathBuf, dice: &mut Dice) -> Self {
        let mounts = SERVICES.map(|_| MOUNTS.map(|choices| dice.pick(choices)));
        Self { project, dir, secret: 0, code: 0, mounts, optional: dice.pick(&["cache", "web"]) }
    }

    pub(crate) fn clone_to(&self, dir: PathBuf) -> Self {
        Self { dir, ..self.clone() }
    }

    fn mounts_of(&self, service: &str) -> Vec<&'static str> {
        let index = SERVICES.iter().position(|name| *name == service);
        let mounts = index.map_or([""; 4], |index| self.mounts[index]);
        // `mounts[1]` is the mount at `/a`. Docker cannot create the mount point `/a/sub` in a read-only mount.
        let is_parent_read_only = mounts[1].ends_with(":ro");
        let is_impossible = |mount: &str| is_parent_read_only && mount.ends_with("/a/sub");
        mounts.into_iter().filter(|mount| !mount.is_empty() && !is_impossible(mount)).collect()
    }

    pub(crate) fn spec(&self, service: &str) -> String {
        format!("{} {}", self.code, self.mounts_of(service).join(" ")).trim_end().to_owned()
    }

    /// Picks a random path, and returns it if it lies in a writable named volume or local directory, which a `run`
    /// container shares with the service. Otherwise returns `/dev/null`.
    pub(crate) fn shared_path(&self, service: &str, dice: &mut Dice) -> &'static str {
        let path = dice.pick(&PATHS[..4]);
        match locate(service, &self.spec(service), path) {
            Some((Location { source: Source::Named(_) | Source::Directory, .. }, true)) => path,
            _ => "/dev/null",
        }
    }

    /// Makes a random edit, and returns a line that describes it. Local files that containers have mounted only grow.
    pub(crate) fn edit(&mut self, dice: &mut Dice, is_mounted: bool) -> io::Result<String> {
        let value = dice.below(100_000);
        let file = dice.pick(&["dir/f", "dir/sub/f", "dir/code", "conf"]);
        match dice.below(8) {
            0..=2 => {
                let slot = dice.pick(&[0, 1, 1, 1, 2, 3]);
                self.mounts[dice.below(2)][slot] = dice.pick(MOUNTS[slot]);
            }
            3 => {
                self.secret = value;
                self.code = value;
            }
            4 => self.optional = dice.pick(&["cache", "web"]),
            5 if !is_mounted && self.dir.join("dir").exists() => {
                fs::remove_dir_all(self.dir.join("dir"))?;
                return Ok(format!("remove {}/dir", self.dir.display()));
            }
            _ => {
                fs::create_dir_all(self.dir.join("dir/sub"))?;
                writeln!(
                    fs::File::options().create(true).append(true).open(self.dir.join(file))?,
                    "local-{value}"
                )?;
                return Ok(format!("change {}/{file}", self.dir.display()));
            }
        }
        Ok(format!(
            "edit {}: {:?}, {} is optional",
            self.dir.display(),
            SERVICES.map(|service| self.spec(service)),
            self.optional
        ))
    }

    /// Writes the checkout's `compose.yaml`, in which all services use `image`, and the `.env` with its secret.
    pub(crate) fn save(&self, image: &str) -> io::Result<()> {
        let services = ["db", "web", "cache"].map(|name| {
            let spec = self.spec(name);
            let mounts = self.mounts_of(name);
            let profile = if name == self.optional { "extra" } else { "" };
            let constraint = if name == "cache" { "node.labels.tier == on" } else { "" };
            let needs = if name == "web" { "db" } else { "" };
            format!(
                "  {name}:
    image: {image}
    entrypoint: [env]
    command: [sleep, '9999']
    user: root
    healthcheck: {{disable: true}}
    environment: {{SPEC: '{spec}'}}
    volumes: {mounts:?}
    profiles: [{profile}]
    depends_on: [{needs}]
    secrets: [key]
    deploy: {{update_config: {{monitor: 0s}}, placement: {{constraints: [{constraint}]}}}}\n"
            )
        });
        let rest = "volumes: {store: , data: , db-data: , logs: }\nsecrets: {key: {environment: KEY}}\n";
        fs::write(self.dir.join(".env"), format!("KEY={}\n", self.secret))?;
        fs::write(self.dir.join("compose.yaml"), format!("services:\n{}{rest}", services.concat()))
    }
}
