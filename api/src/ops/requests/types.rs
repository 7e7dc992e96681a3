//! The types of requests, with their args.

use capstan_model::requests::spec::{Arg, Sequence, Specs};
use capstan_types::spin_cycle::{RequestArg, RequestListEntry};
use serde_json::Value;

use crate::{context::VisibleObjects, ops::requests::shapes};

/// The requests that callers may start, by name.
pub(crate) fn entries(specs: &Specs, visible: &VisibleObjects) -> Vec<RequestListEntry> {
    let entry = |request: &Sequence| RequestListEntry {
        name: request.name.to_string(),
        args: request.settable_args().map(arg).collect(),
    };
    specs
        .request_list()
        .into_iter()
        .filter(|request| visible.has_type(specs, &request.name))
        .map(entry)
        .collect()
}

fn arg(arg: &Arg) -> RequestArg {
    RequestArg {
        pos: 0,
        name: arg.name.to_string(),
        desc: arg.desc.to_string(),
        kind: shapes::arg_kind(arg.kind),
        given: false,
        default: arg.default.as_ref().map_or(Value::Null, |text| Value::String(text.to_string())),
        value: Value::Null,
    }
}
