//! `capstan lrp show GUID`.

use capstan_client::{
    cluster::{Health, LrpExplanation},
    receptor::{ActualLrp, DesiredLrp, Rollout},
};
use serde_json::{Value, json};

use super::{about_lrp, instances, words};
use crate::{
    console::Console,
    failure::Failure,
    options::{CallOptions, Output},
    text::{
        escape,
        facts::{facts, or_dash},
    },
};

#[derive(Debug, clap::Args)]
pub struct Show {
    /// Guid of the LRP
    guid: String,
}

pub(super) async fn run(show: &Show, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let desired = client.desired_lrp(&show.guid).await.map_err(about_lrp)?;
    let actual = client.instances_of(&show.guid).await?;
    // A name and a password are enough for the calls above, but not for this one.
    let explained = client.explain_lrp(&show.guid).await.ok();
    let is_explained = explained.is_some();
    let explained = explained.filter(|explained| explained.update.is_some());
    let version = |lrp: &ActualLrp| version(explained.as_ref()?, lrp);
    let update = explained.as_ref().and_then(|explained| explained.update.as_ref());
    // Diego's API does not show `health`. The outer `None` means that it is unknown.
    let health = match update {
        Some(update) => client.lrp_versions(&show.guid, None).await.ok().and_then(|found| {
            let wanted = found.versions.into_iter().find(|of| of.version == update.version)?;
            Some(wanted.manifest.own.health)
        }),
        None => is_explained.then_some(None),
    };
    if options.output == Output::Json {
        let actual: Vec<Value> = actual
            .iter()
            .map(|lrp| {
                let mut shown = json!(lrp);
                if let Some(version) = version(lrp) {
                    shown["version"] = version.into();
                }
                shown
            })
            .collect();
        return Ok(console
            .json(&json!({ "desired": desired, "actual": actual, "update": update, "health": health }))?);
    }
    let now = (console.now)();
    let update = update.map_or_else(|| "-".to_owned(), |update| escape::line(&words::update(update, now)));
    let monitored = monitored(&desired, health.as_ref().map(Option::as_ref));
    console.line(described(&desired, Rollout::of(desired.instances(), &actual), monitored, update))?;
    if !actual.is_empty() {
        console.line(format!("\n{}", instances::table(&actual, &version, now).draw(console)))?;
    }
    Ok(())
}

/// The version of an instance. While an index has two instances, `evacuating` tells them apart.
fn version(explained: &LrpExplanation, lrp: &ActualLrp) -> Option<u32> {
    let mut records = explained.records.iter();
    let record = records.find(|of| of.index == lrp.index && of.evacuating == lrp.evacuating);
    record.map(|record| record.version)
}

/// `health` is `None` if the caller cannot read it.
fn monitored(desired: &DesiredLrp, health: Option<Option<&Health>>) -> String {
    let check = match health {
        _ if desired.manifest.monitor.is_some() => String::new(),
        Some(Some(Health { http: Some(path), port: Some(port), .. })) => {
            format!(", by GET {} at port {port}", escape::line(path))
        }
        Some(Some(Health { tcp: Some(port), .. })) => format!(", by connecting to port {port}"),
        Some(Some(_)) => String::new(),
        Some(None) => return "no".to_owned(),
        None => return "unknown: it has no monitor, and its health check cannot be read".to_owned(),
    };
    match desired.manifest.start_timeout_secs {
        0 => format!("yes{check}, without a time limit to become healthy"),
        secs => format!("yes{check}, with {secs} s to become healthy"),
    }
}

fn described(desired: &DesiredLrp, rollout: Rollout, monitored: String, update: String) -> String {
    let list = |items: Vec<String>| or_dash(&items.join(", "));
    let size = |mib: i64| if mib == 0 { "unlimited".to_owned() } else { format!("{mib} MiB") };
    let DesiredLrp { manifest, modification_tag: tag } = desired;
    facts([
        ("guid", escape::line(&manifest.process_guid)),
        ("domain", escape::line(&manifest.domain)),
        ("instances", rollout.to_string()),
        ("rootfs", escape::line(&manifest.rootfs)),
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
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_health_check_counts_as_monitoring() {
        let desired = json!({"process_guid": "web", "modification_tag": {"epoch": "e", "index": 0}});
        let desired: DesiredLrp = serde_json::from_str(&desired.to_string()).unwrap();
        let http = Health { http: Some("/ready".to_owned()), port: Some(8080), tcp: None };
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
