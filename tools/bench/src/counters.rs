//! Counters of the nodes, read from their `/metrics` pages and from the kernel.

use std::{fmt::Display, net::SocketAddr};

use bytes::Bytes;
use http::Method;

use crate::{cluster::Cluster, http_client::HttpClient, process::context_switches};

/// Counters of one node, or sums over several.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Counters {
    pub(crate) log_fsyncs: f64,
    pub(crate) state_fsyncs: f64,
    /// Processor time.
    pub(crate) cpu_seconds: f64,
    /// Context switches; `None` if the processes may be on another machine.
    pub(crate) switches: Option<f64>,
}

impl Counters {
    /// Reads the text format of Prometheus. A missing counter is zero.
    pub(crate) fn parse(page: &str) -> Self {
        let value = |name: &str| {
            let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            line.and_then(|value| value.trim().parse().ok()).unwrap_or(0.0)
        };
        Self {
            log_fsyncs: value("capstan_log_fsyncs_total"),
            state_fsyncs: value("capstan_state_fsyncs_total"),
            cpu_seconds: value("process_cpu_seconds"),
            switches: None,
        }
    }

    /// The sum over all nodes, without context switches. A page that cannot be read counts as zero.
    pub(crate) async fn sum(nodes: &[SocketAddr]) -> Self {
        let mut sum = Self::default();
        for node in nodes {
            let page =
                HttpClient::new(*node).call_expecting_success(Method::GET, "/metrics", Bytes::new()).await;
            let one = Self::parse(&String::from_utf8_lossy(&page.unwrap_or_default()));
            sum.log_fsyncs += one.log_fsyncs;
            sum.state_fsyncs += one.state_fsyncs;
            sum.cpu_seconds += one.cpu_seconds;
        }
        sum
    }

    /// Sums the counters of all nodes. The context switches are known only if the benchmark has started the nodes
    /// itself, because reading them needs the process ids.
    pub(crate) async fn of(cluster: &Cluster) -> Self {
        let nodes = cluster.processes().unwrap_or_default();
        let sum = Self::sum(&cluster.addresses).await;
        sum.with_switches_of(nodes.iter().map(|node| node.pid))
    }

    /// Adds the context switches of these processes. Without processes, or if one has ended, their number is
    /// not known.
    pub(crate) fn with_switches_of(self, processes: impl IntoIterator<Item = impl Display>) -> Self {
        let counts = processes.into_iter().map(|process| context_switches(process).ok());
        // One unknown count makes the sum unknown.
        let sum = counts.reduce(|sum, count| Some(sum? + count?)).flatten();
        Self { switches: sum.map(|switches| switches as f64), ..self }
    }

    /// The increase since `before`.
    pub(crate) fn since(self, before: Self) -> Self {
        Self {
            log_fsyncs: self.log_fsyncs - before.log_fsyncs,
            state_fsyncs: self.state_fsyncs - before.state_fsyncs,
            cpu_seconds: self.cpu_seconds - before.cpu_seconds,
            switches: self.switches.zip(before.switches).map(|(after, before)| after - before),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_are_found_on_the_page() {
        let page = "# TYPE capstan_log_fsyncs_total counter\ncapstan_log_fsyncs_total 17\n\
                    capstan_log_fsyncs_total_more 9\nprocess_cpu_seconds 1.5\ncapstan_state_fsyncs_total 2\n";
        let expected = Counters { log_fsyncs: 17.0, state_fsyncs: 2.0, cpu_seconds: 1.5, switches: None };
        assert_eq!(Counters::parse(page), expected);
        assert_eq!(Counters::parse(""), Counters::default());
    }

    #[test]
    fn switches_are_known_only_of_running_processes() {
        let of = |processes: &[&str]| Counters::default().with_switches_of(processes).switches;
        assert!(of(&["self"]).is_some());
        assert_eq!(of(&[]), None);
        assert_eq!(of(&["self", "0"]), None, "no process has this id");
    }
}
