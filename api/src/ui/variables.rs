//! `/ui/variables`: a list, or with `?name=` one variable and its last changes. No page shows a value.

use std::borrow::Cow;

use capstan_model::{
    auth::{
        Operation,
        projects::{ObjectKind, authorise_somewhere},
    },
    history::{EventPlace, PublicEvent, VariableNews},
    ids::VariableName,
    machine::rows::LoadError,
};
use capstan_raft_store::handle::View;
use capstan_types::cluster::PastEvent;
use capstan_ui::{
    page::Page,
    pages::variables::{self as ui, ROWS_MAX, Variable, Variables},
};

use super::PageInput;
use crate::{
    context::{archive, auth::scoped::check_object},
    http::{error::ApiError, query},
    ops::{
        events::{filter::EventFilter, past::select},
        variables::{self, entry},
    },
};

/// The most changes on the page of a variable.
const CHANGES_MAX: usize = 10;

/// Renders the variable `?name=` with its last changes or, without a name, one page of the list of variables.
pub(super) async fn page(input: &PageInput) -> Result<Page, ApiError> {
    let variables = &input.view.state().variables;
    let parameter = |name: &str| query::first(&input.query, name).map(Cow::into_owned).unwrap_or_default();
    let name = parameter("name").trim().to_owned();
    let refused =
        input.missing_role(Operation::WriteVariables, None, input.owner(ObjectKind::Variable, &name));
    if !name.is_empty() {
        let PageInput { api, view, caller, .. } = input;
        check_object(api, view, caller, Operation::Read, ObjectKind::Variable, &name).await?;
        let (entry, changes) = match name.parse::<VariableName>() {
            Ok(name) => {
                let entry = variables.get(&name).map(|variable| entry(&name, variable));
                let last_changes =
                    archive::read(input.view.clone(), move |view| changes(view, &name)).await?;
                (Ok(entry), last_changes)
            }
            Err(error) => (Err(error.to_string()), Vec::new()),
        };
        return Ok(ui::variable_page(&Variable { name, entry, changes, refused }));
    }

    let prefix = parameter("prefix");
    let after = parameter("after");
    let may_write_somewhere =
        authorise_somewhere(input.policy(), &input.caller, Operation::WriteVariables).is_ok();
    let refused = if may_write_somewhere { None } else { refused };
    let cursor = if after.is_empty() { None } else { Some(after.as_str()) };
    let list = variables::page(variables, &input.objects, &prefix, cursor, ROWS_MAX);
    Ok(ui::page(&Variables { prefix, after, list, refused }))
}

/// The last events of a variable, as far as a search of the newest events finds them.
fn changes(view: &View, name: &VariableName) -> Result<Vec<PastEvent>, LoadError> {
    let is_of_variable = |event: &PublicEvent| match event {
        PublicEvent::Variable(
            VariableNews::Set { name: changed, .. } | VariableNews::Deleted { name: changed },
        ) => changed == name,
        _ => false,
    };
    Ok(select(view, &EventFilter::default(), EventPlace::Newest, CHANGES_MAX, is_of_variable)?.events)
}
