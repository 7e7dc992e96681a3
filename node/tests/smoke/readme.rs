//! The pipeline of the README, on a development cluster. `manual` follows the whole page, but needs namespaces.

use std::{env, path::Path};

use crate::{
    dev_cluster::Dev,
    harness::{program, take_turn, without_settings},
    manual::{page, pattern},
};

#[tokio::test]
async fn the_pipeline_of_the_readme_prints_what_it_shows() {
    let _turn = take_turn().await;
    let directory = capstan_testing::shared_tempdir();
    let cluster = Dev::start(directory.path(), 3, &[]);
    let ready = cluster.ready(|_| true).await;
    let path = format!("{}:{}", program().parent().unwrap().display(), env::var("PATH").unwrap());

    let readme = include_str!("../../../README.md");
    let mut blocks = page::blocks(readme).unwrap();
    blocks.retain(|block| page::section(readme, block) == "## Run a pipeline");
    assert!(blocks.iter().flat_map(|block| &block.commands).any(|line| line.starts_with("capstan run ")));
    for block in blocks {
        let output = without_settings(Path::new("bash"))
            .args(["-ec", &format!("exec 2>&1\n{}", block.commands.join("\n"))])
            .envs([("PATH", &path), ("CAPSTAN_ADDR", &ready.nodes[0].url)])
            .current_dir(&directory)
            .output()
            .unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        let is_as_shown = pattern::matches(&block.output.unwrap_or_default(), &printed);
        assert!(output.status.success() && is_as_shown, "README.md:{} printed:\n{printed}", block.line);
    }
}
