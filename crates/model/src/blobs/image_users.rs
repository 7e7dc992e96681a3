//! The work that names images of the store.
//!
//! LRPs and tasks have fields for that. A step may compute its image from any value, or write it into a manifest. So a
//! request or a spec uses each image whose hash occurs anywhere in it, as in Nix's scan for references.

use std::collections::{BTreeMap, BTreeSet};

use capstan_types::Image;

use super::{BlobError, ImageId};
use crate::{
    auth::projects::ObjectKind,
    ids,
    machine::{command::Command, encoding, state::State, versions},
    processes::{
        compose::Stack,
        lrp::{command::LrpCommand, sandbox::Sandbox},
        task::command::TaskCommand,
    },
    requests::{request::LiveRequest, spec_store::split_path},
};

/// So many users of an image are named.
const USERS_NAMED: usize = 10;

/// The images of the store that a manifest names. A reference without a digest is an error.
pub fn named_by(rootfs: &str, sandbox: &Sandbox) -> Vec<Result<ImageId, BlobError>> {
    let mounted = sandbox.extras.iter().flat_map(|extras| extras.images()).map(str::parse::<Image>);
    let images = Image::from_rootfs(rootfs).into_iter().chain(mounted);
    images.flatten().filter(Image::is_stored).map(|image| ImageId::of(&image)).collect()
}

/// The hex digests in a string or an encoded value. In the latter, adjacent bytes may also look like hex digits.
pub(crate) fn hashes_in(bytes: &[u8]) -> impl Iterator<Item = [u8; 32]> {
    let runs = bytes.split(|byte| !byte.is_ascii_hexdigit()).filter(|run| run.len() < 80);
    runs.flat_map(|run| run.windows(64)).filter_map(|digits| ids::from_hex(str::from_utf8(digits).ok()?))
}

/// The hex digests in the args, the job data and the policy of a request.
fn hashes_of(live: &LiveRequest) -> BTreeSet<[u8; 32]> {
    // Many jobs share the same data.
    let mut seen = BTreeSet::new();
    let maps = live.jobs().flat_map(|(spec, job)| [&spec.args, &*job.data]);
    let values = maps.filter(|map| seen.insert(std::ptr::from_ref(*map))).flat_map(|map| map.values());
    let values = values.chain(live.created.args.iter().map(|arg| &arg.value));
    let mut hashes: BTreeSet<_> = values.flat_map(|value| hashes_in(value.as_str().as_bytes())).collect();
    hashes.extend(hashes_in(&encoding::encode(&live.policy)));
    hashes
}

/// The images that have users, with the first of those. It reads all work of the cluster.
pub fn all(state: &State) -> BTreeMap<ImageId, Vec<String>> {
    find(state, |_| true)
}

/// Returns the users that prevent the removal of each image. Unlike [`all`], it omits the releases of stacks that are
/// down: they keep an image from expiring, but a caller may remove it.
pub(super) fn blocking(state: &State) -> BTreeMap<ImageId, Vec<String>> {
    find(state, |stack| {
        stack.manifests().any(|manifest| state.lrps.desired(manifest.guid.as_str()).is_some())
    })
}

/// Describes the users of each image. The releases of a stack count only if `includes_stack` holds for it.
fn find(state: &State, includes_stack: impl Fn(&Stack) -> bool) -> BTreeMap<ImageId, Vec<String>> {
    let mut users = BTreeMap::<ImageId, Vec<String>>::new();
    let projects = &state.auth.policy().projects;
    let mut add = |image: &ImageId, project: Option<&str>, user: String| {
        // If the user's project gets the image from a source project, name only the user's project. The source
        // project must not learn the names of its work.
        let owner = projects.owner(&ObjectKind::Image.named(&*image.name));
        let borrowing_project =
            project.filter(|project| owner.is_some_and(|owner| projects.has_source(project, owner)));
        let user = borrowing_project.map_or(user, |project| format!("project {project}"));
        let names = users.entry(image.clone()).or_default();
        if names.len() < USERS_NAMED && names.last() != Some(&user) {
            names.push(user);
        }
    };

    for lrp in state.lrps.all_desired() {
        let versions = state.lrps.versions_of(&lrp.guid).map(|(_, version)| &version.definition);
        let definitions = versions.chain([&lrp.definition]);
        let images = definitions.flat_map(|definition| named_by(&definition.rootfs, &definition.sandbox));
        for image in images.flatten() {
            let project = projects.owner(&ObjectKind::Lrp.named(lrp.guid.as_str()));
            add(&image, project, format!("lrp {}", lrp.guid));
        }
    }
    for (name, stack) in state.compose.iter().filter(|(_, stack)| includes_stack(stack)) {
        let project = projects.owner(&ObjectKind::Domain.named(&**name));
        let images =
            stack.manifests().flat_map(|lrp| named_by(&lrp.definition.rootfs, &lrp.definition.sandbox));
        for image in images.flatten() {
            add(&image, project, format!("stack {name}"));
        }
    }
    for task in state.tasks.iter().filter(|task| task.completed().is_none()) {
        for image in named_by(&task.definition.rootfs, &task.definition.sandbox).iter().flatten() {
            let project = projects.owner(&ObjectKind::Task.named(task.guid.as_str()));
            add(image, project, format!("task {}", task.guid));
        }
    }

    // Requests and specs have no field for images, so search their content for the hashes.
    let mut by_hash = BTreeMap::<[u8; 32], Vec<&ImageId>>::new();
    for (id, _) in state.blobs.images() {
        by_hash.entry(id.sha256).or_default().push(id);
    }
    for live in state.requests.iter() {
        mutant!("used-image-removed", break);
        for image in hashes_of(live).iter().filter_map(|hash| by_hash.get(hash)).flatten() {
            add(image, live.policy.project.as_deref(), format!("request {}", live.root()));
        }
    }
    for (path, text) in state.specs.current().into_iter().flat_map(|version| state.specs.files(version)) {
        let (project, path) = split_path(path);
        let of_project = project.map(|project| format!(" of {project}")).unwrap_or_default();
        for image in hashes_in(text.as_bytes()).filter_map(|hash| by_hash.get(&hash)).flatten() {
            add(image, project, format!("spec {path}{of_project}"));
        }
    }
    users
}

/// Refuses new work whose image no cell could pull. An LRP may keep a lost image, because its cells may still have it.
pub(crate) fn check(state: &State, command: &Command) -> Result<(), BlobError> {
    let (rootfs, sandbox, existing_lrp) = match command {
        Command::Lrp(LrpCommand::Desire(lrp)) => (&lrp.definition.rootfs, &lrp.definition.sandbox, None),
        Command::Task(TaskCommand::Desire(task)) => (&task.definition.rootfs, &task.definition.sandbox, None),
        Command::Lrp(LrpCommand::Apply(lrp)) => {
            (&lrp.definition.rootfs, &lrp.definition.sandbox, state.lrps.desired(lrp.guid.as_str()))
        }
        _ => return Ok(()),
    };
    if !state.allows(versions::V5) {
        return Ok(());
    }
    let named = named_by(rootfs, sandbox);
    let already_used =
        existing_lrp.map(|lrp| named_by(&lrp.definition.rootfs, &lrp.definition.sandbox)).unwrap_or_default();
    for image in named.into_iter().filter(|image| !already_used.contains(image)) {
        state.blobs.whole_image(&image?)?;
    }
    Ok(())
}
