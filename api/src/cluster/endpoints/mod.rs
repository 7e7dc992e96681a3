//! `/cluster/v1/endpoints`: the healthy endpoints of LRPs, for programs, proxies and monitoring.
//!
//! A node responds from the table in [`crate::context::endpoints`], which its DNS server reads too. So it
//! needs no leader, and the response says how old the state of a partitioned node is.

mod formats;
mod wanted;

use std::sync::Arc;

use capstan_model::{
    auth::{Operation, projects::ObjectKind},
    machine::budget::StatePart,
    processes::lrp::endpoints::{Endpoint, EndpointTable, List},
};
use capstan_raft_store::handle::View;
use capstan_types::cluster::{self, EndpointList, EndpointLists};
use http::StatusCode;
use tokio::time::sleep;

pub use self::formats::TRAEFIK_NAME_BYTES_MAX;
pub(crate) use self::formats::any_format;
use self::wanted::{EndpointsQuery, Format};
use crate::{
    context::{Context, VisibleObjects, endpoints::Tables},
    http::{
        error::{ApiError, InputError},
        quote::excerpt,
        request::{RequestHead, decode_segment},
        response::{self, Response, StreamError, at_index},
    },
};

/// A version of a list that a caller may have.
#[derive(Clone, Copy)]
struct KnownVersion<'a> {
    /// `None` stands for all lists together.
    name: Option<&'a str>,
    after: Option<u64>,
}

/// Responds with the endpoints under all names.
pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let wanted = EndpointsQuery::of(head.query)?;
    let (table, stale_for) = long_poll(api, head, None, &wanted).await?;
    let view = api.parts.cluster.view();
    let visible = VisibleObjects::new(view.state(), &head.caller(), Operation::Endpoints);
    // A large cluster has hundreds of thousands of names.
    let build = move |_: &View| list_response(&table, &visible, stale_for, wanted.format);
    let response = api.build_list(head, view, StatePart::Lrps, build).await?;
    Ok(api.memory.count(|| head.account(), response)?)
}

fn list_response(
    table: &EndpointTable,
    visible: &VisibleObjects,
    stale_for: Option<u64>,
    format: Format,
) -> Response {
    let lists: Vec<_> = table.lists().filter(|(name, _)| visible.has(ObjectKind::Endpoint, name)).collect();
    let response = match format {
        Format::Own => {
            let names = lists.iter().map(|(name, list)| ((*name).to_owned(), endpoints(table, list)));
            let index = table.index();
            let names = names.collect();
            response::json(StatusCode::OK, &EndpointLists { index, stale_for, names })
        }
        Format::Traefik => response::json(StatusCode::OK, &formats::traefik(table, &lists)),
        Format::Prometheus => response::json(StatusCode::OK, &formats::prometheus(table, &lists)),
    };
    at_index(response, table.index())
}

/// Responds with the endpoints under one name.
pub(crate) async fn get(api: &Context, head: &RequestHead<'_>, name: &str) -> Result<Response, ApiError> {
    let name = decode_segment(name)?;
    let wanted = EndpointsQuery::of(head.query)?;
    let (table, stale_for) = long_poll(api, head, Some(&name), &wanted).await?;
    let list = table.list(&name).ok_or_else(|| InputError::NoSuchName { name: excerpt(&name) })?;
    let lists = [(&*name, list)];
    let response = match wanted.format {
        Format::Own => {
            let index = list.index();
            let endpoints = endpoints(&table, list);
            response::json(StatusCode::OK, &EndpointList { index, stale_for, endpoints })
        }
        Format::Traefik => response::json(StatusCode::OK, &formats::traefik(&table, &lists)),
        Format::Prometheus => response::json(StatusCode::OK, &formats::prometheus(&table, &lists)),
    };
    Ok(at_index(response, table.index()))
}

/// Returns the newest endpoint table, and the result of [`staleness_secs`]. If the caller already has the current
/// version of the list `name` (`None` means all lists), first waits for the next one.
async fn long_poll(
    api: &Context,
    head: &RequestHead<'_>,
    name: Option<&str>,
    wanted: &EndpointsQuery,
) -> Result<(Arc<EndpointTable>, Option<u64>), ApiError> {
    let stale_for = staleness_secs(api, wanted)?;
    let version = KnownVersion { name, after: wanted.after };
    let mut tables =
        api.endpoints.wait_for_index(&api.parts.cluster, wanted.after.unwrap_or_default()).await?;
    let table = current_table(&tables);
    if version.is_outdated_by(&table) {
        return Ok((table, stale_for));
    }
    let mut open = api.open_stream(head)?;
    // A node that stops responds at once, and the caller continues at another one.
    tokio::select! {
        () = version.wait_for_newer(&mut tables) => {}
        () = sleep(wanted.wait) => {}
        () = open.ended() => {}
    }
    // The caller may have lost its role during the wait.
    if let Err(StreamError::Denied(denied)) = open.recheck_role_and_shutdown(Operation::Endpoints) {
        return Err(InputError::from(denied).into());
    }
    Ok((current_table(&tables), staleness_secs(api, wanted)?))
}

/// The table of a node that has caught up.
fn current_table(tables: &Tables) -> Arc<EndpointTable> {
    tables.borrow().clone().expect("`follow` sends a table before it sends an index")
}

impl KnownVersion<'_> {
    /// Waits for a table with a newer version, or until the node stops.
    async fn wait_for_newer(self, tables: &mut Tables) {
        let has_next =
            |table: &Option<Arc<EndpointTable>>| table.as_deref().is_some_and(|it| self.is_outdated_by(it));
        let _ = tables.wait_for(has_next).await;
    }

    /// Whether `table` has a newer version of the list than the caller knows. Also true if the caller knows no version,
    /// or if the list is gone.
    fn is_outdated_by(self, table: &EndpointTable) -> bool {
        let index = match self.name {
            Some(name) => table.list(name).map(List::index),
            None => Some(table.index()),
        };
        let (Some(after), Some(index)) = (self.after, index) else { return true };
        index > after
    }
}

/// Returns the seconds since this node last heard from a leader, or `None` if it has a leader.
///
/// # Errors
/// [`InputError::TooStale`] if the caller does not accept that.
fn staleness_secs(api: &Context, wanted: &EndpointsQuery) -> Result<Option<u64>, InputError> {
    let cluster = &api.parts.cluster;
    let Some(silence) = cluster.silence() else { return Ok(None) };
    if wanted.max_stale.is_some_and(|max| silence > max) {
        return Err(InputError::TooStale { silence });
    }
    if cluster.is_acknowledged() { Ok(None) } else { Ok(Some(silence.as_secs())) }
}

fn endpoints(table: &EndpointTable, list: &List) -> Vec<cluster::Endpoint> {
    table.endpoints(list).map(to_wire).collect()
}

fn to_wire(endpoint: Endpoint<'_>) -> cluster::Endpoint {
    cluster::Endpoint {
        process_guid: endpoint.key.guid.to_string(),
        instance: endpoint.key.index,
        address: endpoint.address.to_owned(),
        port: endpoint.port.host_port,
        container_port: endpoint.port.container_port,
        zone: endpoint.zone.to_owned(),
    }
}
