//! The manifest of one version of a process, as the YAML that `capstan lrp apply` reads.

use capstan_types::{Extended, LrpManifest, short::yaml};
use maud::html;

use super::text::encoded;
use crate::{
    page::{Block, Page, Section},
    parts::{StatusStyle, Tab, badge, command, head, tabs},
};

/// The data of the page that shows the manifest of a version.
#[derive(Debug, Clone)]
pub struct VersionManifest {
    /// It has the names of secrets, and never their values.
    pub manifest: Extended<LrpManifest>,
    pub version: u32,
    /// The version that the process should run.
    pub target: u32,
    /// The versions that the cluster keeps, the oldest first. Empty if no manifest was applied yet.
    pub kept: Vec<u32>,
}

/// Renders the manifest of one version as YAML, with a tab for each version that the cluster keeps.
pub fn page(VersionManifest { manifest, version, target, kept }: &VersionManifest) -> Page {
    let guid = &manifest.lrp.process_guid;
    let yaml = yaml::of_extended_lrp(manifest);
    let title = format!("Manifest of {guid}, version {version}");
    let address = format!("/ui/processes/{}", encoded(guid));

    let tab_names: Vec<(u32, String)> =
        kept.iter().rev().map(|kept| (*kept, format!("Version {kept}"))).collect();
    let version_tabs = tab_names.iter().map(|(kept, name)| Tab {
        name,
        address: format!("{address}?manifest={kept}"),
        key: None,
        is_open: kept == version,
    });
    let state = html! { @if version == target { (badge(StatusStyle::Idle, "target version")) } };
    let copy = html! { button type="button" data-copy=(yaml) { "Copy" } };
    let facts = [
        html! { "process " a href=(address) { (guid) } },
        html! { "Fields that belong to no version, such as " code { "instances" } ", have their current values." },
    ];
    let top = html! {
        (head(&title, state, copy, &facts))
        @if kept.len() > 1 { (tabs(&version_tabs.collect::<Vec<_>>())) }
    };

    let commands = html! {
        p.dim { "On the command line:" }
        div.actions {
            @if version == target {
                (command(&format!("capstan lrp show {guid} -o yaml")))
            } @else {
                (command(&format!("capstan lrp diff {guid} {version} {target}")))
            }
        }
    };

    let blocks = vec![
        Block::new("top", top),
        Block::new("manifest", html! { pre { (yaml) } }),
        Block::new("commands", commands),
    ];
    Page { title, section: Section::Processes, blocks }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pages::requests::samples::{ODD, compare};

    #[test]
    fn a_version_is_yaml_with_links_to_the_others() {
        let manifest = json!({
            "process_guid": "web", "domain": "shop", "rootfs": "docker:///shop/web#1.8.1", "instances": 6,
            "env": [{ "name": "GREETING", "value": ODD }], "secrets": { "PASSWORD": "db-password" },
        });
        let manifest = serde_json::from_str(&manifest.to_string()).unwrap();
        compare(
            &page(&VersionManifest { manifest, version: 7, target: 8, kept: vec![6, 7, 8] }),
            "manifest.html",
        );
    }
}
