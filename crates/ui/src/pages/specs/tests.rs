use super::*;
use crate::pages::requests::samples::{ODD, at, compare};

/// The id of a version, as 64 digits.
fn id(digit: char) -> String {
    std::iter::repeat_n(digit, 64).collect()
}

fn version(number: u64, digit: char, parent: Option<char>, by: &str) -> SpecsVersion {
    SpecsVersion {
        number,
        version: id(digit),
        parent: parent.map(id),
        pushed_at: at(number),
        pushed_by: by.to_owned(),
        file_count: 2,
        bytes: 1_500,
    }
}

fn list() -> SpecsList {
    let versions =
        vec![version(7, 'b', Some('a'), ODD), version(6, 'a', Some('9'), "ann"), version(5, 'b', None, "")];
    SpecsList { current: Some(id('b')), versions }
}

fn finding(line: Option<u64>, text: &str) -> SpecFinding {
    SpecFinding {
        level: "warning".to_owned(),
        rule: "N14".to_owned(),
        file: text.to_owned(),
        line,
        column: line,
        sequence: None,
        node: None,
        message: text.to_owned(),
    }
}

fn requests() -> Vec<RequestType> {
    let refused = Some("needs the role deploy or admin".to_owned());
    vec![
        RequestType { name: "stop-host".to_owned(), refused: None },
        RequestType { name: ODD.to_owned(), refused: None },
        RequestType { name: "upgrade-fleet".to_owned(), refused },
    ]
}

#[test]
fn the_specs_have_their_versions_and_requests() {
    let findings = vec![finding(Some(42), ODD), finding(None, "a.yaml")];
    compare(&page(&Specs { list: list(), requests: Ok(requests()), findings }), "specs.html");
}

#[test]
fn a_cluster_without_specs_says_so() {
    let list = SpecsList { current: None, versions: Vec::new() };
    let findings = vec![finding(Some(1), "a.yaml")];
    compare(&page(&Specs { list: list.clone(), requests: Ok(Vec::new()), findings }), "specs-none.html");
    let requests = Err("the specs cannot be used".to_owned());
    compare(&page(&Specs { list, requests, findings: Vec::new() }), "specs-unusable.html");
}

#[test]
fn a_version_lists_its_files() {
    let file = |path: &str| VersionFile { path: path.to_owned(), bytes: 750 };
    let shown = |version: SpecsVersion, files: Vec<VersionFile>, find: &str| {
        version_page(&Version { version, current: id('b'), files, find: find.to_owned(), may_revert: true })
    };
    let current = version(7, 'b', Some('a'), "ann");
    compare(&shown(current, vec![file("hosts/stop.yaml"), file(ODD)], ""), "specs-version.html");
    let old = version(6, 'a', None, "ann");
    compare(&shown(old, Vec::new(), ODD), "specs-old-version.html");
}

#[test]
fn a_file_has_numbered_lines() {
    let shown = |text: &str, from: u64| {
        let version = version(7, 'b', None, "ann");
        let path = ODD.to_owned();
        file_page(&SpecFile { version, path, text: text.to_owned(), from })
    };
    compare(&shown(&format!("sequences:\n\n  {ODD}:\n"), 1), "specs-file.html");
    let long: String = (1..=2_500).map(|number| format!("line {number}\n")).collect();
    let html = |from: u64| shown(&long, from).content().into_string();
    let middle = html(1_001);
    assert!(middle.contains("start=\"1001\"") && middle.contains("<li id=\"L2000\">line 2000</li>"));
    assert!(!middle.contains("id=\"L2001\"") && middle.contains("line=2001\">Lines after"), "{middle}");
    let last = html(9_999);
    assert!(last.contains("id=\"L2500\"") && !last.contains("Lines after"), "{last}");
}

#[test]
fn a_link_to_a_line_opens_the_lines_around_it() {
    assert_eq!(version::line_address("ab", "a.yaml", 5), "/ui/specs?version=ab&file=a.yaml#L5");
    assert_eq!(version::line_address("ab", "a.yaml", 500), "/ui/specs?version=ab&file=a.yaml&line=480#L500");
}

#[test]
fn a_revert_shows_what_it_changes() {
    let changed = |path: &str, old: Option<&str>, new: Option<&str>| ChangedFile {
        path: path.to_owned(),
        old: old.map(str::to_owned),
        new: new.map(str::to_owned),
    };
    let files = vec![
        changed("a.yaml", Some("one\ntwo\n"), Some("one\nthree\n")),
        changed("b.yaml", None, Some(ODD)),
        changed(ODD, Some("gone\n"), None),
    ];
    let shown = |from: char, to: char, refused: Option<String>| {
        difference_page(&Difference {
            from: version(7, from, None, "ann"),
            to: version(6, to, None, "bob"),
            current: id('b'),
            files: files.clone(),
            refused,
        })
    };
    compare(&shown('b', 'a', None), "specs-revert.html");
    let refused = shown('b', 'a', Some("needs the role specs:write or admin".to_owned()));
    assert!(refused.content().into_string().contains("disabled"));
    let changes = shown('a', 'b', None);
    assert!(!changes.content().into_string().contains("data-method"), "only a revert has a button");
    compare(&changes, "specs-changes.html");
}
