//! An ingress that leaves routes out, or has no working proxy.

use super::{
    Finding, NextStep, Problem,
    seen::Observations,
    work::{count_phrase, example_reason},
};
use crate::cluster::{Diagnosis, Outage};

/// Reports routes that the ingress leaves out, and proxies that do not follow their routes, are down, or do not use
/// the network of their machines.
pub(super) fn find(seen: &Observations<'_>) -> Vec<Finding> {
    let Some(facts) = &seen.best.diagnosis else { return Vec::new() };
    let omitted_routes = facts.wrong_routes.as_ref().map(|wrong| {
        let problem = format!("the ingress leaves out {}", count_phrase(wrong, "route", "routes"));
        Finding::new(Problem::Alarm, problem, example_reason(wrong), NextStep::run("capstan ingress ls"))
    });
    let stale_proxies = proxy_problem(seen.diagnoses().map(|(_, facts)| facts)).map(|evidence| {
        let next = NextStep::run("capstan lrp logs capstan-ingress --all")
            .after("run capstan ingress set, which repairs the proxies; for the errors");
        Finding::new(Problem::Alarm, "the ingress does not follow its routes", evidence, next)
            .caused_by(seen.blocker_of_lrp("capstan-ingress"))
    });
    let dead = dead_proxies(facts).map(|dead| {
        // As a consequence of a lost node, a finding shows only its `problem`. So that must name the addresses.
        let problem = format!("{dead}, where DNS may still send visitors");
        let evidence = "these visitors get no response";
        let next = NextStep::run("capstan lrp explain capstan-ingress").after(
            "take these addresses out of the DNS records of your sites until their proxies run; \
             for the cause",
        );
        let only_node = if facts.dead_proxies.len() == 1 { facts.dead_proxies.keys().next() } else { None };
        Finding::new(Problem::Alarm, problem, evidence, next).caused_by(only_node.map(String::as_str))
    });
    let relayed = facts.proxies_are_relayed.then(|| {
        let evidence = "they are slower than they could be, and hide the addresses of IPv6 visitors";
        let next = "upgrade their machines, and run capstan ingress set";
        Finding::new(Problem::Alarm, "the proxies do not use the network of their machines", evidence, next)
    });
    stale_proxies.into_iter().chain(dead).chain(omitted_routes).chain(relayed).collect()
}

impl Outage {
    /// The LRP, as its team calls it.
    pub fn name(&self) -> String {
        let Self { process_guid, stack, service, .. } = self;
        if stack.is_empty() { process_guid.clone() } else { format!("service {service} of {stack}") }
    }

    /// Returns the finding for this outage. It names the sites that are down, or the LRP if it has no site.
    pub fn finding(&self) -> Finding {
        let Self { process_guid: guid, sites, reason, during, .. } = self;
        let name = self.name();
        let problem = match &sites[..] {
            [] => format!("{name} is down"),
            [site] => format!("{site} is down"),
            [site, others @ ..] => format!("{site} and {} more are down", others.len()),
        };
        let during = during.as_ref().map(|occasion| format!(", during {occasion}")).unwrap_or_default();
        let problem = problem + &during;
        let separator = if reason.is_empty() { "" } else { ": " };
        let evidence = format!("{name} has no healthy instance{separator}{reason}");
        let next = self.next_step();
        Finding { outage_of: Some(guid.clone()), ..Finding::new(Problem::Alarm, problem, evidence, next) }
    }

    /// Advises to revert a running update, to restart instances that have exited, or else to inspect them. A service
    /// of a stack gets the `compose` form of the command.
    fn next_step(&self) -> NextStep {
        let Self { process_guid: guid, stack, service, .. } = self;
        let command = |lrp_subcommand: &str, compose_subcommand: &str| match stack.is_empty() {
            true => NextStep::run(format!("capstan lrp {lrp_subcommand} {guid}")),
            false => NextStep::run(format!("capstan compose -p {stack} {compose_subcommand}")),
        };
        if self.is_updating {
            let noun = if stack.is_empty() { "update" } else { "release" };
            command("revert", "rollback").after(format!("wait for its {noun}, or go back"))
        } else if self.has_exited {
            command("restart", &format!("restart {service}"))
                .after("give it restart: always, and start it again")
        } else {
            command("explain", &format!("ps {service}"))
        }
    }
}

/// Returns a sentence with the addresses whose proxy is down, and to which DNS should therefore not point. Returns
/// `None` if there are none.
pub fn dead_proxies(facts: &Diagnosis) -> Option<String> {
    let all: Vec<_> =
        facts.dead_proxies.iter().map(|(name, address)| format!("{address} ({name})")).collect();
    (!all.is_empty()).then(|| format!("the proxy is down or unreachable at {}", all.join(", ")))
}

/// Returns what is wrong with the proxies of the ingress, according to the servers that have a leader. A proxy needs
/// routes from only one server, so it is stale only if all of them list it.
pub fn proxy_problem<'a>(servers: impl Iterator<Item = &'a Diagnosis>) -> Option<String> {
    let mut servers = servers.filter(|facts| facts.led);
    let first = servers.next()?;
    let mut stale = first.unheard_proxies.clone();
    for facts in servers {
        stale.retain(|name| facts.unheard_proxies.contains(name));
    }
    if first.proxy_problem.is_some() {
        return first.proxy_problem.clone();
    }
    if stale.is_empty() {
        return None;
    }
    Some(format!("no server has sent routes to the proxy on {} for a minute", stale.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_is_stale_only_if_no_server_hears_it() {
        let problem = |unheard: [&str; 2]| {
            let facts = |name: &str| Diagnosis {
                led: true,
                unheard_proxies: vec![name.into()],
                ..Diagnosis::default()
            };
            proxy_problem(unheard.map(facts).iter())
        };
        assert_eq!(problem(["s1", "s2"]), None);
        assert!(problem(["s2", "s2"]).unwrap().contains("on s2"));
    }
}
