//! When each try of a request ran, and how it ended.

use capstan_model::{
    ids::RequestId,
    machine::{rows::LoadError, state::State},
    requests::archive::{self, Try},
};
use capstan_raft_store::handle::View;
use capstan_types::cluster::JobTry;

use crate::{http::times::utc, ops::machines};

/// The tries of a request by their start. `None` for an unknown request.
pub(crate) fn tries(view: &View, request: RequestId) -> Result<Option<Vec<JobTry>>, LoadError> {
    let tries = archive::tries(view.state(), view, request)?;
    Ok(tries.map(|tries| tries.iter().map(|tried| to_wire(view.state(), tried)).collect()))
}

fn to_wire(state: &State, tried: &Try) -> JobTry {
    JobTry {
        job: tried.job.to_string(),
        try_no: tried.try_no.0,
        state: tried.state.name().to_owned(),
        exit: tried.exit,
        error: tried.error.to_string(),
        node: tried.node.map(|node| node.0),
        node_name: tried.node.and_then(|node| machines::name(state, node)),
        started_at: utc(tried.started_at),
        finished_at: tried.finished_at.map(utc),
        outputs: super::shapes::values(&tried.outputs),
    }
}
