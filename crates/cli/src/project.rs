//! `capstan project`: name prefixes to which roles can be scoped.

use std::ops::RangeInclusive;

use capstan_client::cluster::{ProjectCreate, ProjectEffect, ProjectEntry, ProjectUpdate};
use capstan_model::processes::lrp::{
    egress::{RuleError, parse_ports},
    network_policy::MappedPorts,
};

use crate::{
    confirm::{self, Consent},
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    text::{
        escape,
        facts::facts,
        table::{Cell, Table},
    },
};

#[derive(Debug, clap::Subcommand)]
pub enum ProjectCommand {
    /// Create a project; asks first if it takes over objects, or gives rights to tokens or grants
    Create(Create),
    /// Change the host names, the permissions, the sources or the network rules of a project
    Set(Box<Set>),
    /// List projects
    Ls,
    /// Show a project
    Show {
        /// Name of the project
        name: String,
    },
    /// Remove a project, but none of its objects; asks first if it has objects or tokens
    Rm(Target),
}

#[derive(Debug, clap::Args)]
pub struct Target {
    /// Name of the project, and prefix of the names of its objects
    name: String,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, clap::Args)]
pub struct Create {
    #[command(flatten)]
    target: Target,
    /// Let its roles use host processes, host paths, devices and fixed ports
    #[arg(long)]
    allow_host: bool,
    /// Host names that it may route, such as shop.example.com or '*.example.com'
    #[arg(long = "host", value_name = "HOST", value_delimiter = ',')]
    hosts: Vec<String>,
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
pub struct Set {
    /// Name of the project
    name: String,
    /// Let its roles use host processes, host paths, devices and fixed ports
    #[arg(long, group = "change", value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    allow_host: Option<bool>,
    /// Further host names that it may route
    #[arg(long, group = "change", value_name = "HOST", value_delimiter = ',')]
    add_host: Vec<String>,
    /// Host names that it may no longer deploy; existing routes stay
    #[arg(long, group = "change", value_name = "HOST", value_delimiter = ',')]
    remove_host: Vec<String>,
    /// All projects whose images it may run, and whose requests its triggers may follow; '' for none
    #[arg(long, group = "change", value_name = "PROJECT", value_delimiter = ',')]
    sources: Option<Vec<String>>,
    /// Let everybody who may deploy its stacks also delete their volumes, as compose down --volumes does
    #[arg(long, group = "change", value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    allow_volume_removal: Option<bool>,
    /// All outgoing calls that its containers may make, such as 10.0.0.0/8:5432; '' denies all, and 0.0.0.0/0 allows all
    #[arg(long, group = "change", value_name = "RULE", value_delimiter = ',')]
    egress: Option<Vec<String>>,
    /// Enforce Diego's egress_rules, disk_mb and later fields, whatever the setting diego_fields says
    #[arg(long, group = "change", value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    enforce_diego_fields: Option<bool>,
    /// Whether its containers reach the mapped ports of other projects; with logged they do, and their output says so
    #[arg(long, group = "change", value_name = "MODE", value_parser = MappedPorts::NAMES)]
    mapped_ports: Option<String>,
    /// All ports of the ingress that its TCP routes may take, such as 5432 or 7000-7009; '' for none
    #[arg(long, group = "change", value_name = "PORTS", value_delimiter = ',', value_parser = port_range)]
    tcp_ports: Option<Vec<RangeInclusive<u16>>>,
}

impl Set {
    fn to_update(&self) -> ProjectUpdate {
        // The user clears a list by passing an empty string.
        let without_empty =
            |values: &Vec<String>| values.iter().filter(|text| !text.is_empty()).cloned().collect();
        let mut update = ProjectUpdate::default();
        update.allow_host = self.allow_host;
        update.add_hosts.clone_from(&self.add_host);
        update.remove_hosts.clone_from(&self.remove_host);
        update.sources = self.sources.as_ref().map(without_empty);
        update.allow_volume_removal = self.allow_volume_removal;
        update.egress = self.egress.as_ref().map(without_empty);
        update.enforce_diego_fields = self.enforce_diego_fields;
        update.mapped_ports.clone_from(&self.mapped_ports);
        update.tcp_ports = self.tcp_ports.clone().map(|ranges| ranges.into_iter().flatten().collect());
        update
    }
}

/// The empty string is an empty range.
fn port_range(text: &str) -> Result<RangeInclusive<u16>, RuleError> {
    if text.is_empty() { Ok(RangeInclusive::new(1, 0)) } else { parse_ports(text) }
}

/// The values of `is_plan` in the calls that create and remove a project.
const PLAN_ONLY: bool = true;
const APPLY: bool = false;

/// Runs a project command. `create` and `rm` first show their effect, and ask if it reaches beyond the project.
pub(crate) async fn run(
    command: ProjectCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let (verb, name, effect) = match command {
        ProjectCommand::Ls => return list(&client.projects().await?, options, console),
        ProjectCommand::Show { name } => return show(&client.projects().await?, &name, options, console),
        ProjectCommand::Create(Create { target: Target { name, consent }, allow_host, hosts }) => {
            let mut create = ProjectCreate::default();
            create.name = name.clone();
            create.allow_host = allow_host;
            create.hosts = hosts;
            let effect = client.create_project(&create, PLAN_ONLY).await?;
            let affects_others = preview(&effect, "gains", console)?;
            if affects_others || !effect.grants.is_empty() {
                confirm::ask(&format!("Create project {name}?"), consent, console)?;
            }
            ("created", name, client.create_project(&create, APPLY).await?)
        }
        ProjectCommand::Set(set) => {
            let effect = client.update_project(&set.name, &set.to_update()).await?;
            note_owner_changes(&effect, console)?;
            ("changed", set.name, effect)
        }
        ProjectCommand::Rm(Target { name, consent }) => {
            let planned = client.remove_project(&name, PLAN_ONLY).await?;
            let affects_others = preview(&planned, "loses", console)?;
            if affects_others {
                confirm::ask(&format!("Remove project {name}?"), consent, console)?;
            }
            let effect = client.remove_project(&name, APPLY).await?;
            ("removed", name, effect)
        }
    };
    options.output.print(&effect, format!("{verb} project {name}"), console)
}

/// Prints the effect of a change, and returns whether it affects objects or tokens. `verb` is `gains` or `loses`.
fn preview(effect: &ProjectEffect, verb: &str, console: &mut Console) -> Result<bool, Failure> {
    note_owner_changes(effect, console)?;
    for token in &effect.tokens {
        let id = &token.id;
        let name = &token.name;
        let roles = token.roles.join(",");
        console
            .note(&escape::line(&format!("token {id} of {name} ({roles}) {verb} rights in this project")))?;
    }
    for grant in &effect.grants {
        console.note(&escape::line(&format!("a grant {verb} rights in this project: issuer {grant}")))?;
    }
    for warning in &effect.warnings {
        console.note(&escape::line(&format!("warning: {warning}")))?;
    }
    Ok(!effect.objects.is_empty() || !effect.tokens.is_empty())
}

fn note_owner_changes(effect: &ProjectEffect, console: &mut Console) -> Result<(), Failure> {
    for object in &effect.objects {
        let [from, to] = [&object.from, &object.to].map(|owner| owner.as_deref().unwrap_or("no project"));
        console.note(&escape::line(&format!("{} {} moves from {from} to {to}", object.kind, object.name)))?;
    }
    Ok(())
}

const COLUMNS: [&str; 3] = ["NAME", "HOST ACCESS", "HOST NAMES"];

fn values(project: &ProjectEntry) -> [String; 3] {
    let hosts = if project.hosts.is_empty() { "-".to_owned() } else { project.hosts.join(",") };
    [project.name.as_str(), if project.allow_host { "yes" } else { "no" }, hosts.as_str()].map(escape::line)
}

fn list(projects: &[ProjectEntry], options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let mut table = Table::new(&COLUMNS);
    for project in projects {
        table.row(values(project).map(Cell::text));
    }
    match options.output {
        Output::Json => console.json(&projects)?,
        Output::Table if projects.is_empty() => console.note("no projects")?,
        Output::Table => console.line(table.render(console))?,
    }
    Ok(())
}

fn show(
    projects: &[ProjectEntry],
    name: &str,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let project = projects.iter().find(|project| project.name == name).ok_or_else(|| {
        let text = format!("there is no project {name}, or you have no role that reads it");
        Failure::new(Exit::NotFound, text, "capstan project ls")
    })?;
    let mut shown = Vec::from_iter(COLUMNS.into_iter().zip(values(project)));
    if !project.sources.is_empty() {
        shown.push(("SOURCES", escape::line(&project.sources.join(","))));
    }
    if project.allow_volume_removal {
        shown.push(("VOLUME REMOVAL", "yes".to_owned()));
    }
    shown.extend(network_facts(project));
    options.output.print(project, facts(shown), console)
}

/// Lists the network settings that differ from the defaults, by name.
fn network_facts(project: &ProjectEntry) -> impl Iterator<Item = (&'static str, String)> {
    let rules =
        |rules: &Vec<String>| if rules.is_empty() { "denies all".to_owned() } else { rules.join(",") };
    let ports = Vec::from_iter(project.tcp_ports.iter().map(u16::to_string));
    let settings = [
        ("EGRESS", project.egress.as_ref().map(rules)),
        ("DIEGO FIELDS", project.enforce_diego_fields.then(|| "enforced".to_owned())),
        ("MAPPED PORTS", project.mapped_ports.clone()),
        ("TCP PORTS", (!ports.is_empty()).then(|| ports.join(","))),
    ];
    settings.into_iter().filter_map(|(name, value)| Some((name, escape::line(&value?))))
}
