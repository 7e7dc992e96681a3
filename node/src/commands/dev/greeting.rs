//! The message of `capstan dev` about a ready cluster: addresses, and commands to try.

use std::{fmt::Write, time::Duration};

use capstan_client::spin_cycle::{ArgKind, RequestListEntry};

use super::{layout::ClusterLayout, output};

/// The most requests that the message suggests.
const REQUESTS_SHOWN: usize = 3;
/// The first HTTP port that client commands call without --addr.
const DEFAULT_BASE_PORT: u16 = 8641;

/// Builds the message about a ready cluster: its machines, and commands to try.
/// `context` is the one that client commands call without --addr.
pub(super) fn text(
    layout: &ClusterLayout,
    took: Duration,
    requests: &[RequestListEntry],
    program: &str,
    context: Option<&str>,
) -> String {
    let servers = layout.nodes.len();
    let machines = servers + layout.workers.len();
    let nodes = if machines == 1 { "1 node is".to_owned() } else { format!("{machines} nodes are") };
    let verb = if layout.is_restart { "back" } else { "ready" };
    let data = output::short(&layout.directory);
    let mut text = format!("\n{nodes} {verb} after {:.2} s, data in {data}\n", took.as_secs_f64());
    for machine in &layout.nodes {
        let _ = writeln!(text, "  node n{}  {}", machine.id, machine.url());
    }
    for machine in layout.workers.iter().filter(|machine| machine.id().is_some()) {
        let _ = writeln!(text, "  node {}  worker", machine.name());
    }

    let first = &layout.nodes[0];
    // With a single server, this is the first one again.
    let second = &layout.nodes[1 % servers];
    let addresses: Vec<_> = layout.nodes.iter().map(|machine| machine.http.to_string()).collect();
    let addr_flag = if first.http.port() == DEFAULT_BASE_PORT && context.is_none() {
        String::new()
    } else {
        format!(" --addr {}", addresses.join(","))
    };
    text += "\nTry, in another terminal:\n";
    for request in requests.iter().filter(|request| runs_by_name_alone(request)).take(REQUESTS_SHOWN) {
        let _ = writeln!(text, "  {program} request start {} --wait{addr_flag}", request.name);
    }
    let _ = write!(
        text,
        "  {program} cluster status{addr_flag}\n  \
         {program} ui{addr_flag}\n  \
         curl -X PUT --data hello {}/cluster/v1/variables/greeting\n  \
         curl {}/cluster/v1/variables/greeting\n",
        first.url(),
        second.url(),
    );
    if let Some(context) = context {
        let switch = match first.http.port() {
            DEFAULT_BASE_PORT => "context use local".to_owned(),
            _ => format!("login {}", first.http),
        };
        let _ = write!(
            text,
            "\nWithout --addr, commands call the context {context}. To switch to this cluster:\n  \
             {program} {switch}\n"
        );
    }
    text + "\nCtrl-C stops the cluster; the data stays.\n"
}

/// Whether a request needs no args, and its name no quotes in a shell.
fn runs_by_name_alone(request: &RequestListEntry) -> bool {
    let is_plain = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '.' | '/' | ':');
    let is_word = !request.name.starts_with('-') && request.name.chars().all(is_plain);
    is_word && request.args.iter().all(|arg| arg.kind != ArgKind::Required)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_suggestion_runs_as_it_is() {
        let directory = tempfile::tempdir().unwrap();
        let layout = ClusterLayout::plan(directory.path(), 2, 9000).unwrap();
        let request = |name: &str, kind: &str| -> RequestListEntry {
            let arg = json!({
                "Pos": 0, "Name": "host", "Desc": "", "Type": kind, "Given": false, "Default": null, "Value": null,
            });
            serde_json::from_value(json!({ "Name": name, "Args": [arg] })).unwrap()
        };
        let requests = [
            request("restart all", "optional"),
            request("stop-host", "required"),
            request("test", "optional"),
        ];
        let text = text(&layout, Duration::from_millis(840), &requests, "capstan", None);
        let expected = "
2 nodes are ready after 0.84 s, data in DIR
  node n1  http://127.0.0.1:9000
  node n2  http://127.0.0.1:9001

Try, in another terminal:
  capstan request start test --wait --addr 127.0.0.1:9000,127.0.0.1:9001
  capstan cluster status --addr 127.0.0.1:9000,127.0.0.1:9001
  capstan ui --addr 127.0.0.1:9000,127.0.0.1:9001
  curl -X PUT --data hello http://127.0.0.1:9000/cluster/v1/variables/greeting
  curl http://127.0.0.1:9001/cluster/v1/variables/greeting

Ctrl-C stops the cluster; the data stays.
";
        assert_eq!(text.replace(&output::short(&layout.directory), "DIR"), expected);
    }

    #[test]
    fn no_suggestion_calls_the_cluster_of_the_current_context() {
        let directory = tempfile::tempdir().unwrap();
        let layout = ClusterLayout::plan(directory.path(), 1, DEFAULT_BASE_PORT).unwrap();
        let text = text(&layout, Duration::ZERO, &[], "capstan", Some("prod"));
        assert!(text.contains("  capstan cluster status --addr 127.0.0.1:8641\n"), "{text}");
        assert!(
            text.contains("context prod. To switch to this cluster:\n  capstan context use local\n"),
            "{text}"
        );
    }
}
