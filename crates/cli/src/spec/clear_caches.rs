//! `capstan spec clear-caches TYPE`.

use capstan_client::{Precondition, ReadOptions, spin_cycle::RequestFilter};
use capstan_model::requests::{spec::did_you_mean, steps::cache_variable};

use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::CallOptions,
    text::escape,
};

/// Clears the caches of a request type, by writing the variable whose revision is part of their names.
pub(super) async fn run(
    request_type: String,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    // Also search past requests, because the request type of `capstan run FILE` is in no spec.
    let runs = RequestFilter { kind: Some(request_type.clone()), ..RequestFilter::default() };
    let types = client.request_list().await?;
    let is_known = types.iter().any(|entry| entry.name == request_type)
        || !client.requests(&runs, ReadOptions::default()).await?.is_empty();
    let variable = if is_known { cache_variable(&request_type) } else { None };
    let variable = variable.ok_or_else(|| {
        let hint = did_you_mean(&request_type, types.iter().map(|entry| entry.name.as_str()));
        Failure::new(
            Exit::NotFound,
            format!("there is no request type {request_type}{hint}"),
            "capstan request ls",
        )
    })?;
    client.put_variable(&variable.to_string(), (console.now)().to_string(), Precondition::default()).await?;
    let line = format!("cleared the caches of {}", escape::line(&request_type));
    options.output.print(&serde_json::json!({ "cleared": request_type }), line, console)
}
