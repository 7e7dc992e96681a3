//! Prints `docs/reference/limits.md` from the constants in the source. `UPDATE_GOLDENFILES=1` updates the
//! page.

use std::{fmt::Write as _, fs, io::Write as _, path::Path};

use goldenfile::Mint;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// The page. `{FILE NAME}` stands for the value of a constant. Lines that begin with `internal:` are left
/// out: they name the bounds in `model` that users cannot reach, such as the size of a batch.
const TEMPLATE: &str = include_str!("limits.md.in");

#[test]
fn the_reference_of_limits_is_current() {
    let mut page = String::new();
    for line in TEMPLATE.lines().filter(|line| !line.starts_with("internal:")) {
        let mut parts = line.split('{');
        page.push_str(parts.next().unwrap());
        for part in parts {
            let (constant, rest) = part.split_once('}').unwrap();
            let (file, name) = constant.split_once(' ').unwrap();
            write!(page, "{}{rest}", shown(name, &expression(file, name))).unwrap();
        }
        page.push('\n');
    }
    let mut files = Mint::new(Path::new(ROOT).join("docs/reference"));
    files.new_goldenfile("limits.md").unwrap().write_all(page.as_bytes()).unwrap();
}

#[test]
fn the_reference_has_every_bound_of_the_rules() {
    let mut missing = vec![];
    let mut directories =
        vec![Path::new(ROOT).join("crates/model/src"), Path::new(ROOT).join("crates/formats/src")];
    while let Some(directory) = directories.pop() {
        for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                directories.extend((!path.ends_with("invariant")).then_some(path));
                continue;
            }
            let source = fs::read_to_string(&path).unwrap();
            let file = path.strip_prefix(ROOT).unwrap();
            let bounds = constants(&source).filter(|(name, _)| name.ends_with("_MAX"));
            let named = bounds.map(|(name, _)| format!("{{{} {name}}}", file.display()));
            missing.extend(named.filter(|named| !TEMPLATE.contains(named)));
        }
    }
    assert!(missing.is_empty(), "add these to limits.md.in: {}", missing.join(" "));
}

/// The names and the expressions of the constants in a file.
fn constants(source: &str) -> impl Iterator<Item = (&str, &str)> {
    source.split("const ").skip(1).filter_map(|rest| {
        let (name, rest) = rest.split_once(':')?;
        Some((name, rest.split_once(';')?.0.split_once('=')?.1.trim()))
    })
}

fn expression(file: &str, name: &str) -> String {
    let source = fs::read_to_string(Path::new(ROOT).join(file)).unwrap_or_else(|e| panic!("{file}: {e}"));
    let found = constants(&source).find(|(found, _)| *found == name);
    found.unwrap_or_else(|| panic!("{file} has no constant {name}")).1.to_owned()
}

/// A product of numbers, with the unit that its name or `Duration::from_secs` gives it.
fn shown(name: &str, expression: &str) -> String {
    let secs = expression.strip_prefix("Duration::from_secs(").map(|secs| secs.trim_end_matches(')'));
    let factor = |factor: &str| -> u64 {
        factor
            .trim()
            .replace('_', "")
            .parse()
            .unwrap_or_else(|_| panic!("{name} is not a product: {expression}"))
    };
    let (product, less) = expression.split_once(" - ").unwrap_or((secs.unwrap_or(expression), "0"));
    let value = product.split('*').map(factor).product::<u64>() - factor(less);
    let units: &[(u64, &str)] = if secs.is_some() || name.contains("SECS") {
        &[(24 * 3_600, " d"), (3_600, " h"), (60, " min"), (1, " s")]
    } else if name.contains("BYTES") {
        &[(1 << 30, " GiB"), (1 << 20, " MiB"), (1 << 10, " KiB"), (1, " bytes")]
    } else {
        &[(1, "")]
    };
    let (size, unit) = units.iter().find(|(size, _)| value.is_multiple_of(*size)).unwrap();
    let mut digits = (value / size).to_string();
    for at in (1..digits.len()).rev().skip(2).step_by(3) {
        digits.insert(at, ',');
    }
    digits + unit
}
