//! The artifacts of a request: those of its own tries, of its children, and of the steps that it has kept.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
};

use super::{descendants, lifetime, policy, request, tries::results};
use crate::{
    blobs::BlobId,
    ids::{JobId, RequestId, TryNo},
    machine::{
        rows::{LoadError, RowReader},
        state::State,
    },
    requests::{
        build::chain::JobPlace,
        steps::{Action, Frame, FrameShape},
    },
    time::Timestamp,
};

/// A longer item is not a part of a name.
const ITEM_BYTES: usize = 40;
/// A name is cut to this length, so that it can name a file.
const NAME_BYTES: usize = 200;

/// The files of one try.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Artifact {
    /// Unique in its list. It has only ASCII letters, digits and `_.-`, and begins with the name of a step.
    pub name: String,
    pub step: Arc<str>,
    /// The root under which the try ran.
    pub request: RequestId,
    pub job: JobId,
    pub try_no: TryNo,
    /// Whether its step, or a group around it, has had another try since.
    pub is_superseded: bool,
    pub created_at: Timestamp,
    pub blob: BlobId,
}

/// A request to search, and how the search has reached it.
#[derive(Clone, Default)]
struct Visit {
    /// The `request` steps around it, and the items.
    prefix: String,
    suffix: String,
    is_superseded: bool,
    /// The frame of a retry, and the jobs that it has kept. Others do not count.
    kept_by: Option<(Arc<Frame>, BTreeSet<JobPlace>)>,
}

struct Search<'a> {
    state: &'a State,
    rows: &'a dyn RowReader,
    to_visit: Vec<(RequestId, Visit)>,
    /// By root.
    children: BTreeMap<RequestId, BTreeMap<(JobId, TryNo), RequestId>>,
    found: Vec<Artifact>,
}

/// Returns the artifacts of a request, of its children, and of the steps that it has kept from the request that it
/// retries, sorted by their unique names. `None` for an unknown request.
pub fn artifacts(
    state: &State,
    rows: &dyn RowReader,
    id: RequestId,
) -> Result<Option<Vec<Artifact>>, LoadError> {
    if lifetime(state, rows, id)?.is_none() {
        return Ok(None);
    }
    let to_visit = vec![(id, Visit::default())];
    let mut search = Search { state, rows, to_visit, children: BTreeMap::new(), found: Vec::new() };
    while let Some((id, visit)) = search.to_visit.pop() {
        search.visit(id, &visit)?;
    }
    // If names collide, the oldest artifact keeps its name, and later ones get their job id as a suffix.
    search.found.sort_by_key(|artifact| artifact.created_at);
    let mut by_name = BTreeMap::new();
    for mut artifact in search.found {
        while by_name.contains_key(&artifact.name) {
            artifact.name = format!("{}.{}", artifact.name, artifact.job);
        }
        by_name.insert(artifact.name.clone(), artifact);
    }
    Ok(Some(by_name.into_values().collect()))
}

impl Search<'_> {
    /// Collects the artifacts of one request, and queues its children and the request that it retries.
    fn visit(&mut self, id: RequestId, visit: &Visit) -> Result<(), LoadError> {
        let policy = policy(self.state, self.rows, id)?;
        let Some(frame) = policy.frame.as_ref().filter(|frame| may_have_artifacts(frame)) else {
            return Ok(());
        };
        let Some(detail) = request(self.state, self.rows, id)? else { return Ok(()) };
        let chain = &detail.created.chain;
        let root = policy.parent.map_or(id, |parent| parent.root);
        let children = match self.children.entry(root) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let descendant_rows = descendants(self.rows, root)?;
                new.insert(
                    descendant_rows.iter().map(|child| ((child.job, child.try_no), child.id)).collect(),
                )
            }
        };
        let tries: BTreeMap<_, _> =
            results(self.rows, id)?.into_iter().map(|(job, try_no, row)| ((job, try_no), row)).collect();

        let mut kept = BTreeSet::new();
        for (place, last_result) in
            chain.places().zip(&detail.jobs).filter(|(job, _)| visit.includes(frame, *job))
        {
            let Some(step) = frame.step(place) else { continue };
            let job = chain.job(place).id;
            if policy.keeps(place) {
                kept.insert(place);
            }
            for try_no in (1..=last_result.try_no.0).map(TryNo) {
                let superseded_try = (try_no < last_result.try_no).then_some(try_no);
                let try_visit = visit.for_try(frame, place, superseded_try);
                if let Some(row) = tries.get(&(job, try_no))
                    && let Some(blob) = row.artifact
                {
                    let name = format!("{}{}{}", try_visit.prefix, step.name, try_visit.suffix);
                    self.found.push(Artifact {
                        blob,
                        name: name.chars().take(NAME_BYTES).collect(),
                        step: step.name.clone(),
                        request: root,
                        job,
                        try_no,
                        is_superseded: try_visit.is_superseded,
                        created_at: row.finished_at,
                    });
                }
                if let Some(child) = children.get(&(job, try_no)) {
                    self.to_visit.push((*child, try_visit));
                }
            }
        }

        // The artifacts of kept jobs belong to the request that this one retries.
        if let Some(retry_of) = &policy.retry_of
            && !kept.is_empty()
        {
            let original_visit = Visit { kept_by: Some((frame.clone(), kept)), ..visit.clone() };
            self.to_visit.push((retry_of.request, original_visit));
        }
        Ok(())
    }
}

impl Visit {
    /// Whether to list the artifacts of a job. When this visits the request that a retry continues, only the jobs
    /// that the retry has kept are listed.
    fn includes(&self, frame: &Frame, job: JobPlace) -> bool {
        self.kept_by.as_ref().is_none_or(|(retry, kept)| {
            if retry.item(job) == frame.item(job) {
                return kept.contains(&job);
            }
            // The machines of `everywhere` differ in the retry, so match the job by its item instead of its position.
            kept.iter().any(|moved| retry.item(*moved) == frame.item(job))
        })
    }

    /// Returns the visit for one try of a job, with a longer prefix and suffix for the names of its artifacts. A
    /// called request adds the name of its step, an item of a list adds a label, and a superseded try adds `.tryN`.
    /// `superseded_try` is `None` for the last try.
    fn for_try(&self, frame: &Frame, job: JobPlace, superseded_try: Option<TryNo>) -> Self {
        let mut prefix = self.prefix.clone();
        let mut suffix = self.suffix.clone();
        if let Some(step) = frame.step(job)
            && matches!(step.action, Action::Request { .. })
            && step.each.is_none()
        {
            prefix = format!("{prefix}{}.", step.name);
        }
        if matches!(frame.shape, FrameShape::Each { .. })
            && let Some(item) = frame.item(job)
        {
            let item = item.to_plain().replace(['/', ':', ' '], "_");
            let is_safe = item.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
            let label = if is_safe && item.len() <= ITEM_BYTES { item } else { job.0.to_string() };
            suffix = format!("{suffix}-{label}");
        }
        if let Some(try_no) = superseded_try {
            suffix = format!("{suffix}.try{}", try_no.0);
        }
        Self { prefix, suffix, is_superseded: self.is_superseded || superseded_try.is_some(), kept_by: None }
    }
}

/// Whether a step declares artifacts, or starts a request that may. The archive of a `compose` step does not
/// count, and so is never listed or served.
fn may_have_artifacts(frame: &Frame) -> bool {
    frame
        .all_steps()
        .any(|step| !step.artifacts().is_empty() || matches!(step.action, Action::Request { .. }))
}
