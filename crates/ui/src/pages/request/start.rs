//! The form of a new request, and its plan.

use std::collections::{BTreeMap, HashMap};

use capstan_types::{
    cluster::{OutlineItem, RequestOutline},
    input::search::start_command,
    spin_cycle::{ArgKind, RequestArg},
    words::plain,
};
use maud::{Markup, html};
use serde_json::{Map, Value, json};

use super::{
    address::Address,
    choice::Choice,
    steps::is_group,
    table::{Columns, StepTable},
};
use crate::{
    page::{Block, Page, Section},
    pages::{
        amounts::count,
        text::{encoded, shortened},
    },
    parts::{Action, command, failure},
};

/// The longest list of args in a row of the plan, in characters.
const ARGS_CHARS_MAX: usize = 120;
/// The longest value in the question before the start, in characters.
const ASKED_CHARS_MAX: usize = 60;

/// The data of the form that starts a new request.
#[derive(Debug, Clone)]
pub struct Form {
    pub request_type: String,
    /// Empty if the spec has none.
    pub description: String,
    /// The args that callers may set.
    pub args: Vec<FormArg>,
    /// The request whose args are in the form.
    pub from: Option<String>,
    /// The plan, or why there is none; `None` until the user asks for it.
    pub plan: Option<Result<PlanPreview, String>>,
    /// Why the reader cannot start such requests.
    pub start_refusal: Option<String>,
}

/// The input for one arg in the form that starts a new request.
#[derive(Debug, Clone)]
pub struct FormArg {
    pub declared: RequestArg,
    /// Whether the spec repeats steps for its elements.
    pub is_list: bool,
    pub accepts: ArgConstraints,
    pub value: Option<Value>,
    /// What the user typed instead of a value.
    pub wrong: Option<InvalidInput>,
}

/// The values that an arg accepts. The node checks them, because browsers have other regular expressions.
#[derive(Debug, Clone, Default)]
pub struct ArgConstraints {
    pub is_boolean: bool,
    /// Empty for any value.
    pub choices: Vec<String>,
    pub pattern: Option<String>,
}

/// Text typed into a form that is not a valid value of its arg, and the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidInput {
    pub text: String,
    pub reason: String,
}

/// The steps that a new request would run, shown with its form.
#[derive(Debug, Clone)]
pub struct PlanPreview {
    pub outline: RequestOutline,
    /// The args of its jobs, by job.
    pub jobs: HashMap<String, Map<String, Value>>,
}

/// How a field shows a value. Its name begins with this word.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shape {
    Text,
    /// A string for each line.
    Lines,
    Json,
}

impl Shape {
    const ALL: [Self; 3] = [Self::Text, Self::Lines, Self::Json];

    /// Returns the prefix of a form field's name, which says how to parse its value.
    fn prefix(self) -> &'static str {
        match self {
            Self::Text => "arg.",
            Self::Lines => "list.",
            Self::Json => "json.",
        }
    }

    /// Returns the simplest shape in which the value survives being written into a field and read back.
    fn of(value: Option<&Value>, is_list: bool) -> Self {
        let fits_on_a_line = |value: &Value| {
            value.as_str().is_some_and(|text| !text.is_empty() && text.trim() == text && !text.contains('\n'))
        };
        match value {
            None if is_list => Self::Lines,
            None => Self::Text,
            Some(Value::String(_)) if !is_list => Self::Text,
            Some(Value::Array(elements)) if !elements.is_empty() && elements.iter().all(fits_on_a_line) => {
                Self::Lines
            }
            Some(_) => Self::Json,
        }
    }

    fn write(self, value: &Value) -> String {
        match (self, value) {
            (Self::Lines, Value::Array(lines)) => lines.iter().map(plain).collect::<Vec<_>>().join("\n"),
            (Self::Json, value) => value.to_string(),
            (_, value) => plain(value),
        }
    }

    fn read(self, text: &str) -> Result<Value, String> {
        match self {
            Self::Text => Ok(text.replace("\r\n", "\n").into()),
            Self::Lines => Ok(text.lines().map(str::trim).filter(|line| !line.is_empty()).collect()),
            Self::Json => serde_json::from_str(text).map_err(|error| format!("This is not JSON: {error}.")),
        }
    }
}

/// Reads the args from the decoded parameters of a query. Returns the valid values and the invalid inputs, both by
/// the name of the arg. It skips empty fields.
pub fn given<N: AsRef<str>, V: AsRef<str>>(
    parameters: impl Iterator<Item = (N, V)>,
) -> (Map<String, Value>, HashMap<String, InvalidInput>) {
    let mut args = Map::new();
    let mut invalid_inputs = HashMap::new();
    for (name, text) in parameters.filter(|(_, text)| !text.as_ref().is_empty()) {
        let name = name.as_ref();
        let text = text.as_ref();
        let field =
            Shape::ALL.into_iter().find_map(|shape| Some((shape, name.strip_prefix(shape.prefix())?)));
        let Some((shape, name)) = field else { continue };
        match shape.read(text) {
            Ok(value) => {
                args.insert(name.to_owned(), value);
            }
            Err(reason) => {
                invalid_inputs.insert(name.to_owned(), InvalidInput { text: text.to_owned(), reason });
            }
        }
    }
    (args, invalid_inputs)
}

/// Renders the form, the plan if the user asked for it, and the equivalent command once all args are valid. `address`
/// says which groups of the plan are open.
pub fn page(form: &Form, address: &Address) -> Page {
    let args = args(form);
    let mut blocks = vec![Block::new("form", fields(form))];
    match &form.plan {
        None => {}
        Some(Err(reason)) => blocks.push(Block::new("plan", failure(reason))),
        Some(Ok(plan)) => blocks.extend(plan_blocks(form, &args, plan, address)),
    }
    if form.args.iter().all(is_ready) {
        let line = command_line(&form.request_type, &args);
        blocks.push(Block::new("command", html! { (command(&line)) }));
    }
    Page { title: format!("Start {}", form.request_type), section: Section::Requests, blocks }
}

/// The page of a type that no spec defines. `near` is a similar one.
pub fn unknown(request_type: &str, near: Option<&str>) -> Page {
    let content = html! {
        h1 { "No such request type" }
        p { "The specs do not define a request " b { (request_type) } "." }
        @if let Some(near) = near {
            p { "Did you mean " a href={ "/ui/start/" (encoded(near)) } { (near) } "?" }
        }
        p { a href="/ui/requests?start" { "All requests that can be started" } }
    };
    let blocks = vec![Block::new("gone", content)];
    Page { title: "No such request type".to_owned(), section: Section::Requests, blocks }
}

fn args(form: &Form) -> BTreeMap<&str, &Value> {
    form.args.iter().filter_map(|arg| Some((&*arg.declared.name, arg.value.as_ref()?))).collect()
}

/// Whether a request could start with this arg as it is.
fn is_ready(arg: &FormArg) -> bool {
    let is_missing = arg.value.is_none() && arg.declared.kind == ArgKind::Required;
    arg.wrong.is_none() && !is_missing
}

/// Renders the heading and the form, which has an input for each arg and a button that asks for the plan.
fn fields(form: &Form) -> Markup {
    let is_start_refused = form.start_refusal.is_some();
    html! {
        div.head { h1 { "Start " (form.request_type) } }
        @if !form.description.is_empty() { p.facts { (form.description) } }
        @if let Some(from) = &form.from {
            p.facts { "with the args of " a href={ "/ui/requests/" (from) } { code { (from) } } }
        }
        form.start action={ "/ui/start/" (encoded(&form.request_type)) } {
            @if form.args.is_empty() { p.dim { "This type of request has no args." } }
            @for (index, arg) in form.args.iter().enumerate() { (field(index, arg)) }
            input type="hidden" name="plan" value="1";
            div.actions {
                button type="submit" class=[form.plan.is_none().then_some("main")]
                    disabled[is_start_refused] { "Show the plan" }
                @if let Some(refused) = &form.start_refusal { small.refused { (refused) } }
            }
        }
    }
}

/// Renders the input for one arg: a checkbox, a select, a text field or a text area. `index` is the position of the
/// arg in the form.
fn field(index: usize, arg: &FormArg) -> Markup {
    let RequestArg { name, desc, kind, default, .. } = &arg.declared;
    let (shape, text) = match (&arg.wrong, &arg.value) {
        (Some(wrong), _) => (Shape::Json, wrong.text.clone()),
        (None, Some(value)) => {
            let shape = Shape::of(Some(value), arg.is_list);
            (shape, shape.write(value))
        }
        (None, None) => (Shape::of(None, arg.is_list), String::new()),
    };
    let id = format!("arg-{index}");
    let input_name = format!("{}{name}", shape.prefix());
    let is_required = *kind == ArgKind::Required;
    let default = Some(plain(default)).filter(|text| !default.is_null() && !text.is_empty());
    let ArgConstraints { is_boolean, choices, pattern } = &arg.accepts;

    // A value that a checkbox or a select cannot show stays in a text field.
    let is_single = !arg.is_list && arg.wrong.is_none();
    let text_input_name = format!("{}{name}", Shape::Text.prefix());
    if *is_boolean && is_single && ["", "true", "false"].contains(&&*text) {
        let value = if text.is_empty() { default.as_deref() } else { Some(text.as_str()) };
        let is_checked = value == Some("true");
        return html! {
            div.field {
                // An unchecked box sends nothing. Of two fields with one name, the last counts.
                input type="hidden" name=(text_input_name) value="false";
                label.plain {
                    input type="checkbox" id=(id) name=(text_input_name) value="true" checked[is_checked]; b { (name) }
                }
                @if !desc.is_empty() { small.dim { (desc) } }
            }
        };
    }

    let fits_choices = text.is_empty() || choices.contains(&text);
    let is_select = is_single && !choices.is_empty() && fits_choices;
    let default = default.map(|text| format!("default: {text}"));
    html! {
        div.field {
            label for=(id) { b { (name) } @if is_required { " " small.asks { "required" } } }
            @if !desc.is_empty() { small.dim { (desc) } }
            @if is_select {
                select id=(id) name=(text_input_name) required[is_required] {
                    option value="" { (default.as_deref().unwrap_or("choose…")) }
                    @for choice in choices { option value=(choice) selected[*choice == text] { (choice) } }
                }
            } @else if shape == Shape::Text && !text.contains('\n') {
                input type="text" id=(id) name=(input_name) value=(text) placeholder=[&default]
                    required[is_required] autocomplete="off";
            } @else {
                @let rows = text.lines().count().clamp(3, 12);
                textarea id=(id) name=(input_name) rows=(rows) placeholder=[&default] required[is_required] {
                    (text)
                }
                small.dim {
                    @match shape {
                        Shape::Text => "a multi-line string",
                        Shape::Lines => "one element per line",
                        Shape::Json => "JSON",
                    }
                }
            }
            @if !is_select && !choices.is_empty() { small.dim { "choices: " (choices.join(", ")) } }
            @if let Some(pattern) = pattern { small.dim { "must match " code { (pattern) } } }
            @if let Some(wrong) = &arg.wrong { (failure(&wrong.reason)) }
        }
    }
}

/// The args of planned jobs.
struct Args(HashMap<String, String>);

impl Columns for Args {
    fn head(&self) -> Markup {
        html! { th { "Args" } }
    }

    fn cells(&self, step: &OutlineItem) -> Markup {
        html! { td.below { @if let Some(args) = self.0.get(&step.id) { code { (args) } } } }
    }
}

/// Renders the plan: a summary with the start button, and the table of steps with the args of each job.
fn plan_blocks(
    form: &Form,
    args: &BTreeMap<&str, &Value>,
    plan: &PlanPreview,
    address: &Address,
) -> Vec<Block> {
    let (items, stable_ids) = with_stable_ids(&plan.outline.items);
    let args_by_job =
        plan.jobs.iter().filter_map(|(id, args)| Some((stable_ids.get(id)?.clone(), args_summary(args))));
    let columns = Args(args_by_job.collect());
    let address = Address { others: query(form), ..address.clone() };
    let content = html! {
        h2 { "Plan" }
        p { (job_count_summary(&items)) ". Nothing has started yet." }
        div.actions { (start_action(form, args).button()) }
    };
    let choice = Choice::new(&items, &address);
    let mut blocks = vec![Block::new("plan", content)];
    blocks.extend(StepTable { choice: &choice, address: &address, columns: &columns }.blocks(Vec::new()));
    blocks
}

/// Gives the steps ids that stay the same when the request is planned again. Returns these steps, and each new id
/// by its old one.
fn with_stable_ids(items: &[OutlineItem]) -> (Vec<OutlineItem>, HashMap<String, String>) {
    fn rename(items: &mut [OutlineItem], stable_ids: &mut HashMap<String, String>) {
        for item in items {
            let stable_id = format!("p{}", stable_ids.len());
            let old_id = std::mem::replace(&mut item.id, stable_id.clone());
            stable_ids.insert(old_id, stable_id);
            rename(&mut item.items, stable_ids);
        }
    }
    let mut items = items.to_vec();
    let mut stable_ids = HashMap::new();
    rename(&mut items, &mut stable_ids);
    (items, stable_ids)
}

/// The number of jobs by type, such as `3 jobs: 2 shell-command, 1 approval`.
fn job_count_summary(items: &[OutlineItem]) -> String {
    let mut types = BTreeMap::<&str, usize>::new();
    let mut unvisited = items.iter().collect::<Vec<_>>();
    while let Some(item) = unvisited.pop() {
        unvisited.extend(&item.items);
        if !is_group(item) {
            *types.entry(&item.called).or_default() += 1;
        }
    }
    let total: usize = types.values().sum();
    let types: Vec<String> = types.iter().map(|(name, count)| format!("{count} {name}")).collect();
    format!("{}: {}", count(total as u64, "job"), types.join(", "))
}

fn args_summary(args: &Map<String, Value>) -> String {
    let args: Vec<String> = args.iter().map(|(name, value)| format!("{name}={}", plain(value))).collect();
    shortened(&args.join(" "), ARGS_CHARS_MAX)
}

/// Builds the button that starts the request after a confirmation, and then opens the request's page.
fn start_action(form: &Form, args: &BTreeMap<&str, &Value>) -> Action {
    let assignments: Vec<String> = args
        .iter()
        .map(|(name, value)| format!("{name}={}", shortened(&plain(value), ASKED_CHARS_MAX)))
        .collect();
    let with_args =
        if assignments.is_empty() { String::new() } else { format!(" with {}", assignments.join(", ")) };
    let question = format!("Start {}{with_args}?", form.request_type);
    Action {
        body: Some(json!({ "type": form.request_type, "args": args })),
        refused: form.start_refusal.clone(),
        is_main: true,
        then: Some("/ui/requests/{id}".to_owned()),
        ..Action::post("Start", "/api/v1/requests".to_owned(), question)
    }
}

/// Encodes the form's values as the query of the page that shows the plan for them.
fn query(form: &Form) -> String {
    let fields = form.args.iter().filter_map(|arg| {
        let value = arg.value.as_ref()?;
        let shape = Shape::of(Some(value), arg.is_list);
        Some(format!("&{}{}={}", shape.prefix(), encoded(&arg.declared.name), encoded(&shape.write(value))))
    });
    format!("plan=1{}", fields.collect::<String>())
}

fn command_line(request_type: &str, args: &BTreeMap<&str, &Value>) -> String {
    let args = args.iter().map(|(name, value)| match value {
        Value::String(text) => format!("{name}={text}"),
        other => format!("{name}:={other}"),
    });
    start_command(request_type, args)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arg(name: &str, is_list: bool, value: Value) -> FormArg {
        let declared = json!({
            "Pos": 0, "Name": name, "Desc": "", "Type": "required", "Given": false, "Default": null,
            "Value": null,
        });
        let value = (!value.is_null()).then_some(value);
        let declared = serde_json::from_value(declared).unwrap();
        FormArg { declared, is_list, accepts: ArgConstraints::default(), value, wrong: None }
    }

    fn form(args: Vec<FormArg>) -> Form {
        Form {
            request_type: "pack-logs".to_owned(),
            description: String::new(),
            args,
            from: None,
            plan: None,
            start_refusal: None,
        }
    }

    /// The parameters of a query, without decoding.
    fn pairs(query: &str) -> impl Iterator<Item = (&str, &str)> {
        query.split('&').filter_map(|pair| pair.split_once('='))
    }

    #[test]
    fn a_form_gives_texts_lists_and_json() {
        let query = "plan=1&arg.host=db7&arg.none=&list.dirs= a \r\nb\n\n&json.ports=[80]&json.bad=[&other=x";
        let (args, wrong) = given(pairs(query));
        assert_eq!(Value::Object(args), json!({ "host": "db7", "dirs": ["a", "b"], "ports": [80] }));
        let bad = &wrong["bad"];
        assert_eq!((wrong.len(), &*bad.text), (1, "["));
        assert!(bad.reason.starts_with("This is not JSON: "), "{}", bad.reason);
    }

    #[test]
    fn a_wrong_text_stays_in_its_field() {
        let reason = "This is not JSON.".to_owned();
        let wrong = Some(InvalidInput { text: "[".to_owned(), reason });
        let form = form(vec![FormArg { wrong, ..arg("hosts", true, json!(null)) }]);
        let shown = page(&form, &Address::default()).content().into_string();
        assert!(shown.contains("name=\"json.hosts\"") && shown.contains(">[</textarea>"), "{shown}");
        assert!(shown.contains("This is not JSON.") && !shown.contains("capstan request start"), "{shown}");
    }

    #[test]
    fn a_checkbox_can_turn_a_default_off() {
        let shown = |value: Value| {
            let mut arg = arg("force", false, value);
            arg.accepts.is_boolean = true;
            arg.declared.default = json!("true");
            field(0, &arg).into_string()
        };
        let checked = [json!(null), json!(true), json!("false"), json!(false)];
        assert_eq!(checked.map(|value| shown(value).contains(" checked")), [true, true, false, false]);
        assert!(shown(json!(null)).contains("type=\"hidden\" name=\"arg.force\" value=\"false\""));
        assert_eq!(given(pairs("arg.force=false&arg.force=true")).0["force"], "true");
    }

    #[test]
    fn a_value_that_is_no_choice_stays_visible() {
        let shown = |value: Value| {
            let mut arg = arg("stage", false, value);
            arg.accepts.choices = vec!["<a>".to_owned(), "2".to_owned()];
            field(0, &arg).into_string()
        };
        let chosen = shown(json!(2));
        let other = shown(json!("qa"));
        assert!(chosen.contains("<option value=\"2\" selected>") && !chosen.contains("<a>"), "{chosen}");
        assert!(other.contains("value=\"qa\"") && other.contains("choices: &lt;a&gt;, 2"), "{other}");
    }

    #[test]
    fn every_value_has_a_field_that_gives_it_again() {
        let values = [
            json!("db7"),
            json!([]),
            json!(""),
            json!(5),
            json!(["a", "b"]),
            json!(["a\nb"]),
            json!([{ "x": 1 }]),
        ];
        for (value, is_list) in values.iter().flat_map(|value| [(value, false), (value, true)]) {
            let shape = Shape::of(Some(value), is_list);
            assert_eq!(shape.read(&shape.write(value)).as_ref(), Ok(value), "{value}");
        }
    }

    #[test]
    fn the_command_is_safe_in_a_shell() {
        let text = json!("it's $(here)");
        let list = json!(["a"]);
        let line = command_line("pack-logs", &BTreeMap::from([("a", &text), ("b", &list)]));
        assert_eq!(line, r#"capstan request start pack-logs 'a=it'"'"'s $(here)' 'b:=["a"]'"#);
    }

    #[test]
    fn links_of_the_plan_keep_the_args() {
        let form = form(vec![
            arg("host", false, json!("a b")),
            arg("dirs", true, json!(["x", "y"])),
            arg("c", false, json!(null)),
        ]);
        assert_eq!(query(&form), "plan=1&arg.host=a%20b&list.dirs=x%0Ay");
        let address = Address { others: query(&form), ..Address::default() };
        assert_eq!(address.to_steps("p1", 0).to_string(), format!("?in=p1&{}", query(&form)));
    }
}
