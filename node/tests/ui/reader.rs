//! Acts as a person at a browser: reads pages, taps on elements, and presses keys.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::{
    browser::{
        Browser, PATIENCE, Page,
        look::{Size, Theme},
    },
    ui::album::Album,
};

/// The longest wait for a page to become current before its picture. The page of a lost node never does.
const SETTLED_WITHIN: Duration = Duration::from_secs(5);
/// The most characters of a page in the message of a failed test.
const SHOWN_MAX: usize = 3_000;

/// The first visible element that a selector finds and that has a text.
const FIND: &str = r"
const find = (selector, text) => Array.from(document.querySelectorAll(selector)).find(
  (element) => element.checkVisibility() && element.textContent.includes(text));";
/// Whether nothing loads, and the page is current if it can be.
const IS_SETTLED: &str = r#"
document.readyState === "complete" && !document.documentElement.matches(".busy")
  && (!document.querySelector("main[data-version]") || document.querySelector('#live.good') !== null)"#;
/// Names the elements that make a page wider than its window, or returns null.
const TOO_WIDE: &str = r#"(() => {
  const { scrollWidth, clientWidth } = document.documentElement;
  if (scrollWidth <= clientWidth) return null;
  const isCut = (element) => element && element !== document.body
    && (getComputedStyle(element).overflowX !== "visible" || isCut(element.parentElement));
  const wide = Array.from(document.body.querySelectorAll("*")).filter(
    (element) => element.getBoundingClientRect().right + scrollX > clientWidth + 1
      && !isCut(element.parentElement));
  const names = wide.slice(-5).map(({ localName, id, classList }) => [localName, id, ...classList].join("."));
  return `${scrollWidth} px wide, because of ${names.join(", ")}`;
})()"#;

pub(crate) struct Reader {
    pub(crate) browser: Browser,
    pub(crate) page: Page,
    pub(crate) size: Size,
    /// Tests that only repeat pages with other data turn this off, because it takes time.
    pub(crate) checks_accessibility: bool,
    album: Album,
    /// Parts of lines that the browser may log.
    expected: &'static [&'static str],
}

impl Reader {
    /// Two readers, one with a phone and one with a desktop. `None` if there is no browser.
    pub(crate) async fn both() -> Option<[Self; 2]> {
        Some([Self::start(Size::Phone).await?, Self::start(Size::Desktop).await?])
    }

    pub(crate) async fn start(size: Size) -> Option<Self> {
        let mut browser = Browser::start(&[]).await?;
        let page = browser.new_tab().await;
        let mut reader =
            Self { browser, page, size, checks_accessibility: true, album: Album::open(), expected: &[] };
        reader.prepare().await;
        Some(reader)
    }

    /// Phones use the dark theme, because people on call use them. So two readers check both themes.
    fn usual_theme(&self) -> Theme {
        match self.size {
            Size::Phone => Theme::Dark,
            Size::Desktop => Theme::Light,
        }
    }

    async fn prepare(&mut self) {
        let theme = self.usual_theme();
        self.browser.resize(&self.page, self.size).await;
        self.browser.use_theme(&self.page, theme).await;
    }

    /// Opens an address in the present tab.
    pub(crate) async fn open(&mut self, url: &str) {
        self.browser.load(&self.page, url).await;
    }

    /// Opens an address in another tab, and returns the previous tab.
    pub(crate) async fn open_beside(&mut self, url: &str) -> Page {
        let tab = self.browser.new_tab().await;
        let before = std::mem::replace(&mut self.page, tab);
        self.prepare().await;
        self.open(url).await;
        before
    }

    /// Goes to another tab.
    pub(crate) async fn switch_to(&mut self, page: &Page) {
        self.page = page.clone();
        self.browser.show(&self.page).await;
    }

    /// From now on, the browser may log lines with one of these texts.
    pub(crate) fn expect(&mut self, texts: &'static [&'static str]) {
        self.expected = texts;
    }

    pub(crate) async fn run(&mut self, script: &str) -> Value {
        self.browser.run(&self.page, script).await
    }

    /// Repeats a script until it returns something other than `false` and `null`.
    ///
    /// # Panics
    /// After [`PATIENCE`], with the text of the page.
    pub(crate) async fn until(&mut self, what: &str, script: &str) -> Value {
        match self.within(PATIENCE, script).await {
            Ok(value) => value,
            Err(last) => {
                if self.album.is_wanted() {
                    let what = what.replace(|c: char| !c.is_alphanumeric(), "-");
                    self.record(&format!("stuck-before-{what}")).await;
                }
                let page = self.run("`${location}\n${document.body.innerText}`").await;
                let page: String = page.as_str().unwrap_or_default().chars().take(SHOWN_MAX).collect();
                panic!("waited {PATIENCE:?} for {what} (last {last}) at {page}");
            }
        }
    }

    /// As [`Reader::until`], but returns the last value or error when the time is over.
    async fn within(&mut self, time: Duration, script: &str) -> Result<Value, String> {
        let begun = Instant::now();
        loop {
            // While another page loads, scripts fail.
            let last = match self.browser.evaluate(&self.page, script).await {
                Ok(Value::Null | Value::Bool(false)) => "false".to_owned(),
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            if begun.elapsed() > time {
                return Err(last);
            }
            crate::harness::back_off(begun).await;
        }
    }

    /// Waits until the page shows an element with a text.
    pub(crate) async fn sees(&mut self, selector: &str, text: &str) {
        let found = with_element(selector, text, "return element !== undefined;");
        self.until(&format!("{text:?} in {selector}"), &found).await;
    }

    /// Waits until the page does not show an element with a text any more.
    pub(crate) async fn no_longer_sees(&mut self, selector: &str, text: &str) {
        let gone = with_element(selector, text, "return element === undefined;");
        self.until(&format!("the end of {text:?} in {selector}"), &gone).await;
    }

    /// Waits until an element with a text is inside the window, without any scrolling.
    pub(crate) async fn has_in_sight(&mut self, selector: &str, text: &str) {
        let script = "const { top, bottom } = element.getBoundingClientRect();
                      return top < innerHeight && bottom > 0;";
        self.until(&format!("{selector} in sight"), &with_element(selector, text, script)).await;
    }

    /// Taps on an element with a text, once nothing covers or disables it.
    pub(crate) async fn tap(&mut self, selector: &str, text: &str) {
        let place = r#"
if (!element || element.disabled) return null;
element.scrollIntoView({ block: "center", inline: "nearest" });
const { x, y, width, height } = element.getClientRects()[0];
const place = [x + width / 2, y + height / 2];
return element.contains(document.elementFromPoint(...place)) ? place : null;"#;
        let what = format!("a way to tap on {text:?} in {selector}");
        let place = self.until(&what, &with_element(selector, text, place)).await;
        let [x, y] = [0_usize, 1].map(|axis| place[axis].as_f64().expect("a place has two numbers"));
        self.browser.click(&self.page, x, y).await;
    }

    /// Presses keys, with blanks between them.
    pub(crate) async fn press(&mut self, keys: &str) {
        for key in keys.split(' ') {
            self.browser.press(&self.page, key).await;
        }
    }

    pub(crate) async fn write(&mut self, text: &str) {
        self.browser.write(&self.page, text).await;
    }

    /// Takes pictures of the present state of the page, if they are wanted. Checks that nothing was logged,
    /// that the page is not wider than the window, and that axe-core finds nothing serious.
    pub(crate) async fn looks_right(&mut self, state: &str) {
        let problems = self.record(state).await;
        // With pictures, the test continues, so that it also takes those of later states. The album lists the
        // problems.
        assert!(self.album.is_wanted() || problems.is_empty(), "{problems:#?}");
    }

    /// As [`Reader::looks_right`], but returns the problems.
    pub(crate) async fn record(&mut self, state: &str) -> Vec<String> {
        // If the page cannot become current, the picture shows it as it is.
        let _ = self.within(SETTLED_WITHIN, IS_SETTLED).await;
        if self.album.is_wanted() {
            for theme in [Theme::Light, Theme::Dark] {
                self.browser.use_theme(&self.page, theme).await;
                let picture = self.browser.picture(&self.page).await;
                self.album.add(state, self.size, theme, &picture);
            }
            let theme = self.usual_theme();
            self.browser.use_theme(&self.page, theme).await;
        }
        let mut problems = self.browser.logged(&self.page).await;
        problems.retain(|line| !self.expected.iter().any(|expected| line.contains(expected)));
        problems.extend(self.run(TOO_WIDE).await.as_str().map(str::to_owned));
        if self.checks_accessibility {
            problems.extend(self.browser.violations(&self.page).await.into_iter().flatten());
        }
        let name = format!("{state}-{}", self.size.width());
        let problems: Vec<String> = problems.iter().map(|problem| format!("{name}: {problem}")).collect();
        self.album.note(&problems);
        problems
    }
}

/// A script with `element`, the first visible one that has this text; undefined if there is none.
fn with_element(selector: &str, text: &str, script: &str) -> String {
    let selector = json!(selector);
    let text = json!(text);
    format!("(() => {{ {FIND} const element = find({selector}, {text}); {script} }})()")
}
