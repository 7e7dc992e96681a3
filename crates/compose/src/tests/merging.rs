//! What reaches a volume from a local directory. `sequences` checks only that nothing is lost.

use std::{collections::BTreeSet, fs, path::Path};

use base64::{Engine, engine::general_purpose::STANDARD};
use capstan_container::{
    request::FileContent,
    volume::{local_files::Offer, record_after_import, record_of},
};

/// Carries out steps such as `up a=1 b=2`, and returns the files of the volume in the same form.
fn after(steps: &str, volume: &Path) -> String {
    for step in steps.split("; ") {
        let mut words = step.split(' ');
        let verb = words.next().unwrap();
        let files = words.map(|word| word.split_once('=').unwrap());
        match verb {
            "write" => {
                for (name, text) in files {
                    fs::write(volume.join(name), text).unwrap();
                }
            }
            "take" => {
                for (name, _) in files {
                    fs::remove_file(volume.join(name)).unwrap();
                }
            }
            "import" => {
                fs::write(record_of(volume), record_after_import(b"", &fs::read(record_of(volume)).unwrap()))
                    .unwrap();
            }
            _ => {
                let files = files.map(|(name, text)| FileContent {
                    path: name.to_owned(),
                    base64: STANDARD.encode(text),
                    mode: 0o644,
                    source: None,
                });
                let service = (verb == "up").then(|| "web".to_owned());
                Offer { volume: volume.to_owned(), service, files: files.collect(), ..Offer::default() }
                    .open()
                    .unwrap()
                    .copy()
                    .unwrap();
            }
        }
    }
    let files = fs::read_dir(volume)
        .unwrap()
        .flatten()
        .map(|it| format!("{}={}", it.file_name().display(), fs::read_to_string(it.path()).unwrap()));
    Vec::from_iter(BTreeSet::from_iter(files)).join(" ")
}

#[test]
fn local_files_change_only_what_no_program_has_changed() {
    for (steps, expected) in [
        ("up a=1 b=1; write b=own; up a=2 b=1", "a=2 b=own"),
        ("up a=1 b=1; write b=own; up a=2 b=2", "a=1 b=own"),
        ("up a=1; write b=own; up a=2 b=2", "a=1 b=own"),
        ("up a=1 b=1; take a= b=; up a=1 b=1", ""),
        ("up a=1; take a=; up a=1 b=1", "b=1"),
        ("up a=1; import; up a=2", "a=1"),
        ("up a=1; up b=1", "b=1"),
        ("up a=1; up", "a=1"),
        ("up a=1; write c=own; up b=1", "a=1 b=1 c=own"),
        ("up a=1; write c=own; run a=2", "a=1 c=own"),
        ("up a=1; run a=2 b=2", "a=2 b=2"),
        ("up a=1; run a=2 b=2; up a=1", "a=1"),
        ("up a=1; run a=2; write c=own; up a=1", "a=1 c=own"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("volume");
        fs::create_dir(&volume).unwrap();
        assert_eq!(after(steps, &volume), expected, "{steps}");
    }
}
