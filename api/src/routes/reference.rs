//! Prints `docs/reference/routes.md` from the table. `UPDATE_GOLDENFILES=1` updates the page.

use std::{fmt::Write as _, io::Write as _};

use goldenfile::Mint;

use super::{APIS, Permission, ProjectAccess, Route, ui};

const HEAD: &str = "\
# Routes

This page lists the API calls that a node serves. [Calling the HTTP API](api.md) has the rules that they
share. `GET /cluster/v1/openapi.json` describes parameters, bodies and responses for programs.

The column *scoped roles* says whether a role such as `operator@shop` counts: for objects of its
[own project](../operations/projects.md), in a list that is *filtered* to these, or for data that all projects share (*yes*).

The last column is the value of the label `operation` in the [metrics](metrics.md) of API calls.
";

const TITLES: [&str; APIS.len() + 1] = [
    "The cluster",
    "Steps, triggers and secrets",
    "Certificates of the ingress",
    "Sign-in",
    "Versions of processes",
    "Images",
    "Volumes",
    "Backups",
    "Compose stacks",
    "Projects",
    "Commands in instances",
    "Healthy endpoints",
    "Routes of the ingress",
    "Requests, as in Spin Cycle",
    "Processes and tasks, as in the Receptor",
    "The web UI",
];

#[test]
fn the_reference_of_routes_is_current() {
    let mut page = HEAD.to_owned();
    for (title, routes) in TITLES.into_iter().zip(APIS.iter().copied().chain([ui::ROUTES])) {
        write!(
            page,
            "\n## {title}\n\n| call | purpose | needs | scoped roles | largest body | counted as |\n|---|---|---|---|---|---|\n"
        )
        .unwrap();
        for route in routes {
            page.push_str(&row(route));
        }
    }
    let mut files = Mint::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference"));
    files.new_goldenfile("routes.md").unwrap().write_all(page.as_bytes()).unwrap();
}

fn row(route: &Route) -> String {
    let Route { method, path, description, permission, counted_as, .. } = route;
    let scoped = if *permission == Permission::Open { ProjectAccess::Shared } else { route.scoped };
    let body = route.body.map(|body| size(body.bytes_max)).unwrap_or_default();
    format!("| `{method} {path}` | {description} | {permission} | {scoped} | {body} | `{counted_as}` |\n")
}

fn size(bytes: usize) -> String {
    match bytes {
        ..1024 => format!("{bytes} bytes"),
        1024..1_048_576 => format!("{} KiB", bytes / 1024),
        _ => format!("{} MiB", bytes / 1_048_576),
    }
}
