//! Reads the [options](super::options) of a sequence in Spin Cycle's format.

use std::{collections::BTreeMap, sync::Arc};

use capstan_model::{
    requests::{
        job::{runs_process, takes_slot},
        placement::locks::LockRule,
        steps::{Data, Expression, Template},
    },
    secrets::JobSecrets,
};

use super::{
    Arg, ArgKind, Placement, RequestOptions, Rule, build,
    decode::{SpecReader, items},
    did_you_mean,
    grammar::{self, Category},
};
use crate::yaml::Tree;

/// The options that Capstan adds to a sequence (a workflow) in Spin Cycle's spec format.
#[derive(Debug, Default)]
pub(super) struct SequenceOptions {
    pub(super) request: RequestOptions,
    /// By node.
    pub(super) locks: BTreeMap<Arc<str>, LockRule>,
    /// By node.
    pub(super) secrets: BTreeMap<Arc<str>, Arc<JobSecrets>>,
    pub(super) selector: Option<Data>,
    /// By node.
    pub(super) placements: BTreeMap<Arc<str>, Placement>,
}

/// Reads the options of a sequence and of its nodes. `body` was read from `tree`.
pub(super) fn read(
    reader: &mut SpecReader,
    name: &Arc<str>,
    tree: &Tree,
    body: &grammar::Sequence,
) -> SequenceOptions {
    let args = build::build_args(body);
    let mut options = SequenceOptions::default();
    if body.request == Some(true) {
        // Only the steps format has `schedule`.
        let field = |key: &str| if key == "schedule" { None } else { tree.get(key) };
        options.request = reader.request_options(name, &args, field);
    } else if let Some((key, tree)) =
        ["limit", "priority", "triggers"].iter().find_map(|key| Some((key, tree.get(key)?)))
    {
        reader.fail(Rule::P1, tree.at, format!("'{key}' is for sequences with 'request: true' only"));
    }
    let declared: Vec<&str> = args.iter().map(|arg| &*arg.name).collect();
    options.selector = tree.get("where").map(|tree| selector(reader, tree, "where", &declared));

    let node_trees: BTreeMap<&str, &Tree> = tree.get("nodes").into_iter().flat_map(Tree::fields).collect();
    for (name, node) in body.nodes.iter().flat_map(|nodes| &nodes.0) {
        let Some((node, tree)) = node.as_ref().zip(node_trees.get(&*name.value)) else { continue };
        let name = Arc::<str>::from(name.value.as_str());
        reader.node = Some(name.clone());
        let passed = items(node.args.as_ref()).filter_map(|arg| Some(&*arg.expected.as_ref()?.value));
        let elements = super::each_checks::entries(node).map(|entry| entry.element);
        let node_args: Vec<&str> = passed.chain(elements).collect();
        if let Some(placement) = placement(reader, tree, node, &node_args) {
            options.placements.insert(name.clone(), placement);
        }

        let Some(lock_or_secrets) = ["lock", "secrets", "secret_files"].iter().find_map(|key| tree.get(key))
        else {
            continue;
        };
        let job_type = node.kind.as_ref().map_or("", |kind| &kind.value);
        if node.category() != Some(Category::Job) || !runs_process(job_type) {
            reader.fail(
                Rule::P1,
                lock_or_secrets.at,
                "only jobs that run a process can have a lock or secrets",
            );
            continue;
        }
        if let Some(lock) = tree.get("lock").and_then(|lock| reader.lock(lock, &node_args)) {
            options.locks.insert(name.clone(), lock);
        }
        let refs = reader.secret_refs(tree.get("secrets"), tree.get("secret_files"));
        if !refs.is_empty() {
            let mut secrets = JobSecrets { refs, templates: BTreeMap::new() };
            if job_type == "http-request" {
                templates(reader, lock_or_secrets, node, &args, &mut secrets);
            }
            options.secrets.insert(name, Arc::new(secrets));
        }
    }
    reader.node = None;
    options
}

/// Reads `where`, `everywhere` and `skip_down` of a node. Returns `None` if it has none, or after a mistake. `names`
/// has the args of the node.
fn placement(
    reader: &mut SpecReader,
    tree: &Tree,
    node: &grammar::Node,
    names: &[&str],
) -> Option<Placement> {
    let (field, value) =
        ["everywhere", "where", "skip_down"].iter().find_map(|key| Some((*key, tree.get(key)?)))?;
    let job_type = if node.category() == Some(Category::Job) { node.kind.as_ref() } else { None };
    let conflicting_key = ["where", "each", "sets"].into_iter().find(|key| tree.get(key).is_some());
    let mistake = match (field, conflicting_key, job_type) {
        ("everywhere", Some(conflicting_key), _) => {
            format!("a node cannot have both 'everywhere' and '{conflicting_key}'")
        }
        ("where" | "skip_down", ..) if tree.get("skip_down").is_some() => {
            "'skip_down' needs 'everywhere'".to_owned()
        }
        (.., Some(job_type)) if !takes_slot(&job_type.value) => {
            format!(
                "'{field}' has no effect: jobs of type {} stay with the owner of their request",
                job_type.value
            )
        }
        ("where", ..) => return Some(Placement::Where(selector(reader, value, field, names))),
        _ => {
            let skip_down = reader.flag(tree.get("skip_down"), "skip_down");
            return Some(Placement::Everywhere {
                selector: selector(reader, value, field, names),
                skip_down,
            });
        }
    };
    reader.fail(Rule::P1, value.at, mistake);
    None
}

/// Reads a selector. Its expressions may read only the args in `names`.
fn selector(reader: &mut SpecReader, tree: &Tree, field: &str, names: &[&str]) -> Data {
    reader.selector(tree, field, &mut |expression| {
        let problems = expression.references().into_iter().filter_map(|path| match path[..] {
            ["args", name, ..] if names.contains(&name) => None,
            ["args", name, ..] => {
                Some(format!("there is no arg '{name}' here{}", did_you_mean(name, names.iter().copied())))
            }
            _ => Some(format!("'{field}' can read only args.NAME")),
        });
        problems.collect()
    })
}

/// Adds the node's args that refer to secrets to `secrets.templates`. Only static args can be templates, because no
/// caller can set them.
fn templates(
    reader: &mut SpecReader,
    error_site: &Tree,
    node: &grammar::Node,
    args: &[Arg],
    secrets: &mut JobSecrets,
) {
    for passed in items(node.args.as_ref()) {
        let Some(expected) = &passed.expected else { continue };
        let given = &passed.given.as_ref().unwrap_or(expected).value;
        let static_arg = args.iter().find(|arg| *arg.name == **given && arg.kind == ArgKind::Static);
        let Some(text) = static_arg.and_then(|arg| arg.default.as_ref()).filter(|text| text.contains("${{"))
        else {
            continue;
        };
        let template = Template::parse(text).map_err(|error| error.to_string()).and_then(|template| {
            let mut references = template.expressions().flat_map(Expression::references);
            match references
                .find(|path| !matches!(path[..], ["secrets", name] if secrets.refs.env.contains_key(name)))
            {
                Some(path) => Err(format!("{} is not a key of the node's 'secrets'", path.join("."))),
                None => Ok(template.clone()),
            }
        });
        match template {
            Ok(template) => drop(secrets.templates.insert(expected.value.as_str().into(), template)),
            Err(reason) => reader.fail(Rule::P3, error_site.at, format!("static arg '{given}': {reason}")),
        }
    }
}
