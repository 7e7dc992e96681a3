//! The difference between two versions of a page.
//!
//! [`SentPage`] has only hashes of what a browser shows, so an open page costs the server little memory.

use std::collections::HashSet;

use maud::{Markup, html};
use serde_json::{Value, json};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::{
    page::{Block, Page, Row},
    parts::COUNTED,
};

/// The version of a page that a browser shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SentPage {
    title: String,
    blocks: Vec<SentBlock>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct SentBlock {
    id: String,
    /// The hash of the block without its rows.
    frame: u64,
    /// Each row with its hash.
    rows: Vec<(String, u64)>,
}

impl SentPage {
    pub fn of(page: &Page) -> Self {
        Self { title: page.title.clone(), blocks: page.blocks.iter().map(SentBlock::of).collect() }
    }

    /// Returns a hash of the page's content. A browser that shows a page with the same hash needs no update.
    pub fn version(&self) -> String {
        let mut bytes = self.title.clone().into_bytes();
        for block in &self.blocks {
            bytes.extend_from_slice(block.id.as_bytes());
            bytes.extend_from_slice(&block.frame.to_be_bytes());
            for (id, hash) in &block.rows {
                bytes.extend_from_slice(id.as_bytes());
                bytes.extend_from_slice(&hash.to_be_bytes());
            }
        }
        format!("{:016x}", xxh3_64(&bytes))
    }

    /// The steps that turn this version into `page`, as the script of the page reads them; `None` if they are
    /// the same. Times that the script counts make no difference. Each step is a list:
    ///
    /// * `["title", text]`
    /// * `["all", html]`: replace the content of the page
    /// * `["set", id, html]`: replace an element
    /// * `["add", id, html]`: add elements at the end of an element
    /// * `["cut", id]`: remove an element
    /// * `["version", version]`: the version that the browser shows now; always the last step
    pub fn steps_to(&self, page: &Page) -> Option<Value> {
        let new = Self::of(page);
        if *self == new {
            return None;
        }
        let mut steps = Vec::new();
        if self.title != new.title {
            steps.push(json!(["title", page.title]));
        }
        let has_same_blocks =
            self.blocks.iter().map(|block| &block.id).eq(new.blocks.iter().map(|block| &block.id));
        if has_same_blocks {
            for ((old, new), block) in self.blocks.iter().zip(&new.blocks).zip(&page.blocks) {
                old.add_steps(new, block, &mut steps);
            }
        } else {
            steps.push(json!(["all", page.content().into_string()]));
        }
        steps.push(json!(["version", new.version()]));
        Some(Value::Array(steps))
    }

    /// Returns the update steps that replace the whole page in a browser, whichever version it shows.
    pub fn whole(page: &Page) -> Value {
        let content = page.content().into_string();
        let version = Self::of(page).version();
        json!([["title", page.title], ["all", content], ["version", version]])
    }
}

impl SentBlock {
    /// Hashes a block. For a list, each row and the frame around the rows get separate hashes.
    fn of(block: &Block) -> Self {
        let (frame, rows) = match &block.list {
            None => (hash(&block.markup), Vec::new()),
            Some(list) => {
                let row = |row: &Row| (row.id.clone(), hash(&row.markup));
                (hash(&list.empty), list.rows.iter().map(row).collect())
            }
        };
        Self { id: block.id.clone(), frame, rows }
    }

    /// Adds the steps from this version of a block to `new`, whose content is `block`.
    fn add_steps(&self, new: &Self, block: &Block, steps: &mut Vec<Value>) {
        if self == new {
            return;
        }
        let replace_block = || json!(["set", block.id, block.markup.0]);
        let list = match &block.list {
            Some(list) if self.frame == new.frame => list,
            _ => {
                steps.push(replace_block());
                return;
            }
        };

        // Rows that remain keep their order, and new ones come last. Otherwise the block is replaced.
        let new_ids: HashSet<&str> = new.rows.iter().map(|(id, _)| id.as_str()).collect();
        let (kept, gone): (Vec<_>, Vec<_>) =
            self.rows.iter().partition(|(id, _)| new_ids.contains(id.as_str()));
        let is_in_order =
            kept.iter().map(|(id, _)| id).eq(new.rows.iter().take(kept.len()).map(|(id, _)| id));
        if !is_in_order {
            steps.push(replace_block());
            return;
        }

        steps.extend(gone.iter().map(|(id, _)| json!(["cut", id])));
        for (((_, old_hash), (_, new_hash)), row) in kept.iter().zip(&new.rows).zip(&list.rows) {
            if old_hash != new_hash {
                steps.push(json!(["set", row.id, row.markup.0]));
            }
        }
        let added = &list.rows[kept.len()..];
        if !added.is_empty() {
            let markup = html! { @for row in added { (row.markup) } };
            steps.push(json!(["add", format!("{}-rows", block.id), markup.0]));
        }
    }
}

/// Hashes markup without the text of the `<time>` elements that the script keeps up to date, so that the passing of
/// time does not change the hash.
fn hash(markup: &Markup) -> u64 {
    let mut hasher = Xxh3::new();
    let mut rest = markup.0.as_str();
    while let Some((before, time)) = rest.split_once(COUNTED) {
        let (tag, text) = time.split_once('>').unwrap_or((time, ""));
        hasher.update(before.as_bytes());
        hasher.update(tag.as_bytes());
        rest = text.split_once("</time>").map_or("", |(_, after)| after);
    }
    hasher.update(rest.as_bytes());
    hasher.digest()
}

#[cfg(test)]
mod tests {
    use capstan_types::spin_cycle::UtcTime;

    use super::*;
    use crate::{
        page::Section,
        parts::{since, took, until},
    };

    fn page(title: &str, blocks: Vec<Block>) -> Page {
        Page { title: title.to_owned(), section: Section::Now, blocks }
    }

    /// A block `list` with a row for each id and text.
    fn list(head: &str, rows: &[(&str, &str)]) -> Block {
        let row = |(id, text): &(&str, &str)| Row::new(*id, html! { li id=(id) { (text) } });
        let around = |rows: Markup| html! { h2 { (head) } ul id="list-rows" { (rows) } };
        Block::list("list", rows.iter().map(row).collect(), around)
    }

    /// The steps without the last one, which names the new version.
    fn steps(old: Vec<Block>, new: Vec<Block>) -> Option<Value> {
        changes(&page("t", old), &page("t", new))
    }

    fn changes(old: &Page, new: &Page) -> Option<Value> {
        let Value::Array(mut steps) = SentPage::of(old).steps_to(new)? else { panic!("not a list") };
        assert_eq!(steps.pop(), Some(json!(["version", SentPage::of(new).version()])));
        Some(Value::Array(steps))
    }

    #[test]
    fn only_what_differs_is_sent() {
        let one = |text: &str| vec![Block::new("one", html! { (text) })];
        assert_eq!(steps(one("a"), one("a")), None);
        assert_eq!(
            steps(one("a"), one("<b>")),
            Some(json!([["set", "one", "<section id=\"one\">&lt;b&gt;</section>"]]))
        );
        let two = vec![Block::new("one", html! {}), Block::new("two", html! {})];
        let whole = "<section id=\"one\"></section><section id=\"two\"></section>";
        assert_eq!(steps(one("a"), two), Some(json!([["all", whole]])));
        let renamed = changes(&page("t", vec![]), &page("u", vec![]));
        assert_eq!(renamed, Some(json!([["title", "u"]])));
    }

    #[test]
    fn passing_time_is_no_news() {
        let second = |number: u64| UtcTime::from_unix_nanos(number * 1_000_000_000);
        let of = |started: u64, text: &str, now: u64| {
            let started = second(started);
            let now = second(now);
            let times = html! {
                (since(started, now)) (text) (took(started, None, now)) (until(second(900), now))
            };
            let rows = vec![Row::new("a", html! { li id="a" { (times) } })];
            let list = Block::list("list", rows, |rows| html! { (times) ul id="list-rows" { (rows) } });
            vec![Block::new("one", times.clone()), list]
        };
        assert_eq!(steps(of(1, "text", 5), of(1, "text", 800)), None);
        assert!(steps(of(1, "text", 5), of(2, "text", 5)).is_some(), "another start");
        assert!(steps(of(1, "text", 5), of(1, "next", 5)).is_some(), "another text between two times");
    }

    #[test]
    fn rows_are_replaced_added_and_removed_one_by_one() {
        let old = [("a", "1"), ("b", "2"), ("c", "3")];
        let of = |rows: &[(&str, &str)]| steps(vec![list("h", &old)], vec![list("h", rows)]);
        assert_eq!(of(&old), None);
        assert_eq!(
            of(&[("b", "2"), ("c", "4"), ("d", "5"), ("e", "6")]),
            Some(json!([
                ["cut", "a"],
                ["set", "c", "<li id=\"c\">4</li>"],
                ["add", "list-rows", "<li id=\"d\">5</li><li id=\"e\">6</li>"],
            ]))
        );
        let is_whole =
            |steps: Option<Value>| steps.is_some_and(|steps| steps[0][0] == "set" && steps[0][1] == "list");
        assert!(is_whole(of(&[("c", "3"), ("b", "2"), ("a", "1")])), "another order");
        assert!(is_whole(of(&[("z", "0"), ("a", "1"), ("b", "2"), ("c", "3")])), "a row comes first");
        assert!(is_whole(steps(vec![list("h", &old)], vec![list("i", &old)])), "another head");
    }
}
