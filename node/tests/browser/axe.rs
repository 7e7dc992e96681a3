//! Checks the accessibility of a page with axe-core, which `script/test ui` installs into the cache.

use std::{fs, sync::LazyLock};

use super::{Browser, Page, text};

/// Where `ensure_axe` in `script/lib/deps.sh` puts it.
const CACHED: &str = "axe-core/axe.min.js";

/// Returns a line for each serious or critical violation, with its first elements. Rules of a lower impact do
/// not run, and `preload` would fetch the style sheets again.
const RUN: &str = r#"(async () => {
  const isSerious = ({ impact }) => impact === "serious" || impact === "critical";
  const minor = axe._audit.rules.filter((rule) => !isSerious(rule));
  const rules = Object.fromEntries(minor.map(({ id }) => [id, { enabled: false }]));
  const { violations } = await axe.run({ rules, preload: false, resultTypes: ["violations"] });
  return violations.filter(isSerious).map(({ id, help, nodes }) =>
    `axe ${id}: ${help}: ${nodes.slice(0, 3).map(({ target }) => target).join("; ")}`);
})()"#;

/// The script of axe-core. Without it the test counts as skipped.
static SOURCE: LazyLock<Option<String>> = LazyLock::new(|| {
    let source = crate::harness::cached_tool(CACHED).and_then(|path| fs::read_to_string(path).ok());
    if source.is_none() {
        capstan_testing::skip("needs axe-core");
    }
    source
});

impl Browser {
    /// The serious and critical violations of the page as it is now. `None` without axe-core.
    pub(crate) async fn violations(&mut self, page: &Page) -> Option<Vec<String>> {
        let source = SOURCE.as_deref()?;
        if self.run(page, "'axe' in window").await == false {
            self.evaluate(page, source).await.expect("axe-core loads");
        }
        let lines = self.run(page, RUN).await;
        Some(lines.as_array().expect("the script returns a list").iter().cloned().map(text).collect())
    }
}

#[tokio::test]
async fn axe_finds_planted_faults_and_ignores_minor_ones() {
    let Some(mut browser) = Browser::start(&[]).await else { return };
    // The page lacks a heading and a `main`, which are moderate violations.
    let page = browser.open("data:text/html,<html lang=en><title>a page</title><p>a sentence").await;
    let Some(before) = browser.violations(&page).await else { return };
    assert_eq!(before, Vec::<String>::new());

    let plant = "document.querySelector('p').style.color = 'lightgray';
                 document.body.append(document.createElement('button'));";
    browser.run(&page, plant).await;
    let found = browser.violations(&page).await.unwrap();
    let rules: Vec<&str> = found.iter().filter_map(|line| line.split(':').next()).collect();
    assert_eq!(rules, ["axe button-name", "axe color-contrast"], "{found:?}");
}
