//! The page that a browser shows: the document of a node, and the steps that change it.
//!
//! [`Shown`] keeps the page as text, not as a tree. That suffices, because `maud` closes every element that
//! has content.

use serde_json::Value;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Shown {
    /// The name of the version.
    pub(super) version: String,
    /// The content of the element `main`.
    content: String,
}

/// The byte offsets of an element in a string.
#[derive(Debug, PartialEq, Eq)]
struct Element {
    /// Of its first character.
    start: usize,
    /// Of its content.
    content: usize,
    /// Of the tag that ends it.
    end_tag: usize,
    /// Of the character after it.
    end: usize,
}

impl Shown {
    /// Reads a document. `None` if it has no page.
    pub(super) fn of(document: &str) -> Option<Self> {
        let main = Element::find(document, "main")?;
        let (_, version) = document[main.start..main.content].split_once("data-version=\"")?;
        let version = version.split('"').next()?.to_owned();
        Some(Self { version, content: document[main.content..main.end_tag].to_owned() })
    }

    /// Applies the steps in one line of the stream to the page, as the script of the pages does. The error names a
    /// step that does not fit the page.
    pub(super) fn follow(&mut self, line: &str) -> Result<(), String> {
        let Ok(Value::Array(line)) = serde_json::from_str(line) else {
            return Err(format!("{line:?} is no list of steps"));
        };
        // A line is a step, or a list of steps.
        let steps = if line.first().is_some_and(Value::is_string) { vec![Value::Array(line)] } else { line };
        for step in &steps {
            let parts: Option<Vec<&str>> =
                step.as_array().map(|parts| parts.iter().filter_map(Value::as_str).collect());
            let parts = parts.unwrap_or_default();
            let new_content = match parts[..] {
                ["title", _] | ["state"] => None,
                ["version", version] => {
                    self.version = version.to_owned();
                    None
                }
                ["all", html] => Some(html.to_owned()),
                ["set", id, html] => {
                    let old = self.element(id)?;
                    Some([&self.content[..old.start], html, &self.content[old.end..]].concat())
                }
                ["add", id, html] => {
                    let parent = self.element(id)?;
                    let (before, after) = self.content.split_at(parent.end_tag);
                    Some([before, html, after].concat())
                }
                ["cut", id] => {
                    let old = self.element(id)?;
                    Some([&self.content[..old.start], &self.content[old.end..]].concat())
                }
                _ => return Err(format!("{step} is no step")),
            };
            if let Some(new_content) = new_content {
                self.content = new_content;
            }
        }
        Ok(())
    }

    fn element(&self, id: &str) -> Result<Element, String> {
        let unfit = || format!("the page has no element {id}: {}", self.content);
        Element::find(&self.content, id).ok_or_else(unfit)
    }

    /// Whether two browsers show the same. Times may differ, because each browser counts them by itself.
    pub(super) fn equals_ignoring_times(&self, other: &Self) -> bool {
        without_times(&self.content) == without_times(&other.content)
    }
}

impl Element {
    /// Finds the element with this id, and the end tag that matches its start tag.
    fn find(html: &str, id: &str) -> Option<Self> {
        let id_attribute = html.find(&format!(" id=\"{id}\""))?;
        let start = html[..id_attribute].rfind('<')?;
        let name = html[start + 1..].split([' ', '>']).next()?;
        let content = start + html[start..].find('>')? + 1;

        let start_tag_prefix = format!("<{name}");
        let end_tag_text = format!("</{name}>");
        let mut offset = content;
        let mut depth = 1;
        loop {
            let end_tag = offset + html[offset..].find(&end_tag_text)?;
            let ends_name = |after: &str| after.starts_with([' ', '>']);
            let after_opens = html[offset..end_tag].split(&*start_tag_prefix).skip(1);
            // Nested elements of the same name have end tags of their own.
            depth += after_opens.filter(|after| ends_name(after)).count();
            depth -= 1;
            offset = end_tag + end_tag_text.len();
            if depth == 0 {
                return Some(Self { start, content, end_tag, end: offset });
            }
        }
    }
}

/// The text without the content of all elements `time`.
fn without_times(html: &str) -> String {
    let mut parts = html.split("<time");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        let (tag, rest) = part.split_once('>').unwrap_or((part, ""));
        let rest = rest.split_once("</time>").map_or("", |(_, rest)| rest);
        text + "<time" + tag + ">" + rest
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCUMENT: &str = "<body><main id=\"main\" data-version=\"a\">\
        <div id=\"x\"><div>1</div><divide></divide></div>\
        <ul id=\"l\"><li id=\"l1\">1</li></ul></main></body>";

    #[test]
    fn steps_change_the_page() {
        let mut shown = Shown::of(DOCUMENT).expect("it has a page");
        assert_eq!(shown.version, "a");
        for (line, content) in [
            (
                r#"[["set","x","<p id=\"x\">2</p>"],["version","b"]]"#,
                "<p id=\"x\">2</p><ul id=\"l\"><li id=\"l1\">1</li></ul>",
            ),
            (
                r#"["add","l","<li id=\"l2\">2</li>"]"#,
                "<p id=\"x\">2</p><ul id=\"l\"><li id=\"l1\">1</li><li id=\"l2\">2</li></ul>",
            ),
            (r#"[["cut","l1"],["cut","x"]]"#, "<ul id=\"l\"><li id=\"l2\">2</li></ul>"),
            (r#"["state",{"html":""}]"#, "<ul id=\"l\"><li id=\"l2\">2</li></ul>"),
            (r#"[["title","t"],["all","new"]]"#, "new"),
        ] {
            assert_eq!(shown.follow(line), Ok(()), "{line}");
            assert_eq!(shown.content, content, "{line}");
        }
        assert_eq!(shown.version, "b");
        for line in [r#"["set","x",""]"#, r#"["cut","x"]"#, r#"["add","x",""]"#, r#"["other"]"#, "{}", "x"] {
            assert!(shown.follow(line).is_err(), "{line}");
        }
    }

    #[test]
    fn counted_times_make_no_difference() {
        let at =
            |text: &str| Shown { content: format!("a <time x=\"1\">{text}</time> b"), ..Shown::default() };
        assert!(at("1 s").equals_ignoring_times(&at("2 s")));
        assert!(!at("1 s").equals_ignoring_times(&Shown { content: "a".to_owned(), ..Shown::default() }));
    }
}
