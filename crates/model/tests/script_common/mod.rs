//! The common parts of all script runners.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    str::FromStr,
};

use capstan_model::ids::Incarnation;

use crate::common::incarnation;

/// An incarnation of a node, written `NODE.BOOT`.
pub(crate) struct IncarnationArg(pub(crate) Incarnation);

impl FromStr for IncarnationArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (node, boot) = text.split_once('.').ok_or("an incarnation is NODE.BOOT")?;
        let number = |text: &str| text.parse().map_err(|e| format!("{text}: {e}"));
        Ok(Self(incarnation(number(node)?, number(boot)?)))
    }
}

/// Runs every script of a directory under `tests`, and fails if one of them does. Scripts of numbered cases of a
/// reference are printed as a table: number, result, script.
pub(crate) fn run_all<R: goldenscript::Runner + Default>(directory: &str) {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(directory);
    let scripts = std::fs::read_dir(directory).expect("a folder of scripts");
    let mut paths: Vec<_> = scripts.map(|file| file.expect("a readable folder").path()).collect();
    paths.sort();
    assert!(!paths.is_empty());
    let mut cases = BTreeMap::<(u8, String), &str>::new();
    let mut failed = Vec::new();
    for path in paths {
        println!("{}", path.display());
        let result = catch_unwind(AssertUnwindSafe(|| goldenscript::run(&mut R::default(), &path)));
        if let Ok(Err(error)) = &result {
            println!("{error}");
        }
        let holds = matches!(result, Ok(Ok(())));
        let script = path.file_name().expect("the path of a file").to_string_lossy().into_owned();
        let numbers = script.strip_prefix("case_").unwrap_or_default().split('_');
        for number in numbers.map_while(|part| part.parse().ok()) {
            cases.insert((number, script.clone()), if holds { "holds" } else { "FAILS" });
        }
        if !holds {
            failed.push(script);
        }
    }
    for ((number, script), result) in cases {
        println!("{number:>4}  {result}  {script}");
    }
    assert!(failed.is_empty(), "these scripts fail: {failed:?}");
}
