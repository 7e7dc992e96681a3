//! Buttons that change something. The script of the page makes the call with the user's token, after a
//! confirmation, and shows an error beside the button.

use maud::{Markup, html};
use serde_json::Value;

/// A button that makes one call of the API.
#[derive(Debug, Clone)]
pub struct Action {
    pub label: String,
    pub method: &'static str,
    /// With encoded segments, such as `/cluster/v1/requests/dc05…/pause`.
    pub path: String,
    /// The body, as JSON.
    pub body: Option<Value>,
    /// The question before the call. It names the object and the effect. `None` only if the call changes
    /// nothing that matters.
    pub ask: Option<String>,
    /// What the user types first. Each field becomes a key of the body, unless it is empty.
    pub fields: Vec<Field>,
    /// The entity tag of the object that the page shows, such as `"7"` with its quotes; `*` if the object
    /// does not exist yet. The call fails if that has changed.
    pub seen: Option<String>,
    /// Why the user cannot do this, such as "needs the role deploy"; the button is disabled then.
    pub refused: Option<String>,
    /// Whether it is the usual choice.
    pub is_main: bool,
    /// The page that opens after the call. `{id}` stands for the field `id` of the response. `None` stays on
    /// this one.
    pub then: Option<String>,
    /// What the user sees of the response: one of its fields, such as a new token, or all of it if this is
    /// empty, such as the value of a variable.
    pub shows: Option<&'static str>,
}

/// An input of an action's dialog.
#[derive(Debug, Clone)]
pub struct Field {
    /// The field of the body. If it is empty, the text is the whole body, and may have many lines.
    pub name: String,
    pub label: String,
    pub value: String,
    pub is_number: bool,
}

impl Action {
    /// Returns an action that asks the question `ask`, and then sends a `POST` without a body to `path`.
    pub fn post(label: &str, path: String, ask: String) -> Self {
        Self {
            label: label.to_owned(),
            method: "POST",
            path,
            body: None,
            ask: Some(ask),
            fields: Vec::new(),
            seen: None,
            refused: None,
            is_main: false,
            then: None,
            shows: None,
        }
    }

    /// Renders the button. Its `data-` attributes tell the script of the page which API call to make.
    pub fn button(&self) -> Markup {
        let fields: Vec<_> = self
            .fields
            .iter()
            .map(|field| {
                serde_json::json!({
                    "name": field.name, "label": field.label, "value": field.value, "number": field.is_number,
                })
            })
            .collect();
        let fields = (!fields.is_empty()).then(|| Value::Array(fields).to_string());
        html! {
            span.action {
                button type="button" .main[self.is_main] disabled[self.refused.is_some()]
                    title=[&self.refused] data-method=(self.method) data-path=(self.path)
                    data-body=[self.body.as_ref().map(ToString::to_string)] data-ask=[&self.ask]
                    data-fields=[fields] data-seen=[&self.seen] data-then=[&self.then]
                    data-shows=[self.shows] { (self.label) }
                @if let Some(refused) = &self.refused { small.refused { (refused) } }
            }
        }
    }
}
