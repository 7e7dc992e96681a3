//! `capstan lrp show NAME`.

use std::collections::BTreeMap;

use capstan_client::{
    Client, Extended, Network,
    cluster::{Health, LrpManifest, LrpVersions, OwnMembers},
    receptor::{ActualLrp, DesiredLrp, Rollout},
    short::yaml,
};
use clap::{
    Arg, ArgMatches, Command,
    builder::{PossibleValuesParser, TypedValueParser},
};
use serde_json::{Value, json};

use super::{desire::explain_not_enforced, desired_lrp_failure, instances, words};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    ingress,
    machines::CellNames,
    options::{CallOptions, Output},
    text::{
        escape,
        facts::{facts, or_dash},
    },
};

#[derive(Debug, clap::Args)]
pub struct Show {
    /// Name of the LRP
    #[arg(value_name = "NAME")]
    guid: String,
    #[command(flatten)]
    format: Format,
}

/// Replaces the `--output` of all commands by one that also takes `yaml`.
#[derive(Debug)]
struct Format {
    is_yaml: bool,
}

impl clap::Args for Format {
    fn augment_args(command: Command) -> Command {
        // The options that all commands share also read this value, so it must parse to an `Output`.
        let formats = PossibleValuesParser::new(["table", "json", "yaml"]);
        let parser = formats.map(|format| if format == "json" { Output::Json } else { Output::Table });
        let output = Arg::new("output").short('o').long("output").value_name("OUTPUT").value_parser(parser);
        command.arg(
            output
                .help("Format of the output; yaml prints the manifest, which `apply` reads [default: table]"),
        )
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for Format {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self {
            is_yaml: matches.get_raw("output").is_some_and(|mut given| given.any(|format| format == "yaml")),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|format| *self = format)
    }
}

/// Prints an LRP and its instances, with the details that the caller may read; or only its manifest as YAML.
pub(super) async fn run(show: &Show, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    if show.format.is_yaml {
        let yaml = yaml::of_extended_lrp(&target_manifest(&client, &show.guid).await?);
        return Ok(console.line(yaml.trim_end_matches('\n'))?);
    }

    let desired = client.desired_lrp(&show.guid).await.map_err(desired_lrp_failure(&show.guid))?;
    let actual = client.instances_of(&show.guid).await?;
    // This call may fail for a caller with only a user name and a password, which are enough for the calls above.
    let explained = client.explain_lrp(&show.guid).await.ok();
    let is_explained = explained.is_some();
    let mut pinned_to =
        explained.as_ref().and_then(|explained| explained.desired.as_ref()?.pinned_to.clone());
    let update = explained.as_ref().and_then(|explained| explained.update.as_ref());

    // While an index has two instances, `evacuating` tells them apart.
    let records = explained.iter().flat_map(|explained| &explained.records);
    let records: BTreeMap<_, _> = records.map(|record| ((record.index, record.evacuating), record)).collect();
    let record_of = |lrp: &ActualLrp| records.get(&(lrp.index, lrp.evacuating));
    let has_versions = update.is_some();
    let version_of =
        |lrp: &ActualLrp| if has_versions { record_of(lrp).map(|record| record.version) } else { None };
    // The instance may have moved between the two reads.
    let node_name_of = |lrp: &ActualLrp| {
        let record = record_of(lrp)?;
        let is_on_same_cell = record.cell_id.as_ref() == Some(&lrp.cell_id);
        if is_on_same_cell { record.cell_name.clone() } else { None }
    };

    // Diego's API does not show `health`. The outer `None` means that it is unknown.
    let health = match update {
        Some(update) => client.lrp_versions(&show.guid, None).await.ok().and_then(|history| {
            let wanted = history.versions.into_iter().find(|entry| entry.version == update.version)?;
            Some(wanted.manifest.own.health)
        }),
        None if is_explained => Some(None),
        None => None,
    };
    let routes = explained.as_ref().map_or(&[][..], |explained| &explained.routes[..]);
    ingress::note_problems(routes, &client, console).await?;
    let not_enforced = explained.as_ref().map_or(&[][..], |explained| &explained.not_enforced);
    explain_not_enforced(&show.guid, not_enforced, console)?;
    let urls: Vec<&String> = routes.iter().filter_map(|route| route.url.as_ref()).collect();

    if options.output == Output::Json {
        let actual: Vec<Value> = actual
            .iter()
            .map(|lrp| {
                let mut shown = json!(lrp);
                if let Some(version) = version_of(lrp) {
                    shown["version"] = version.into();
                }
                shown
            })
            .collect();
        let mut shown = json!({ "desired": desired, "actual": actual, "update": update, "health": health });
        if !urls.is_empty() {
            shown["urls"] = json!(urls);
        }
        if !not_enforced.is_empty() {
            shown["not_enforced"] = json!(not_enforced);
        }
        return Ok(console.json(&shown)?);
    }

    CellNames::replace(&client, pinned_to.as_mut_slice()).await;
    let now = (console.now)();
    let next = update.and_then(|update| update.failed.as_ref()).and_then(|failed| {
        let guid = escape::line(&show.guid);
        let index = failed.index(&show.guid)?;
        Some(("next", format!("capstan lrp logs {guid} --index {index} --version {}", failed.version)))
    });
    let update = update.map_or_else(|| "-".to_owned(), |update| escape::line(&words::update(update, now)));
    let monitored = monitored(&desired, health.as_ref().map(Option::as_ref));
    let described = basic_facts(&desired, Rollout::of_lrp(&desired.manifest, &actual), monitored, update);
    let urls = urls.into_iter().map(|url| ("url", escape::line(url)));
    console.line(facts(
        described.into_iter().chain(urls).chain(optional_facts(&desired, pinned_to)).chain(next),
    ))?;
    if !actual.is_empty() {
        console.line(format!(
            "\n{}",
            instances::table(&actual, &version_of, &node_name_of, now).render(console)
        ))?;
    }
    Ok(())
}

/// Reads the manifest of the LRP's target version. If the LRP has no versions, it builds a manifest from the desired
/// LRP.
async fn target_manifest(client: &Client, guid: &str) -> Result<Extended<LrpManifest>, Failure> {
    match client.lrp_versions(guid, None).await {
        Ok(LrpVersions { update, versions, .. }) => {
            let target =
                versions.into_iter().find(|entry| entry.version == update.version).ok_or_else(|| {
                    let message = format!("the node does not list version {} of {guid}", update.version);
                    Failure::new(Exit::NotFound, message, format!("capstan lrp history {guid}"))
                });
            Ok(target?.extended())
        }
        Err(error) if error.is_not_found() => {
            let DesiredLrp { manifest: lrp, extras, .. } =
                client.desired_lrp(guid).await.map_err(desired_lrp_failure(guid))?;
            let own = OwnMembers { instances: Some(lrp.instances), ..OwnMembers::default() };
            Ok(Extended::new(LrpManifest { lrp, own }, extras))
        }
        Err(error) => Err(error.into()),
    }
}

/// Says how the health of the instances is checked. `health` is `None` if the caller cannot read it, and
/// `Some(None)` if the LRP has none.
fn monitored(desired: &DesiredLrp, health: Option<Option<&Health>>) -> String {
    let check = match health {
        _ if desired.extras.check_definition.is_some() => ", by its check_definition".to_owned(),
        _ if desired.manifest.monitor.is_some() => String::new(),
        Some(Some(Health { http: Some(path), port: Some(port), .. })) => {
            format!(", by GET {} at port {port}", escape::line(path))
        }
        Some(Some(Health { tcp: Some(port), .. })) => format!(", by connecting to port {port}"),
        Some(Some(Health { command: Some(command), .. })) if command.is_empty() => return "no".to_owned(),
        Some(Some(Health { command: Some(command), .. })) => {
            format!(", by running {}", escape::line(&command.join(" ")))
        }
        Some(Some(_)) => String::new(),
        Some(None) if words::image(&desired.manifest.rootfs).is_some() => {
            return "by the HEALTHCHECK of the image, if it has one".to_owned();
        }
        Some(None) => return "no".to_owned(),
        None => return "unknown: it has no monitor, and its health check cannot be read".to_owned(),
    };
    match desired.manifest.start_timeout_secs {
        0 => format!("yes{check}, without a time limit to become healthy"),
        secs => format!("yes{check}, with {secs} s to become healthy"),
    }
}

fn basic_facts(
    desired: &DesiredLrp,
    rollout: Rollout,
    monitored: String,
    update: String,
) -> [(&'static str, String); 12] {
    let list = |items: Vec<String>| or_dash(&items.join(", "));
    let size = |mib: i64| if mib == 0 { "unlimited".to_owned() } else { format!("{mib} MiB") };
    let DesiredLrp { manifest, modification_tag: tag, .. } = desired;
    [
        ("guid", escape::line(&manifest.process_guid)),
        ("domain", escape::line(&manifest.domain)),
        ("instances", rollout.to_string()),
        words::root(&manifest.rootfs),
        ("memory", size(manifest.memory_mb)),
        ("disk", size(manifest.disk_mb)),
        ("ports", list(manifest.ports.iter().map(ToString::to_string).collect())),
        ("monitored", monitored),
        (
            "routes",
            list(manifest.routes.iter().map(|(name, value)| format!("{name}={}", value.get())).collect()),
        ),
        ("annotation", or_dash(&manifest.annotation)),
        ("update", update),
        ("tag", format!("{}/{}", escape::line(&tag.epoch), tag.index)),
    ]
}

/// The pin, volumes, files, fixed ports and network, as far as the LRP has them.
fn optional_facts(
    DesiredLrp { manifest: lrp, extras, .. }: &DesiredLrp,
    pinned_to: Option<String>,
) -> impl Iterator<Item = (&'static str, String)> {
    let describe_network = |network: &Network| {
        let names: Vec<&str> =
            [&lrp.process_guid].into_iter().chain(&network.names).map(String::as_str).collect();
        format!("{}, as {}", network.name, names.join(", "))
    };
    let selector = if lrp.selector.is_empty() { Vec::new() } else { vec![lrp.selector.to_string()] };
    let everywhere = lrp.everywhere.iter().map(|selector| format!("on every {}", words::cell_with(selector)));
    let kept_paths = extras.kept_paths(&lrp.volumes, lrp.container.as_ref());
    let egress =
        extras.egress.iter().map(|rules| if rules.is_empty() { "none".to_owned() } else { rules.join(", ") });
    let lists = [
        ("pinned to", Vec::from_iter(pinned_to)),
        ("where", selector),
        ("per cell", lrp.per_cell.iter().map(|count| format!("at most {count}")).collect()),
        ("everywhere", everywhere.collect()),
        ("volumes", lrp.volumes.iter().map(words::mount).collect()),
        ("keeps", kept_paths.into_iter().map(str::to_owned).collect()),
        ("files", lrp.files.iter().map(|file| file.path.clone()).collect()),
        ("publish", lrp.publish.clone()),
        ("network", lrp.network.iter().chain(&extras.networks).map(describe_network).collect()),
        ("egress", egress.collect()),
    ];
    let given = lists.into_iter().filter(|(_, list)| !list.is_empty());
    given.map(|(name, list)| (name, escape::line(&list.join(", "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_health_check_counts_as_monitoring() {
        let desired = json!({"process_guid": "web", "modification_tag": {"epoch": "e", "index": 0}});
        let desired: DesiredLrp = serde_json::from_str(&desired.to_string()).unwrap();
        let http = Health { http: Some("/ready".to_owned()), port: Some(8080), ..Health::default() };
        let tcp = Health { tcp: Some(5432), ..Health::default() };
        let cases = [
            (Some(Some(&http)), "yes, by GET /ready at port 8080, "),
            (Some(Some(&tcp)), "yes, by connecting to port 5432, "),
            (Some(None), "no"),
            (None, "unknown"),
        ];
        for (health, expected) in cases {
            let shown = monitored(&desired, health);
            assert!(shown.starts_with(expected), "{shown}");
        }
    }
}
