//! `/ui/processes`: the processes of all domains or of one. The parameters are `domain`, `problem` and `after`.

use std::borrow::Cow;

use capstan_model::{auth::projects::ObjectKind, machine::state::State};
use capstan_types::{Image, cluster::LrpSummary};
use capstan_ui::{
    page::Page,
    pages::processes::{self as ui, Details, Filter, Processes, ROWS_MAX},
};

use super::{PageInput, compose::stack_service};
use crate::{
    http::{error::ApiError, query, times::timestamp},
    ops::{
        ingress,
        lrps::{summary::summaries, updates},
    },
};

/// The most processes with problems before the list of all.
const PROBLEMS_MAX: usize = 10;
/// The processes that are read at a time.
const STEP: usize = 200;
/// The most steps of one page. If a domain has few processes among many, its page may not be full.
const STEPS_MAX: usize = 50;

/// Renders one page of the list of processes. Above the first page, it also lists those with problems.
pub(super) async fn page(input: &PageInput) -> Result<Page, ApiError> {
    let state = input.view.state();
    let filter = filter(&input.query)?;
    let is_first_page = filter.after.is_none();
    let (list, next) = find(input, &filter, ROWS_MAX);
    let problem_filter = Filter { only_problems: true, ..filter.clone() };
    let (problems, next_problem) = if is_first_page && !filter.only_problems {
        find(input, &problem_filter, PROBLEMS_MAX)
    } else {
        (Vec::new(), None)
    };

    let (running, wanted) = instances(input);
    let updates = updates::of(state, problems.iter().chain(&list));
    let details = problems.iter().chain(&list).filter_map(|lrp| details(state, &lrp.process_guid)).collect();
    let visible_tasks =
        state.tasks.iter().filter(|task| input.objects.has(ObjectKind::Task, task.guid.as_str()));
    Ok(ui::page(&Processes {
        filter,
        running,
        wanted,
        problems,
        has_more_problems: next_problem.is_some(),
        list,
        updates,
        details,
        next,
        tasks: visible_tasks.count(),
    }))
}

/// Returns the guid of a process with its project, stack service, target version, image and URLs; `None` if the
/// process is not desired.
fn details(state: &State, guid: &str) -> Option<(String, Details)> {
    let desired = state.lrps.desired(guid)?;
    let details = Details {
        project: state.auth.policy().projects.owner(&ObjectKind::Lrp.named(guid)).map(str::to_owned),
        service: stack_service(state, desired),
        version: state.lrps.rollout(guid).map(|rollout| rollout.wanted),
        image: Image::from_rootfs(&desired.definition.rootfs).and_then(Result::ok),
        urls: ingress::routes_of(state, desired).into_iter().filter_map(|route| route.url).collect(),
    };
    Some((guid.to_owned(), details))
}

/// The running and the wanted instances of all processes that the reader sees.
fn instances(input: &PageInput) -> (u64, u64) {
    let state = input.view.state();
    if input.objects.is_all() {
        let counts = state.lrps.counts();
        return (counts.running + counts.evacuating, counts.desired_instances);
    }
    let only_problems = false;
    let visible = summaries(state, &input.objects, timestamp(input.now), only_problems, None, usize::MAX);
    let running = visible.iter().map(|lrp| u64::from(lrp.running)).sum();
    let wanted = visible.iter().map(|lrp| u64::from(lrp.wanted)).sum();
    (running, wanted)
}

pub(super) fn filter(query: &str) -> Result<Filter, ApiError> {
    let given = |name| query::non_empty(query, name).map(Cow::into_owned);
    let only_problems = query::flag(query, "problem")?;
    Ok(Filter { domain: given("domain"), only_problems, after: given("after") })
}

/// Returns up to `limit` processes that match `filter`, and the cursor of the next page, if there may be one. Reads
/// at most [`STEPS_MAX`] batches, so the page may not be full.
fn find(input: &PageInput, filter: &Filter, limit: usize) -> (Vec<LrpSummary>, Option<String>) {
    let state = input.view.state();
    let now = timestamp(input.now);
    let mut found = Vec::new();
    let mut after = filter.after.clone();
    for _ in 0..STEPS_MAX {
        let batch = summaries(state, &input.objects, now, filter.only_problems, after.as_deref(), STEP);
        let is_last_batch = batch.len() < STEP;
        for summary in batch {
            if found.len() == limit {
                return (found, after);
            }
            after = Some(summary.process_guid.clone());
            if filter.domain.as_ref().is_none_or(|domain| summary.domain == *domain) {
                found.push(summary);
            }
        }
        if is_last_batch {
            return (found, None);
        }
    }
    (found, after)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_narrows_the_list() {
        assert_eq!(filter("domain=&after=").unwrap(), Filter::default());
        let expected =
            Filter { domain: Some("a b".to_owned()), only_problems: true, after: Some("web".to_owned()) };
        assert_eq!(filter("domain=a+b&problem=true&after=web").unwrap(), expected);
        assert!(filter("problem=yes").is_err());
    }
}
