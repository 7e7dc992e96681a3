use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
};

use capstan_os::archive::Unpacker;
use serde_json::json;
use tempfile::TempDir;

use crate::{
    ComposeStep,
    load::{Disk, Entry, StepFiles},
};

/// A workspace in `work`, with a checkout in `work/src`.
fn workspace(compose: &str) -> TempDir {
    let root = TempDir::new().unwrap();
    let src = root.path().join("work/src");
    fs::create_dir_all(src.join("conf/empty")).unwrap();
    for name in [".env", "conf/a", "main.c", "../real.env", "../../outside"] {
        fs::write(src.join(name), "TAG=1").unwrap();
    }
    for (link, target) in [("first", "second"), ("second", "../real.env"), ("leaves", "../../outside")] {
        symlink(target, src.join(link)).unwrap();
    }
    fs::write(src.join("compose.yaml"), compose).unwrap();
    root
}

fn pack(top: &Path) -> Result<(), String> {
    let args = json!({ "project": "shop", "dir": "src", "images": { "web": "nginx" } });
    let step = ComposeStep::parse(&args.to_string()).unwrap();
    step.pack(top, &top.with_extension("tgz"), &mut std::io::sink()).map_err(|error| error.to_string())
}

#[test]
fn a_step_packs_only_the_files_that_its_project_reads() {
    let root = workspace("services: {web: {build: ., env_file: first, volumes: ['./conf:/conf$TAG:ro']}}");
    pack(&root.path().join("work")).unwrap();
    let copy = root.path().join("copy");
    fs::create_dir(&copy).unwrap();
    Unpacker::new(&copy).unwrap().unpack(&mut File::open(root.path().join("work.tgz")).unwrap()).unwrap();
    assert_eq!(pack(&copy), Ok(()));
    let found = ["conf/a", "conf/empty", "main.c"].map(|name| copy.join("src").join(name).exists());
    assert_eq!(found, [true, true, false]);
}

#[test]
fn a_step_has_only_its_own_files_and_variables() {
    let cases = [
        ("{image: a, env_file: ../../outside}", "outside the files of the step"),
        ("{image: a, env_file: leaves}", "outside the files of the step"),
        ("{image: a, volumes: ['../..:/all:ro']}", "outside the files of the step"),
        ("{image: a, volumes: ['~/data:/data']}", "outside the files of the step"),
        ("{image: a, volumes: ['../data:/data']}", "is outside the stack's directory"),
        ("{image: a, command: $PATH}", "PATH is not set"),
        ("{build: .}", "images: {db: \"${{ steps.STEP.image }}\"}"),
    ];
    for (service, expected) in cases {
        let root = workspace(&format!("services: {{web: {{build: .}}, db: {service}}}"));
        let error = pack(&root.path().join("work")).expect_err(service);
        assert!(error.contains(expected), "{service}: {error}");
    }
}

#[test]
fn the_umask_of_a_step_changes_no_mode() {
    let root = workspace("");
    let files = StepFiles { top: root.path().canonicalize().unwrap(), ..StepFiles::default() };
    let path = files.top.join("work/real.env");
    for (own, seen) in [(0o640, 0o644), (0o750, 0o755), (0o600, 0o600)] {
        fs::set_permissions(&path, Permissions::from_mode(own)).unwrap();
        assert!(matches!(files.entry(&path), Ok(Entry::File { mode }) if mode & 0o777 == seen), "{own:o}");
    }
}

#[test]
fn an_empty_list_never_makes_down_remove_everything() {
    for key in ["services", "profiles"] {
        let args = json!({ "project": "shop", "down": true, key: [] });
        let error = ComposeStep::parse(&args.to_string()).err().unwrap();
        assert!(error.to_string().starts_with(&format!("{key}: the list is empty")), "{error}");
    }
    assert!(ComposeStep::parse(r#"{"project": "shop", "down": true}"#).is_ok());
}
