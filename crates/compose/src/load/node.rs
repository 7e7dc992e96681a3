//! The values of compose files with their origins, and how a later file overrides an earlier one
//! (compose-spec, `13-merge.md`).

use std::{collections::BTreeMap, mem, slice, str::FromStr};

use capstan_formats::{
    text_file::{ParseError, Position},
    yaml::{self, Tree, Value as Yaml},
};

use crate::finding::{Finding, KeyLocation, KeyResult};

/// The keys of a service or its build that are mappings, but may be written as lists.
const MAPPINGS: [&str; 8] =
    ["args", "additional_contexts", "ssh", "environment", "labels", "sysctls", "depends_on", "networks"];
/// The keys of a service that are lists, but may be written as one string.
const LISTS: [&str; 4] = ["dns", "dns_search", "env_file", "tmpfs"];
/// The lists that a later file replaces. It appends to all others.
const COMMANDS: [&str; 3] = ["command", "entrypoint", "test"];
/// Messages truncate the path of a key to this length.
const KEY_CHARS_MAX: usize = 200;
/// More than any valid host name has.
const NAME_CHARS_MAX: usize = 256;

/// A YAML node of a compose file, with its location.
#[derive(Debug, Clone, Default)]
pub(crate) struct Node {
    /// Its key in a mapping; empty in a list.
    pub(crate) name: String,
    pub(crate) value: Value,
    pub(crate) at: KeyLocation,
    /// Whether it has the tag `!override` or `!reset`.
    replaces: bool,
}

/// The content of a YAML node in a compose file.
#[derive(Debug, Clone, Default)]
pub(crate) enum Value {
    #[default]
    Null,
    /// Any scalar. Its key decides the type, because a variable may stand for a number.
    Text(String),
    List(Vec<Node>),
    Mapping(Vec<Node>),
}

/// A file while it becomes nodes.
struct ParseState {
    /// By the position of their keys.
    tags: BTreeMap<Position, String>,
}

impl ParseState {
    /// Converts a YAML tree to nodes with their locations. Removes the `!reset` and `!override` tags that it applies.
    fn node(&mut self, tree: &Tree, at: KeyLocation) -> Node {
        let child_location = |key: String, line| {
            let key = key.chars().take(KEY_CHARS_MAX).collect::<String>().into();
            KeyLocation { file: at.file.clone(), line, key }
        };
        let value = match &tree.value {
            Yaml::List(items) => {
                let item = |(index, item): (usize, &Tree)| {
                    self.node(item, child_location(format!("{}[{index}]", at.key), item.at.line))
                };
                Value::List(items.iter().enumerate().map(item).collect())
            }
            Yaml::Mapping(entries) => {
                let dot = if at.key.is_empty() { "" } else { "." };
                let mut nodes = Vec::new();
                for (key, tree) in entries {
                    let node =
                        self.node(tree, child_location(format!("{}{dot}{}", at.key, key.value), key.at.line));
                    let tag = self.tags.get(&key.at).map(String::as_str);
                    let is_reset = tag == Some("!reset");
                    let replaces = matches!(tag, Some("!reset" | "!override"));
                    if replaces {
                        self.tags.remove(&key.at);
                    }
                    let value = if is_reset { Value::Null } else { node.value };
                    nodes.push(Node { name: key.value.clone(), value, at: node.at, replaces });
                }
                Value::Mapping(nodes)
            }
            _ => match tree.literal() {
                None => Value::Null,
                // As in Docker, `True` is `true`, and `yes` stays.
                Some(word @ ("True" | "TRUE" | "False" | "FALSE")) if matches!(tree.value, Yaml::Bool(_)) => {
                    Value::Text(word.to_lowercase())
                }
                Some(text) => Value::Text(text.to_owned()),
            },
        };
        Node { value, at, ..Node::default() }
    }
}

pub(crate) fn malformed(file: &str, error: ParseError) -> Finding {
    KeyLocation::of_file(file, error.at.map_or(0, |at| at.line)).error(error.reason, "correct the file")
}

impl Node {
    /// Parses a compose file. Fails unless it is a mapping or empty, or if it has a tag that no key consumes.
    pub(crate) fn parse(file: &str, text: &str) -> KeyResult<Self> {
        let yaml::Document { tree, tags, .. } = yaml::read(text).map_err(|error| malformed(file, error))?;
        let mut state =
            ParseState { tags: tags.into_iter().map(|tag| (tag.after, tag.name.value)).collect() };
        let root = state.node(&tree, KeyLocation::of_file(file, 0));
        if let Some((at, tag)) = state.tags.first_key_value() {
            let next = "quote the value; only !reset and !override may follow a key";
            return Err(KeyLocation::of_file(file, at.line).error(format!("YAML reads {tag} as a tag"), next));
        }
        root.entries()?;
        Ok(root)
    }

    /// The entries or items.
    pub(crate) fn children_mut(&mut self) -> &mut [Self] {
        match &mut self.value {
            Value::List(nodes) | Value::Mapping(nodes) => nodes,
            Value::Null | Value::Text(_) => &mut [],
        }
    }

    pub(super) fn entry_mut(&mut self, key: &str) -> Option<&mut Self> {
        self.children_mut().iter_mut().find(|entry| entry.name == key)
    }

    pub(super) fn children_of(&mut self, key: &str) -> slice::IterMut<'_, Self> {
        self.entry_mut(key).map(Self::children_mut).unwrap_or_default().iter_mut()
    }

    pub(super) fn remove(&mut self, key: &str) -> Option<Self> {
        let Value::Mapping(entries) = &mut self.value else { return None };
        entries.extract_if(.., |entry| entry.name == key).next()
    }

    /// Another node with the same origin.
    pub(crate) fn with_same_location(&self, name: &str, value: Value) -> Self {
        Self { name: name.to_owned(), value, at: self.at.clone(), replaces: false }
    }

    /// The sum of `weigh` over this node and all below it.
    pub(crate) fn sum(&self, weigh: &impl Fn(&Self) -> usize) -> usize {
        let (Value::List(nodes) | Value::Mapping(nodes)) = &self.value else { return weigh(self) };
        weigh(self) + nodes.iter().map(|node| node.sum(weigh)).sum::<usize>()
    }

    /// The memory that a copy takes.
    pub(super) fn bytes(&self) -> usize {
        self.sum(&|node| size_of::<Self>() + node.name.len() + node.text().map_or(0, str::len))
    }

    /// Converts each key that can be written in two forms, such as a list or a mapping, to one of them, so that files
    /// that use different forms can be merged.
    pub(crate) fn normalize(&mut self) {
        for service in self.children_of("services") {
            service.normalize_keys();
            if let Some(build) = service.entry_mut("build") {
                build.normalize_keys();
            }
        }
    }

    /// Rewrites each key of a service or a build that has several spellings to the form that `merge` expects.
    fn normalize_keys(&mut self) {
        for key in self.children_mut() {
            key.value = match mem::take(&mut key.value) {
                Value::List(items) if MAPPINGS.contains(&&*key.name) => {
                    Value::Mapping(items.into_iter().map(Self::into_entry).collect())
                }
                value @ Value::Text(_) if LISTS.contains(&&*key.name) => {
                    Value::List(vec![key.with_same_location("", value)])
                }
                value @ Value::Text(_) if key.name == "build" => {
                    Value::Mapping(vec![key.with_same_location("context", value)])
                }
                Value::Mapping(hosts) if key.name == "extra_hosts" => {
                    Value::List(hosts.iter().flat_map(Self::as_items).collect())
                }
                value => value,
            };
        }
    }

    /// Converts an entry of a mapping to list items of the form `NAME=VALUE`, one for each of its values. An entry
    /// whose value is neither a string nor a list of strings is returned unchanged.
    fn as_items(&self) -> Vec<Self> {
        let name: String = self.name.chars().take(NAME_CHARS_MAX).collect();
        let item = |value: &String| self.with_same_location("", Value::Text(format!("{name}={value}")));
        self.strings().map_or_else(|_| vec![self.clone()], |values| values.iter().map(item).collect())
    }

    /// Reads `NAME=VALUE` or `NAME`.
    fn into_entry(self) -> Self {
        let Value::Text(text) = &self.value else { return self };
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name.to_owned(), Value::Text(value.to_owned())),
            None => (text.clone(), Value::Null),
        };
        Self { name, value, ..self }
    }

    /// Overrides this node with that of a later file: mappings merge, lists append, and other values replace.
    pub(crate) fn merge(&mut self, later: Self) {
        let Self { name, value, at, replaces } = later;
        match (&mut self.value, value) {
            (Value::Mapping(entries), Value::Mapping(later)) if !replaces => {
                let index_by_name: BTreeMap<_, _> =
                    entries.iter().map(|entry| entry.name.clone()).zip(0_usize..).collect();
                let mut removed = Vec::new();
                for entry in later {
                    let index = index_by_name.get(&entry.name).copied();
                    let is_reset = entry.replaces && entry.is_null();
                    match index {
                        _ if is_reset => removed.extend(index),
                        Some(index) => entries[index].merge(entry),
                        None => entries.push(entry),
                    }
                }
                for (index, entry) in mem::take(entries).into_iter().enumerate() {
                    if !removed.contains(&index) {
                        entries.push(entry);
                    }
                }
            }
            (Value::List(items), Value::List(later)) if !replaces && !COMMANDS.contains(&&*name) => {
                items.extend(later);
            }
            // A key without a value keeps the earlier collection, unless that is a command.
            (Value::Mapping(_) | Value::List(_), Value::Null) if !COMMANDS.contains(&&*name) => {}
            (_, value) => *self = Self { name, value, at, replaces },
        }
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(self.value, Value::Null)
    }

    /// The entry of a mapping, even if it has no value.
    pub(crate) fn entry(&self, key: &str) -> Option<&Self> {
        let Value::Mapping(entries) = &self.value else { return None };
        entries.iter().find(|entry| entry.name == key)
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        self.entry(key).filter(|entry| !entry.is_null())
    }

    pub(crate) fn required(&self, key: &str) -> KeyResult<&Self> {
        self.get(key).ok_or_else(|| self.at.error(format!("{key} is missing"), format!("add {key}")))
    }

    pub(crate) fn must_be(&self, form: &str) -> Finding {
        let found = match &self.value {
            Value::Null => "empty".to_owned(),
            Value::Text(text) => format!("\"{}\"", text.chars().take(KEY_CHARS_MAX).collect::<String>()),
            Value::List(_) => "a list".to_owned(),
            Value::Mapping(_) => "a mapping".to_owned(),
        };
        self.at.error(format!("must be {form}, but is {found}"), "correct the value")
    }

    pub(crate) fn text(&self) -> KeyResult<&str> {
        if let Value::Text(text) = &self.value { Ok(text) } else { Err(self.must_be("a string")) }
    }

    pub(crate) fn string(&self) -> KeyResult<String> {
        self.text().map(str::to_owned)
    }

    pub(crate) fn flag(&self) -> KeyResult<bool> {
        match self.text().unwrap_or_default().to_lowercase().as_str() {
            "true" | "yes" | "y" | "on" => Ok(true),
            "false" | "no" | "n" | "off" => Ok(false),
            _ => Err(self.must_be("true or false")),
        }
    }

    pub(crate) fn number<T: FromStr>(&self) -> KeyResult<T> {
        self.text().unwrap_or_default().parse().map_err(|_| self.must_be("a whole number within its range"))
    }

    pub(crate) fn items(&self) -> KeyResult<&[Self]> {
        match &self.value {
            Value::List(items) => Ok(items),
            Value::Null => Ok(&[]),
            Value::Text(_) | Value::Mapping(_) => Err(self.must_be("a list")),
        }
    }

    /// A list of strings, or one string.
    pub(crate) fn strings(&self) -> KeyResult<Vec<String>> {
        self.items().unwrap_or(slice::from_ref(self)).iter().map(Self::string).collect()
    }

    pub(crate) fn entries(&self) -> KeyResult<&[Self]> {
        match &self.value {
            Value::Mapping(entries) => Ok(entries),
            Value::Null => Ok(&[]),
            Value::Text(_) | Value::List(_) => Err(self.must_be("a mapping")),
        }
    }
}
