use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};

use super::{ParseError, Tree, Value, alias_bytes, parse::VALUE_BYTES, read_leniently};

fn to_json(tree: &Tree) -> Json {
    match &tree.value {
        Value::Null => Json::Null,
        Value::Bool(flag) => json!(flag),
        Value::Count(count) => json!(count),
        Value::Number(number) => json!(number),
        Value::Text(text) => json!(text),
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Mapping(_) => tree.fields().map(|(key, value)| (key, to_json(value))).collect(),
    }
}

fn read<T: DeserializeOwned>(text: &str) -> Result<T, ParseError> {
    Ok(serde_json::from_value(to_json(&super::read(text)?.tree)).unwrap())
}

/// Compares with the library and the options with which 0.3.0 reads stored specs.
fn assert_read_as_in_0_3(text: &str) {
    let options = serde_saphyr::options! {
        with_snippet: false,
        legacy_octal_numbers: true,
        non_finite_float_policy: serde_saphyr::options::NonFiniteFloatPolicy::PassThrough,
        duplicate_keys: serde_saphyr::DuplicateKeyPolicy::LastWins,
    };
    let before: Option<Json> = serde_saphyr::from_str_with_options(text, options).ok();
    // A tree has no negative integers.
    let before = before.map(|json| if json.is_i64() && !json.is_u64() { json!(json.as_f64()) } else { json });
    assert_eq!(read_leniently(text).ok().map(|document| to_json(&document.tree)), before, "{text:?}");
}

#[test]
fn scalars_of_stored_specs_keep_their_types() {
    let parts = ["", "0", "1", "8", "_", "x", "b", "o", "e", ".", "+"];
    for number in 0..parts.len().pow(4) {
        let text = [0, 1, 2, 3].map(|place| parts[number / parts.len().pow(place) % parts.len()]).concat();
        assert_read_as_in_0_3(&text);
        assert_read_as_in_0_3(&format!("-{text}"));
    }
    let words = "True yEs N off ~ NULL 1.10 010 0XfF .inf -.Inf .nan inf nan 1e999 1:30 '1' \"no\" YQ== \
                 18446744073709551615 18446744073709551616 -0x8000000000000001 [a]";
    for tag in ["", "!", "!!str", "!str", "!!int", "!!float", "!!bool", "!!null", "!!binary", "!own"] {
        for word in words.split(' ') {
            assert_read_as_in_0_3(&format!("{tag} {word}"));
        }
    }
}

#[test]
fn aliases_and_merges_of_stored_specs_keep_their_meaning() {
    for text in [
        "[&a {p: 1, q: 1}, &b {q: 2, r: 2}, {<<: [*a, *b], p: 3}, {<<: *b, <<: *a}]",
        "[&a {p: 1, p: 2}, &b {<<: *a}, {<<: [[*b], ~]}, {'<<': *a}, {!!str <<: *a}]",
        "[&a b, {*a : c}, &a d, *a, &e , *e]",
        "{<<: a}",
        "&a [*a]",
        "{~: a}",
        "{[a]: b}",
        "a: 1\n...\n]",
        "a: 1\n---\n]",
        "\u{feff}a: 1",
    ] {
        assert_read_as_in_0_3(text);
    }
}

#[test]
fn the_bounds_count_expanded_aliases() {
    let nested = |levels, inner| format!("{}{inner}{}", "[".repeat(levels), "]".repeat(levels));
    assert!(super::read(&nested(64, "a")).is_ok());
    for (text, bound) in [
        (nested(65, ""), "64 levels"),
        (format!("[&a {}, {}]", nested(32, ""), nested(32, "*a")), "64 levels"),
        (format!("[&a [{}], {}]", "b, ".repeat(500), "*a, ".repeat(500)), "250000 keys"),
        (format!("[&a {}, {}]", "b".repeat(1 << 16), "*a, ".repeat(1 << 10)), "too large"),
    ] {
        assert!(refused(&text).contains(bound), "{bound}");
    }
}

fn refused(text: &str) -> String {
    read::<BTreeMap<String, serde_json::Value>>(text).unwrap_err().to_string()
}

#[test]
fn empty_documents_around_the_one_are_passed_over() {
    for text in [
        "a: 1\n---\n",
        "a: 1\n---",
        "---\na: 1\n...\n",
        "a: 1\r\n---\r\n# the end\r\n",
        "---\n# made by a template\n---\na: 1\n--- # nothing\n...\n",
        "%YAML 1.2\n---\na: 1\n",
        "--- {a: 1}\n",
        "---\n...\na: 1\n",
        "\u{feff}# a mark\n---\na: 1\n",
    ] {
        assert_eq!(read(text), Ok(BTreeMap::from([("a".to_owned(), 1)])), "{text:?}");
    }
    // A script in a file with Windows line endings gets line endings that a shell accepts.
    let script = read("a: |\r\n  x\r\n  y\r\n");
    assert_eq!(script, Ok(BTreeMap::from([("a".to_owned(), "x\ny\n".to_owned())])));
    let text = read::<BTreeMap<String, String>>("a: |\n  x\n  ---\n  y\nb: ---x\n");
    let both = [("a", "x\n---\ny\n"), ("b", "---x")].map(|(key, text)| (key.to_owned(), text.to_owned()));
    assert_eq!(text, Ok(BTreeMap::from(both)));
}

#[test]
fn a_second_document_is_refused_with_its_line() {
    let expected = "a second YAML document begins here; remove it or move it into a file of its own";
    for (text, line) in [("a: 1\n---\nb: 2\n", 2), ("a: 1\n...\n---\n---\nb: 2", 4), ("a: 1\n...\nb: [", 2)] {
        assert_eq!(refused(text), format!("line {line}, column 1: {expected}"), "{text:?}");
    }
}

#[test]
fn characters_that_only_look_like_indentation_are_named() {
    let no_break = "a no-break space (U+00A0) stands in the indentation; indent with spaces";
    for (text, at) in [
        ("a: 1\n\u{a0}\u{a0}b: 2\n", "line 2, column 1"),
        ("a:\n  b: 1\n  \u{a0}c: 2\n  d: 3\n", "line 3, column 3"),
        ("a:\n  - b\n  \u{a0}\u{a0}- c\n", "line 3, column 3"),
        ("a:\n  b: \"\n   \u{a0}\"\n  c: 1\n\u{a0}d: 2\n", "line 5, column 1"),
    ] {
        assert_eq!(refused(text), format!("{at}: {no_break}"), "{text:?}");
    }
    assert!(refused("a: 1\n\u{3000}b: 2\n").contains("(U+3000)"));
    assert_eq!(
        refused("a:\n\tb: 1\n"),
        "line 2, column 1: a tab stands in the indentation; indent with spaces"
    );
}

#[test]
fn texts_may_have_lines_that_begin_with_any_space() {
    for text in [
        "a: |\n  x\n  \u{a0}y\nb: 1\n",
        "a: |\n  \u{a0}x\n",
        "a: >-\n  \u{a0}x\n",
        "a: \"x\n  \u{a0}y\"\n",
        "a: x\n  \u{a0}y\n",
        "a:\u{a0}b: 1\n",
        "{\n\t\"a\": 1\n}\n",
    ] {
        let read = read::<BTreeMap<String, serde_json::Value>>(text);
        assert!(read.is_ok(), "{text:?}: {read:?}");
    }
}

#[test]
fn messages_are_for_authors_of_yaml() {
    assert_eq!(refused("a: 1\na: 2\n"), "line 2, column 1: key 'a' is given twice");
    assert!(refused("a: [\n").starts_with("line "), "{}", refused("a: [\n"));
    let fence = refused("```yaml\na: 1\n```\n");
    assert!(fence.ends_with("remove the lines with ```"), "{fence}");
    let separator = refused("a:\u{a0}1\nb: 2\n");
    assert_eq!(separator, "line 1, column 3: a no-break space (U+00A0) stands in the place of a space");
}

#[test]
fn an_anchor_may_be_used_often() {
    let text = format!("- &a {{b: 1}}\n{}", "- *a\n- {<<: *a}\n".repeat(11_000));
    assert_eq!(read::<Vec<BTreeMap<String, u8>>>(&text).map(|list| list.len()), Ok(22_001));
}

#[test]
fn aliases_count_with_all_that_they_expand_to() {
    assert_eq!(alias_bytes("a: &a xyz\nb: [1, 2]"), 0);
    assert_eq!(alias_bytes("a: &a xyz\nb: &b [*a, *a]\nc: *b"), 4 * (VALUE_BYTES + 3) + VALUE_BYTES);
    let doubled = (1..100).map(|n| format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1));
    let text = format!("a0: &a0 x\n{}", doubled.collect::<String>());
    assert_eq!(alias_bytes(&text), usize::MAX);
    assert!(read::<serde_json::Value>(&text).is_err());
}
