//! Images that do not arrive, and work that is pinned to a cell that cannot run it.

use std::time::Duration;

use super::{
    Finding, NextStep, Problem,
    seen::Observations,
    work::{count_phrase, example_reason},
};
use crate::{cluster::ImagePull, words};

/// Registries ask for pauses of some minutes when a client has reached their rate limit.
const PULL_FAILS_MAX: Duration = Duration::from_secs(5 * 60);

/// Reports volumes that are lost or left behind, LRPs pinned to a node that takes no work, instances for which no
/// node runs images, and failing pulls.
pub(super) fn find(seen: &Observations<'_>) -> Vec<Finding> {
    let pulls = seen.diagnoses().flat_map(|(node, facts)| facts.pulls.iter().map(move |pull| (node, pull)));
    let pulls = pulls.filter_map(|(node, pull)| failing_pull(node, pull, seen));
    let Some(facts) = &seen.best.diagnosis else { return pulls.collect() };
    let lost_volumes = facts.lost_volumes.as_ref().map(|lost| {
        let problem = format!("{} on a removed node", count_phrase(lost, "volume is", "volumes are"));
        let next = NextStep::run(format!("capstan volume rm {}", lost.example)).after(format!(
            "if another node has its directory: capstan volume move {0} --node NODE; add --empty to restore a \
             backup into it; with an archive: capstan volume import {0} FILE --node NODE; to give up its data",
            lost.example
        ));
        Finding::new(Problem::LostVolume, problem, example_reason(lost), next)
    });
    let left_behind = facts.left_volumes.as_ref().map(|left| {
        let problem = format!(
            "{} data that its instance no longer sees",
            count_phrase(left, "volume has", "volumes have")
        );
        let next = NextStep::run(format!("capstan volume rm {}", left.example)).after(format!(
"to bring it back, run capstan volume export {} FILE, stop the instance, and import the file into its \
             new volume; then, or to give up the data", left.example));
        Finding::new(Problem::LostVolume, problem, example_reason(left), next)
    });
    let stranded = facts.stranded_lrps.as_ref().map(|stranded| {
        let problem =
            format!("{} pinned to a node that takes no work", count_phrase(stranded, "LRP is", "LRPs are"));
        let next = NextStep::run(format!("capstan lrp explain {}", stranded.example)).after(
            "start or undrain its node, or pin it to another one; for details, and if its machine is gone",
        );
        Finding::new(Problem::StrandedLrp, problem, example_reason(stranded), next)
            .caused_by(seen.blocker_of_all(stranded))
    });
    let imageless = facts.imageless_instances.as_ref().map(|waiting| {
        let problem = format!("{} an image", count_phrase(waiting, "instance needs", "instances need"));
        let next = "start a node that runs images; to make one, install the package capstan-containers, \
                    set cell.images = true, and restart it";
        Finding::new(Problem::UnplacedInstances, problem, example_reason(waiting), next)
    });
    lost_volumes.into_iter().chain(left_behind).chain(stranded).chain(imageless).chain(pulls).collect()
}

/// Reports a pull of an image that has an error, and began more than [`PULL_FAILS_MAX`] ago.
fn failing_pull(node: u64, pull: &ImagePull, seen: &Observations<'_>) -> Option<Finding> {
    let error = pull.error.as_ref()?;
    let node = seen.best.name_of(node);
    let tried_for = words::between(pull.since, seen.now)?;
    if tried_for <= PULL_FAILS_MAX {
        return None;
    }
    Some(Finding::new(
        Problem::PullFails,
        format!("node {node} cannot pull the image {}", pull.image),
        format!("it has tried since {}: {error}", words::when(pull.since, seen.now)),
        format!("check the registry, and the network and free disk space of node {node}: it keeps trying"),
    ))
}
