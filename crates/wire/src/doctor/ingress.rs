//! An ingress that leaves routes out, or has no working proxy.

use super::{
    Finding, NextStep, Problem,
    seen::Observations,
    work::{number, reason},
};

pub(super) fn find(seen: &Observations<'_>) -> Vec<Finding> {
    let Some(facts) = &seen.best.diagnosis else { return Vec::new() };
    let routes = facts.wrong_routes.as_ref().map(|wrong| {
        let problem = format!("the ingress leaves out {}", number(wrong, "route", "routes"));
        Finding::new(Problem::Alarm, problem, reason(wrong), NextStep::run("capstan ingress ls"))
    });
    let proxy = facts.proxy_problem.clone().map(|evidence| {
        let next = "run capstan ingress enable again, with the same options";
        Finding::new(Problem::Alarm, "no proxy follows the routes of the ingress", evidence, next)
    });
    proxy.into_iter().chain(routes).collect()
}
