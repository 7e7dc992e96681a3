//! The calls about projects.

use capstan_model::auth::Operation::{Administer, Read};
use capstan_types::cluster::{ProjectCreate, ProjectEffect, ProjectList, ProjectUpdate};

use super::{ProjectAccess, Route, delete, get, json, parameters::PLAN, patch, post};
use crate::{cluster::projects, context::auth::permission::Permission::Granted};

const ALL: &str = "/cluster/v1/projects";
const ONE: &str = "/cluster/v1/projects/{project}";
/// The largest body about a project, in bytes.
const PROJECT_BYTES_MAX: usize = 32 * 1024;

pub(super) const ROUTES: &[Route] = &[
    get("list_projects", ALL, Granted(Read), "List projects")
        .counted_as("manage_auth")
        .scoped(ProjectAccess::Filtered)
        .reads()
        .responses(&[(200, json::<ProjectList>())])
        .by(serve!(|api, call| projects::list(api, call.head).await)),
    post("create_project", ALL, Granted(Administer), "Create a project")
        .counted_as("manage_auth")
        .writes()
        .with(&[PLAN])
        .takes(json::<ProjectCreate>(), PROJECT_BYTES_MAX)
        .responses(&[(200, json::<ProjectEffect>()), (201, json::<ProjectEffect>())])
        .refuses(&[409])
        .by(serve!(|api, call| projects::create(api, call.head, &call.body).await)),
    patch(
        "update_project",
        ONE,
        Granted(Administer),
        "Change the host names or the host access of a project",
    )
    .counted_as("manage_auth")
    .writes()
    .with(&[PLAN])
    .takes(json::<ProjectUpdate>(), PROJECT_BYTES_MAX)
    .responses(&[(200, json::<ProjectEffect>())])
    .refuses(&[409])
    .by(serve!(|api, call| projects::update(api, call.head, call.params[0], &call.body).await)),
    delete("remove_project", ONE, Granted(Administer), "Remove a project, but none of its objects")
        .counted_as("manage_auth")
        .writes()
        .with(&[PLAN])
        .responses(&[(200, json::<ProjectEffect>())])
        .refuses(&[409])
        .by(serve!(|api, call| projects::remove(api, call.head, call.params[0]).await)),
];
