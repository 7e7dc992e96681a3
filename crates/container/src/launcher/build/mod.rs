//! `capstan __build`: builds an image with buildah (ADR 62).
//!
//! buildah runs in a container that has only the programs of the machine, and nests another for each `RUN`. This
//! process pulls the base images first, so the logins of the cell stay outside.

use std::{
    collections::BTreeSet,
    env,
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::chown,
    path::{Path, PathBuf},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use capstan_os::dockerfile::Dockerfile;
use capstan_types::Image;
use nix::sys::{
    signal::{SigSet, Signal},
    stat::{Mode, umask},
};
use rustix::fs::OFlags;
use serde_json::json;

use super::{Plan, mounts::open_in_root, process::capabilities, seccomp, shared, start};
use crate::{
    enter,
    failure::{Context, report, with_remedy},
    image::{self, ImageConfig},
    network::Bridges,
    request::{Bind, BindSource, Build, FileContent, Launch, WORK},
    tools,
    userns::{CONTAINER_ROOT, enter_launcher_namespace},
};

/// The largest Dockerfile.
const DOCKERFILE_BYTES_MAX: u64 = 1024 * 1024;
/// What buildah needs of the machine: programs, libraries, and the CAs for `ADD https://…`.
const SYSTEM: [&str; 7] =
    ["/usr", "/bin", "/lib", "/lib64", "/etc/ld.so.cache", "/etc/ssl/certs", "/etc/pki/ca-trust"];

/// Whether the container of a build would find it.
pub fn has_buildah() -> bool {
    env::split_paths(tools::SYSTEM_PATH).any(|dir| dir.join("buildah").is_file())
}

/// Pulls the base images, runs buildah in a container, and moves the built image to `build.output`. Returns the
/// container's exit code.
pub(crate) fn main((mut launch, build): (Launch, Build)) -> io::Result<u8> {
    // The lookup of a tag may leave a thread, which must not get SIGCHLD.
    SigSet::from_iter([Signal::SIGUSR1, Signal::SIGCHLD]).thread_block()?;
    umask(Mode::from_bits_truncate(0o022));
    let enter_listener = enter::listen(&launch.dir)?;
    let root = launch.dir.join("empty");
    let image_dir = launch.dir.join("image");
    [&root, &image_dir].into_iter().try_for_each(fs::create_dir)?;
    launch.container.entrypoint = Some(vec!["bash".to_owned(), "/capstan/build.sh".to_owned()]);
    // `Plan::new` reads the secrets, which are not readable from the user namespace that is entered next.
    let mut plan =
        Plan { runs_nested_containers: true, ..Plan::new(launch, &ImageConfig::default(), vec![root])? };

    // Another container may own the workspace, whose files are then readable only in this namespace.
    enter_launcher_namespace()?;
    let launch = &mut plan.launch;
    let context = Path::new(&launch.container.dir).join(&build.context);
    let work_dir = File::open(work_directory(launch).ok_or(io::ErrorKind::NotFound)?)?;
    // `COPY` keeps modes, and the `USER` of an image must read the checkout of a host step.
    shared::undo_umask(&work_dir)?;
    let (path, dockerfile) = read_dockerfile(&work_dir, &build, &context)?;
    let bases = mount_bases(launch, &build, &dockerfile)?;
    add_buildah_mounts(launch, &build.cache, &image_dir)?;

    plan.command.extend([build.image, format!("--file={}", path.display())].into_iter().chain(bases));
    plan.command.extend(build.target.map(|target| format!("--target={target}")));
    plan.command.extend(build.args.iter().map(|(name, value)| format!("--build-arg={name}={value}")));
    for FileContent { path, .. } in &plan.copies {
        let id = path.rsplit('/').next().unwrap_or_default();
        plan.command.push(format!("--secret=id={id},src={path}"));
    }
    if let Some(line) = dockerfile.bind_mount() {
        report(format_args!(
            "note: no layer is reused, because buildah would miss changes behind the mount in line {line}; use COPY"
        ));
        plan.command.push("--no-cache".to_owned());
    }
    plan.command.push(context.display().to_string());
    // Asked before the build: once its pid namespace has ended, this process can start no more children.
    let (_, buildah_version) = tools::version("buildah")?;
    let hint = buildah_version.and_then(|version| dockerfile.too_new_for(version));
    let code = start(&plan, enter_listener, Vec::new(), &Bridges::default())?;
    let was_killed_by_signal = code >= 128;
    if code == 0 {
        for entry in fs::read_dir(image_dir)? {
            let entry = entry?;
            fs::rename(entry.path(), Build::file(&build.output, &entry.file_name().to_string_lossy()))?;
        }
    } else if !was_killed_by_signal && let Some(hint) = hint {
        report(hint);
    }
    Ok(code)
}

/// The directory of the machine that is mounted at [`WORK`].
fn work_directory(launch: &Launch) -> Option<&PathBuf> {
    launch.mounts.iter().filter(|mount| mount.path == WORK).find_map(|mount| match &mount.source {
        BindSource::Owned(dir) | BindSource::Shared(dir) | BindSource::Workspace(dir) => Some(dir),
        _ => None,
    })
}

/// Finds and parses the Dockerfile of a build. `context` and the returned path are paths in the container.
fn read_dockerfile(work_dir: &File, build: &Build, context: &Path) -> io::Result<(PathBuf, Dockerfile)> {
    let names = match build.dockerfile.as_deref() {
        Some(name) => vec![name],
        None => vec!["Dockerfile", "Containerfile"],
    };
    for path in names.iter().map(|name| context.join(name)) {
        let Ok(below) = path.strip_prefix(WORK) else { continue };
        let Some(file) = open_in_root(work_dir, &below.to_string_lossy(), OFlags::NONBLOCK)? else {
            continue;
        };
        let mut bytes = Vec::new();
        file.take(DOCKERFILE_BYTES_MAX + 1)
            .read_to_end(&mut bytes)
            .cannot(format_args!("read {}", below.display()))?;
        if bytes.len() as u64 > DOCKERFILE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "{} has more than {DOCKERFILE_BYTES_MAX} bytes",
                below.display()
            )));
        }
        return Ok((path, Dockerfile::parse(&String::from_utf8_lossy(&bytes))));
    }
    Err(with_remedy(
        format_args!("there is no file {} in the context '{}'", names[0], build.context),
        "check 'context' and 'dockerfile'; a step gets its files from 'workspace', 'inputs' or 'files'",
    ))
}

/// Pulls the base images into the cache, adds a mount for each, and deletes cached ones that this build does not use.
/// Returns the flags with which buildah finds them.
fn mount_bases(launch: &mut Launch, build: &Build, dockerfile: &Dockerfile) -> io::Result<Vec<String>> {
    let bases_dir = build.cache.join("bases");
    let mut used = BTreeSet::new();
    let mut flags = Vec::new();
    fs::create_dir_all(&bases_dir)?;
    let images = dockerfile.images(&build.args, build.target.as_deref());
    for (number, (image, spellings)) in images.iter().enumerate() {
        if let (Some(allowed), Ok(base)) = (&build.base_images, image.parse::<Image>())
            && base.is_stored()
            && !allowed.contains(&base.repository)
        {
            return Err(with_remedy(
                format_args!("the project of this pipeline has no stored image {}", base.repository),
                "build on one of its own images, or on one from a registry",
            ));
        }
        let dir = bases_dir.join(image::sha256(image.as_bytes()));
        let path = format!("/from/{number}");
        let (digest, files) = image::export(&launch.store, image, &dir)
            .map_err(|error| io::Error::other(format!("cannot pull {image}: {error}")))?;
        report(format_args!("dir:{path} is {image}, {digest}"));
        flags
            .extend(spellings.iter().map(|name| format!("--build-context={name}=docker-image://dir:{path}")));
        launch.mounts.push(Bind { source: BindSource::Host(files), path, read_only: true });
        used.insert(dir);
    }
    for entry in fs::read_dir(bases_dir)?.flatten() {
        if !used.contains(&entry.path()) {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(flags)
}

/// Gives the container what `build.sh` needs.
fn add_buildah_mounts(launch: &mut Launch, cache: &Path, image_dir: &Path) -> io::Result<()> {
    let mut mount =
        |source, path: &str, read_only| launch.mounts.push(Bind { source, path: path.to_owned(), read_only });
    for path in SYSTEM {
        if let Ok(source) = fs::canonicalize(path) {
            mount(BindSource::Host(source), path, true);
        }
    }
    // The layers are mounted as a host path, because `BindSource::Owned` would change the owners of their files.
    let layers = cache.join("layers");
    fs::create_dir_all(&layers)?;
    chown(&layers, Some(CONTAINER_ROOT), Some(CONTAINER_ROOT))?;
    mount(BindSource::Host(layers), "/capstan/layers", false);
    mount(BindSource::Owned(image_dir.to_owned()), "/capstan/image", false);

    // buildah itself pulls nothing, because it would bypass the cell's rules for registries.
    let any = json!({"": [{"type": "insecureAcceptAnything"}]});
    let policy =
        json!({"default": [{"type": "reject"}], "transports": {"dir": any, "containers-storage": any}});
    let files = [
        ("/capstan/build.sh", include_str!("build.sh").to_owned()),
        ("/etc/passwd", "root:x:0:0::/tmp:/bin/sh\n".to_owned()),
        ("/etc/containers/policy.json", policy.to_string()),
        ("/etc/containers/seccomp.json", seccomp::machine_profile(&capabilities(&[], &[])?)?.to_string()),
    ];
    let file = |(path, text): (&str, String)| FileContent {
        path: path.to_owned(),
        base64: STANDARD.encode(text),
        mode: 0o444,
        source: None,
    };
    launch.files.extend(files.map(file));
    launch.container.cap_add = vec!["SYS_ADMIN".to_owned()];
    Ok(())
}
