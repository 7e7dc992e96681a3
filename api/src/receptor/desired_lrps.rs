//! `/v1/desired_lrps`: the LRPs to keep running.

use std::sync::Arc;

use capstan_model::{
    auth::{
        Caller, Operation,
        projects::{ObjectKind, authorise_on},
    },
    machine::{budget::StatePart, command::Command, versions},
    processes::lrp::{
        command::{Desire, LrpCommand, UpdateDesired},
        validate::{self, ValidDesired},
    },
};
use capstan_raft_store::handle::View;
use capstan_types::DesiredLrpCreate;
use http::{StatusCode, header::ETAG};

use super::{
    at_index, error, extras, go_json, later_fields::LaterFields, page::PageQuery, placement_tags, propose,
    tag,
};
use crate::{
    context::{Context, VisibleObjects, read},
    http::{
        error::{ApiError, CreateError, InputError, lrps::LrpRefusal},
        request::{RequestHead, decode_segment, process_guid},
        response::{Response, empty},
    },
    ops::{
        self,
        lrps::{enforcement, generate, shapes},
    },
    receptor::response,
};

/// Validates the body and creates the LRP. A header of the response lists the fields that Capstan accepts but does not
/// enforce.
pub(crate) async fn create(api: &Context, head: &RequestHead<'_>, body: &[u8]) -> Result<Response, ApiError> {
    let mut lrp: DesiredLrpCreate = go_json::from_body(body)?;
    ops::nodes::resolve_cell(api, &mut lrp.cell).await?;
    // An LRP that runs everywhere has its selector in `everywhere`.
    placement_tags::add_to(lrp.everywhere.as_mut().unwrap_or(&mut lrp.selector), body)?;

    let view = api.parts.cluster.view();
    let mut later_fields = LaterFields::read(body, view.state(), &lrp.process_guid);
    let is_lrp = true;
    let extras = extras::read(body, &lrp.rootfs, is_lrp, &mut later_fields)?;
    let ValidDesired { process_guid: guid, mut definition, mut changeable } =
        validate::extended_desired(&lrp, &extras).map_err(LrpRefusal::Lrp)?;
    later_fields.apply_to("setup", definition.setup.as_mut())?;
    later_fields.apply_to("action", Some(&mut definition.action))?;
    later_fields.apply_to("monitor", definition.monitor.as_mut())?;

    let unenforced =
        enforcement::unenforced(view.state(), guid.as_str(), &definition, &later_fields.dropped());
    // The state can store the dropped fields only from cluster version 7 on.
    if view.state().allows(versions::V7) {
        changeable.dropped_fields = later_fields.dropped();
    }
    drop(view);

    let success_response = enforcement::add_unenforced_header(empty(StatusCode::CREATED), &unenforced);
    let location = format!("/v1/desired_lrps/{guid}");
    let draw = generate(&*api.parts.entropy);
    let desire = Desire { guid, definition: Arc::new(definition), changeable, draw };
    let command = Command::Lrp(LrpCommand::Desire(Arc::new(desire)));
    let proposed = propose(api, head, body, command, success_response).await;
    proposed.map_err(|error| CreateError::locate(error, location))
}

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let page_query = PageQuery::of(head.query)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let visible = VisibleObjects::objects(&view, head);
    let caller = head.caller();
    api.build_list(head, view, StatePart::Lrps, move |view| page(view, &page_query, &visible, &caller))
        .await?
}

/// Responds with one page of the LRPs that the caller may see, limited to the domain in the query, if any.
fn page(
    view: &View,
    page_query: &PageQuery,
    visible: &VisibleObjects,
    caller: &Caller,
) -> Result<Response, ApiError> {
    let lrps = view.state().lrps.desired_after(page_query.after.as_deref());
    let lrps = lrps.filter(|desired| visible.has(ObjectKind::Lrp, desired.guid.as_str()));
    let mut of_domain = lrps.filter(|desired| page_query.includes(&desired.definition.domain)).peekable();
    // A caller who may not read the domain gets a refusal. With an empty list, `compose down` would report success
    // for the services of another project.
    if let Some(domain) = page_query.domain()
        && of_domain.peek().is_none()
    {
        let policy = view.state().auth.policy();
        let domain = ObjectKind::Domain.named(domain);
        authorise_on(policy, caller, Operation::Read, None, &domain).map_err(InputError::from)?;
    }
    let page =
        page_query.response(of_domain.map(|desired| (desired.guid.to_string(), shapes::desired(desired))));
    Ok(at_index(page, view.index()))
}

pub(crate) async fn get(api: &Context, head: &RequestHead<'_>, guid: &str) -> Result<Response, ApiError> {
    let guid = decode_segment(guid)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let response = match view.state().lrps.desired(&guid) {
        Some(desired) => {
            let mut response = response::json(StatusCode::OK, &shapes::desired(desired));
            response.headers_mut().insert(ETAG, tag::etag(desired.tag));
            response
        }
        None => error::response(&LrpRefusal::NoSuchLrp { guid: guid.into_owned() }.into(), &api.names()),
    };
    Ok(at_index(response, view.index()))
}

/// Changes the fields that the body has.
pub(crate) async fn update(
    api: &Context,
    head: &RequestHead<'_>,
    guid: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let update = validate::update(&go_json::from_body(body)?).map_err(LrpRefusal::Lrp)?;
    let guid = process_guid(guid)?;
    let if_tag = tag::parse_if_match(head.headers)?;
    let update = UpdateDesired { guid, update, draw: generate(&*api.parts.entropy), if_tag };
    let command = Command::Lrp(LrpCommand::Update(Box::new(update)));
    propose(api, head, body, command, empty(StatusCode::NO_CONTENT)).await
}

/// Removes an LRP. Its instances stop after the response.
pub(crate) async fn remove(
    api: &Context,
    head: &RequestHead<'_>,
    guid: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let guid = process_guid(guid)?;
    let if_tag = tag::parse_if_match(head.headers)?;
    let command = Command::Lrp(LrpCommand::Remove { guid, if_tag });
    propose(api, head, body, command, empty(StatusCode::NO_CONTENT)).await
}
