//! `capstan node label NODE KEY=VALUE KEY-`.

use std::collections::BTreeMap;

use capstan_client::{
    Client,
    cluster::{LabelsChange, Machine, VolumeState},
};
use capstan_model::processes::{lrp::cell::parse_cell_id, volumes::instance};

use super::node_failure;
use crate::{
    console::Console,
    failure::{Exit, Failure},
    machines::NamedNode,
    options::{CallOptions, Output},
    text::escape,
};

#[derive(Debug, clap::Args)]
pub struct Label {
    /// Name or id of the node
    #[arg(value_name = "NODE")]
    node: String,
    /// KEY=VALUE sets a label, and KEY- removes one
    #[arg(value_name = "LABEL", value_parser = change, required_unless_present_any = ["name", "reserved", "unreserved"])]
    labels: Vec<(String, Option<String>)>,
    /// Rename the node
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Let the worker take only work whose `where` names one of its labels
    #[arg(long)]
    reserved: bool,
    /// Let the worker take any work again
    #[arg(long, conflicts_with = "reserved")]
    unreserved: bool,
}

/// Changes the labels, the name or the reservation of a node, and prints the result.
pub(super) async fn run(label: &Label, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let changes_reservation = label.reserved || label.unreserved;
    let change = LabelsChange {
        labels: by_key(&label.labels)?,
        name: label.name.clone(),
        reserved: if changes_reservation { Some(label.reserved) } else { None },
    };
    let client = options.client()?;
    let node = NamedNode::resolve(&client, &label.node).await?;
    let machine = client.label_node(node.id, &change).await.map_err(node_failure)?;
    if !change.labels.is_empty() {
        warn_of_stranded_instances(&client, &machine, &change.labels, console).await?;
    }

    if options.output == Output::Json {
        return Ok(console.json(&machine)?);
    }
    if label.name.is_some() {
        console.line(format!("renamed node {node} to {}", escape::line(&machine.name)))?;
        let is_only_renamed = change.labels.is_empty() && change.reserved.is_none();
        if is_only_renamed {
            return Ok(());
        }
    }
    let labels: Vec<String> = machine.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let labels = if labels.is_empty() { "no labels".to_owned() } else { labels.join(" ") };
    let reserved = if machine.reserved { ", and is reserved" } else { "" };
    Ok(console.line(escape::line(&format!("node {} has {labels}{reserved}", machine.name)))?)
}

/// Warns of each LRP that has the volume of an instance on `machine`, and whose selector rejects a changed label.
async fn warn_of_stranded_instances(
    client: &Client,
    machine: &Machine,
    changed_labels: &BTreeMap<String, Option<String>>,
    console: &mut Console,
) -> Result<(), Failure> {
    // Errors of the calls below are ignored, because the labels have already changed.
    let volumes = client.volumes().await.unwrap_or_default();
    for volume in &volumes {
        let is_on_machine = parse_cell_id(&volume.cell).is_some_and(|node| node.0 == machine.id);
        let is_of_instance = instance::owner(&volume.name).is_some();
        if volume.state != VolumeState::Used || !is_on_machine || !is_of_instance {
            continue;
        }
        let Some(guid) = volume.lrps.first() else { continue };
        let Ok(lrp) = client.desired_lrp(guid).await else { continue };
        let no_longer_matches =
            lrp.manifest.selector.0.iter().any(|(key, values)| match changed_labels.get(key) {
                Some(Some(new_value)) => !values.contains(new_value),
                // The label was removed.
                Some(None) => true,
                None => false,
            });
        if no_longer_matches {
            let name = &volume.name;
            let node = &machine.name;
            console.note(&escape::line(&format!(
                "warning: {guid} no longer matches {node}, which has its volume {name}; from cluster version 6 on \
                 it stays there, until a drain or capstan volume move"
            )))?;
        }
    }
    Ok(())
}

pub(super) fn key_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("it must be KEY=VALUE, such as role=db")?;
    Ok((key.to_owned(), value.to_owned()))
}

fn change(text: &str) -> Result<(String, Option<String>), String> {
    match (key_value(text), text.strip_suffix('-')) {
        (Ok((key, value)), _) => Ok((key, Some(value))),
        (Err(_), Some(key)) => Ok((key.to_owned(), None)),
        (Err(_), None) => Err("it must be KEY=VALUE to set a label, or KEY- to remove one".to_owned()),
    }
}

/// Collects labels into a map. Rejects a key that is given twice, because a machine has one value for each.
pub(super) fn by_key<V: Clone>(labels: &[(String, V)]) -> Result<BTreeMap<String, V>, Failure> {
    let mut by_key = BTreeMap::new();
    for (key, value) in labels {
        if by_key.insert(key.clone(), value.clone()).is_some() {
            let message = format!("the label {} is given twice", escape::line(key));
            return Err(Failure::new(Exit::Usage, message, "give each label one value"));
        }
    }
    Ok(by_key)
}
