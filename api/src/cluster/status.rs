//! `/cluster/v1/status`: the cluster as this node sees it. The response needs no other node.

use capstan_model::auth::{Operation, projects::ObjectKind};
use capstan_types::cluster::Diagnosis;
use http::StatusCode;

use crate::{
    context::{Context, VisibleObjects},
    http::{
        request::RequestHead,
        response::{self, Response},
    },
    ops::{backups, problems, status::local_cluster_status},
};

/// Responds with this node's view of the cluster. A caller who may see only some objects gets no alarms, and a
/// redacted diagnosis.
pub(crate) fn status(api: &Context, head: &RequestHead<'_>) -> Response {
    let mut status = local_cluster_status(api);
    // Clients need the servers, the version and the platform. Problems may name the objects of any project.
    let view = api.parts.cluster.view();
    let visible = VisibleObjects::objects(&view, head);
    if !visible.is_all() {
        let is_visible = backups::visible_subjects(view.state(), &head.caller(), Operation::Read);
        status.alarms.clear();
        status.diagnosis = status.diagnosis.map(|full| Diagnosis {
            redacted: true,
            outages: problems::sites_down(
                view.state(),
                |guid| visible.has(ObjectKind::Lrp, guid),
                api.parts.clock.wall(),
            ),
            repository: backups::health(api, view.state(), is_visible),
            led: full.led,
            auth_required: full.auth_required,
            held: full.held,
            one_voter_is_enough: full.one_voter_is_enough,
            certificate: full.certificate,
            platform: full.platform,
            ..Diagnosis::default()
        });
    }
    response::json(StatusCode::OK, &status)
}
