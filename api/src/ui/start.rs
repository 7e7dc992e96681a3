//! The form of a new request, and its plan.

use std::{collections::HashMap, sync::Arc};

use capstan_model::{
    auth::Operation,
    ids::RequestId,
    requests::{
        archive as model,
        build::chain::JobSpec,
        spec::{Sequence, nearest},
        steps::ArgType,
    },
};
use capstan_raft_store::handle::View;
use capstan_ui::{
    page::Page,
    pages::request::{
        Address,
        start::{self, ArgConstraints, Form, FormArg, PlanPreview},
    },
};
use serde_json::{Map, Value};
use tokio::time::Instant;

use super::PageInput;
use crate::{
    context::{
        archive,
        auth::{requests::acl_of, visible::project_of_type},
        specs_in_use::VersionedSpecs,
    },
    http::{
        error::{ApiError, InputError},
        query,
    },
    ops::{
        self,
        requests::{create::build_in_time, outline::outline_of_plan, shapes},
    },
};

/// Renders the form that starts a request. Its values come from the query, or from the earlier request `?from=`.
/// Adds a preview of the plan if the user asks for one, the values are valid, and the user may start the request.
///
/// # Errors
/// Unusable specs, and failed reads.
pub(super) async fn page(input: &PageInput, request_type: &str) -> Result<Page, ApiError> {
    let in_use = input.api.specs_in_use(input.view.state()).await?;
    let mut offered = ops::requests::types::entries(&in_use.specs, &input.requests);
    let Some(position) = offered.iter().position(|entry| entry.name == request_type) else {
        let near = nearest(request_type, offered.iter().map(|entry| entry.name.as_str()));
        return Ok(start::unknown(request_type, near));
    };
    let declared = offered.swap_remove(position).args;
    let start_refusal = input.missing_role(
        Operation::Start,
        acl_of(&in_use.specs, request_type, input.view.state().auth.policy()).as_ref(),
        project_of_type(&in_use.specs, request_type),
    );

    let from = query::first(&input.query, "from").and_then(|id| id.parse::<RequestId>().ok());
    let (given, mut arg_errors) = match from {
        Some(from) => (args_of(input, from).await?, HashMap::new()),
        None => start::given(query::parameters(&input.query)),
    };

    // Without args there is only one plan, so the call needs no `?plan`. Job types may run a program for it.
    let asks_for_plan = query::has(&input.query, "plan") || declared.is_empty();
    let wants_plan = input.is_asked && asks_for_plan;
    let specs = Arc::clone(&in_use.specs);
    let plan = if wants_plan && arg_errors.is_empty() && start_refusal.is_none() {
        Some(plan(input, in_use, request_type, &given).await.map_err(|error| error.to_string()))
    } else {
        None
    };

    let sequence = specs.sequence(request_type);
    let args = declared.into_iter().map(|arg| FormArg {
        is_list: sequence.is_some_and(|sequence| is_list(sequence, &arg.name)),
        accepts: sequence.and_then(|sequence| accepted(sequence, &arg.name)).unwrap_or_default(),
        value: given.get(&arg.name).cloned(),
        wrong: arg_errors.remove(&arg.name),
        declared: arg,
    });
    let form = Form {
        request_type: request_type.to_owned(),
        description: sequence.map(|sequence| sequence.description.to_string()).unwrap_or_default(),
        args: args.collect(),
        from: from.map(|from| from.to_string()),
        plan,
        start_refusal,
    };
    Ok(start::page(&form, &Address::read(query::parameters(&input.query))))
}

/// The args that the caller of a request gave. The map is empty for an unknown request.
async fn args_of(input: &PageInput, request: RequestId) -> Result<Map<String, Value>, ApiError> {
    let visible = input.requests.clone();
    let read = move |view: &View| {
        let detail = model::request(view.state(), view, request)?;
        let is_visible = detail.is_some() && visible.has_request(view, request);
        Ok(if is_visible { detail } else { None })
    };
    let Some(detail) = archive::read(input.view.clone(), read).await? else { return Ok(Map::new()) };
    let args = detail.created.args.iter().filter(|arg| arg.given);
    Ok(args.map(|arg| (arg.name.to_string(), arg.value.to_value())).collect())
}

/// Builds the request as a start would, and stores nothing.
async fn plan(
    input: &PageInput,
    in_use: VersionedSpecs,
    request_type: &str,
    args: &Map<String, Value>,
) -> Result<PlanPreview, InputError> {
    let args = ops::requests::create::args_of(args);
    let built = build_in_time(&input.api.parts, in_use, (request_type, &args), Instant::now()).await?;
    let of_job = |spec: &JobSpec| (spec.id.to_string(), shapes::values(&spec.args));
    Ok(PlanPreview {
        outline: outline_of_plan(&built),
        jobs: built.chain.jobs().iter().map(of_job).collect(),
    })
}

/// Whether a spec repeats steps for the elements of an arg, itself or in a sequence that it calls.
fn is_list(sequence: &Sequence, arg: &str) -> bool {
    sequence.args.iter().any(|declared| *declared.name == *arg && declared.is_list)
}

/// The values that an arg accepts. `None` in Spin Cycle's format, whose args accept any value.
fn accepted(sequence: &Sequence, arg: &str) -> Option<ArgConstraints> {
    let rules = sequence.args.iter().find(|declared| *declared.name == *arg)?.rules.as_ref()?;
    Some(ArgConstraints {
        is_boolean: rules.value_type == ArgType::Boolean,
        choices: rules.choices.iter().map(ToString::to_string).collect(),
        pattern: rules.pattern.as_deref().map(str::to_owned),
    })
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn an_arg_is_a_list_if_a_step_is_repeated_for_it() {
        let text = "
sequences:
  upgrade:
    request: true
    args:
      required:
        - name: hosts
          desc: The hosts
        - name: command
          desc: The command that reports the end
    nodes:
      all:
        category: sequence
        type: each-host
        args:
          - expected: names
            given: hosts
        deps: []
      report:
        category: job
        type: shell-command
        args:
          - expected: cmd
            given: command
        deps: [all]
  each-host:
    args:
      required:
        - name: names
          desc: The hosts
    nodes:
      one:
        category: sequence
        type: one-host
        each:
          - names:host
        deps: []
  one-host:
    args:
      required:
        - name: host
          desc: The host
    nodes:
      install:
        category: job
        type: shell-command
        args:
          - expected: cmd
            given: host
        deps: []
";
        let specs = capstan_formats::spec::load([("upgrade.yaml", text)]).unwrap();
        let upgrade = specs.sequence("upgrade").unwrap();
        assert!(is_list(upgrade, "hosts"));
        assert!(!is_list(upgrade, "command"));
    }
}
