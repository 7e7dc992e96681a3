//! The calls that run a command in an instance.

use capstan_model::auth::{Operation::ExecInLrps, projects::ObjectKind};
use capstan_types::cluster::{
    EXEC_BYTES_MAX, ExecAccepted, ExecInput, ExecOutput, ExecRead, ExecStart, ExecStarted,
};

use super::{BodyFormat, ProjectAccess, Route, json, post};
use crate::{cluster::exec, context::auth::permission::Permission::Granted};

/// The largest body with a command, in bytes.
const COMMAND_BYTES_MAX: usize = 64 * 1024;

pub(super) const ROUTES: &[Route] = &[
    post(
        "start_exec",
        "/cluster/v1/lrps/{process_guid}/exec",
        Granted(ExecInLrps),
        "Create a session that runs a command in an instance",
    )
    .counted_as("exec")
    .takes(json::<ExecStart>(), COMMAND_BYTES_MAX)
    .responses(&[(201, json::<ExecStarted>())])
    .refuses(&[409, 503, 504])
    .scoped(ProjectAccess::Path(ObjectKind::Lrp))
    .by(serve!(|api, call| exec::start(api, call.head, call.params[0], &call.body).await)),
    post(
        "write_exec_input",
        "/cluster/v1/exec/{session}/input",
        Granted(ExecInLrps),
        "Send input to a command, resize its terminal, or end it",
    )
    .counted_as("exec")
    // Base64 adds a third.
    .takes(json::<ExecInput>(), 2 * EXEC_BYTES_MAX)
    .parsed_as(BodyFormat::Raw)
    .responses(&[(200, json::<ExecAccepted>())])
    .refuses(&[409, 503])
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| exec::input(api, call.head, call.params[0], &call.body).await)),
    post(
        "read_exec_output",
        "/cluster/v1/exec/{session}/output",
        Granted(ExecInLrps),
        "Wait for the next output of a command, or for its end",
    )
    .counted_as("exec")
    .takes(json::<ExecRead>(), 1024)
    .responses(&[(200, json::<ExecOutput>())])
    .refuses(&[409, 503])
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| exec::output(api, call.head, call.params[0], &call.body).await)),
];
