//! The files in `golden/`, which have the bytes of released versions.

use std::path::Path;

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Compares a text with a golden file, line by line. `CAPSTAN_GOLDEN=1` records the file again.
pub(crate) fn compare(file: &str, found: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(file);
    if std::env::var_os("CAPSTAN_GOLDEN").is_some() {
        let before = std::fs::read_to_string(&path).unwrap_or_default();
        let kept = |new| before.lines().find(|old| set_fields(old) == set_fields(new)).unwrap_or(new);
        std::fs::write(&path, found.lines().map(|new| format!("{}\n", kept(new))).collect::<String>())
            .unwrap();
    }
    let golden = std::fs::read_to_string(&path).unwrap();
    for (golden, found) in golden.lines().zip(found.lines()) {
        assert_eq!(set_fields(found), set_fields(golden), "stored bytes have changed");
    }
    assert_eq!(found.lines().count(), golden.lines().count(), "{file} lacks lines, or has too many");
}

/// A line without the fields that are `None`, `[]`, `""` or `false`, so that an added field changes no line of a
/// released version. The bytes at its end stay as they are.
fn set_fields(line: &str) -> String {
    let mut parts = line.split(", ");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |kept, part| {
        match [": None", ": []", ": \"\"", ": false"].iter().find_map(|unset| part.split_once(unset)) {
            Some((name, rest)) if name.chars().all(|c| c.is_ascii_lowercase() || c == '_') => kept + rest,
            _ => kept + ", " + part,
        }
    })
}
