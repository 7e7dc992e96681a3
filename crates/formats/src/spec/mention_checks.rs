//! Checks the names that one file uses and another defines: request types, job types and locks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    ArgKind, Finding, JobSignature, JobTypes, Level, Position, Rule, Sequence, did_you_mean,
    finding::Findings,
    options::Call,
    parse::{ParsedSpecs, SpecSource},
};

/// Checks the request types, job types and locks that each file mentions. `built` has the sequences without errors.
pub(super) fn check(
    parsed: &ParsedSpecs,
    built: &BTreeMap<Arc<str>, Sequence>,
    (jobs, source): (&JobTypes, SpecSource<'_>),
    findings: &mut Findings,
) {
    let knows_all_request_types = !matches!(source, SpecSource::AdHoc(_));
    let level_for = |name: &str| {
        // Another file of the directory may define the name.
        if source == SpecSource::Alone && !parsed.may_define(name) {
            Level::Warning
        } else {
            parsed.strict_level
        }
    };
    let mut calls = BTreeMap::<&str, BTreeSet<&str>>::new();
    for call in parsed.mentions.iter().flat_map(|(_, mentions)| &mentions.requests) {
        calls.entry(&call.from).or_default().insert(&call.called);
    }
    let request_types =
        || built.values().filter(|sequence| sequence.is_request).map(|sequence| &*sequence.name);
    let unknown_type_problem = |name: &str| {
        let is_missing = knows_all_request_types && !parsed.may_define(name);
        is_missing
            .then(|| format!("there is no request type '{name}'{}", did_you_mean(name, request_types())))
    };

    let mut first_use_by_lock = BTreeMap::new();
    for (file, mentions) in &parsed.mentions {
        let mut add = |level, rule, at: Position, message: String| {
            findings.push(Finding {
                level,
                rule,
                file: file.clone(),
                at: Some(at),
                sequence: None,
                node: None,
                message,
            });
        };
        for call in &mentions.requests {
            let problems = match built.get(&call.called) {
                // The callee leads back to the caller, so the calls form a cycle.
                _ if knows_all_request_types && is_reachable(&calls, &call.called, &call.from) => {
                    vec![format!(
                        "'{}' would start itself through '{}'; remove one of the steps",
                        call.from, call.called
                    )]
                }
                Some(called) if knows_all_request_types => request_call_problems(call, called),
                _ => unknown_type_problem(&call.called).into_iter().collect(),
            };
            for problem in problems {
                add(level_for(&call.called), Rule::P4, call.at, problem);
            }
        }
        for awaited in &mentions.awaited {
            if let Some(problem) = unknown_type_problem(&awaited.value) {
                add(level_for(&awaited.value), Rule::P4, awaited.at, problem);
            }
        }
        for call in &mentions.job_types {
            for (rule, problem) in job_call_problems(call, jobs) {
                add(Level::Error, rule, call.at, problem);
            }
        }
        for lock in &mentions.locks {
            let (max, first_file) =
                first_use_by_lock.entry(&lock.value.name).or_insert((lock.value.max, file));
            if *max != lock.value.max {
                let message = format!(
                    "lock '{}' has max {max} in {first_file}; each job follows its own",
                    lock.value.name
                );
                add(Level::Warning, Rule::P5, lock.at, message);
            }
        }
    }
}

/// Whether `to` is `from`, or can be reached from it through `calls`.
fn is_reachable(calls: &BTreeMap<&str, BTreeSet<&str>>, from: &str, to: &str) -> bool {
    let mut seen = BTreeSet::new();
    let mut pending = vec![from];
    while let Some(name) = pending.pop() {
        if seen.insert(name) {
            pending.extend(calls.get(name).into_iter().flatten());
        }
    }
    seen.contains(to)
}

/// Returns what is wrong with a `request` step: its callee is not a request, or it passes an unknown arg, or lacks a
/// required one.
fn request_call_problems(call: &Call, called: &Sequence) -> Vec<String> {
    if !called.is_request {
        return vec![format!("'{}' is not a request; give it 'request: true'", call.called)];
    }
    let settable = || called.settable_args().map(|arg| &*arg.name);
    let mut problems = Vec::new();
    for given in &call.args {
        if !settable().any(|known| known == &**given) {
            let near = did_you_mean(given, settable());
            problems.push(format!("'{}' has no arg '{given}'{near}", call.called));
        }
    }
    for arg in called.args.iter().filter(|arg| arg.kind == ArgKind::Required) {
        if !call.args.contains(&arg.name) {
            problems.push(format!("'{}' needs an arg; add with: {{{}: …}}", call.called, arg.name));
        }
    }
    problems
}

/// Returns what is wrong with a `uses` step: its job type is unknown or unusable (J1), or needs an arg that it lacks
/// (J2).
fn job_call_problems(call: &Call, jobs: &JobTypes) -> Vec<(Rule, String)> {
    let name = &call.called;
    match jobs.known.get(name) {
        Some(JobSignature::Described { args, .. }) => {
            let missing = args.iter().filter(|arg| !call.args.contains(arg));
            missing
                .map(|arg| (Rule::J2, format!("job type '{name}' needs an arg; add with: {{{arg}: …}}")))
                .collect()
        }
        Some(JobSignature::Unusable(reason)) => vec![(Rule::J1, format!("job type '{name}': {reason}"))],
        Some(JobSignature::Undescribed(_)) => Vec::new(),
        None if jobs.others.may_include(name) => Vec::new(),
        None => {
            let suggestion = did_you_mean(name, jobs.known.keys().map(|known| &**known));
            vec![(Rule::J1, format!("there is no job type '{name}'{suggestion}"))]
        }
    }
}
