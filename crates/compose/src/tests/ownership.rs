//! Stacks in a cluster with projects.

use capstan_model::auth::projects::{Project, Projects};

use super::sample;
use crate::{finding::Findings, ownership::check_generated};

#[test]
fn a_generated_name_may_not_belong_to_another_project() {
    let file = "services:\n  staging-db: {image: a}\n  web: {image: a, volumes: ['staging:/a', 'b:/b']}\n\
                volumes: {staging: {}, b: {name: shop-staging-b}}\n";
    let projects =
        Projects::from_iter(["shop", "shop-staging"].map(|name| (name.into(), Project::default())));
    let findings = Findings::default();
    check_generated(&sample(file, &[]).project, &projects, &findings);
    let lines = findings.into_lines();
    let names: Vec<_> =
        lines.iter().filter_map(|line| line.split_once("gets the name ")?.1.split(',').next()).collect();
    assert_eq!(names, ["shop-staging-db", "shop-staging"]);
}
