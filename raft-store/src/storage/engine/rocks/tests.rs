use std::{env, process::Command};

use nix::{
    errno::Errno,
    sys::resource::{Resource, getrlimit, setrlimit},
};

use super::*;

#[test]
fn reading_where_no_engine_is_leaves_no_folder() {
    let root = tempfile::tempdir().unwrap();
    let disk = RocksDisk::open(root.path()).unwrap();
    assert_eq!(disk.read_closed("db", &[b"a"]).unwrap_err().kind(), io::ErrorKind::NotFound);
    assert!(!disk.exists("db").unwrap());
}

#[test]
fn reading_a_checkpoint_changes_none_of_its_files() {
    let root = tempfile::tempdir().unwrap();
    let disk = RocksDisk::open(root.path()).unwrap();
    let engine = disk.open_engine("db", EngineKind::State).unwrap();
    put(&*engine, "kept").unwrap();
    engine.checkpoint("copy").unwrap();
    let files = || {
        let names = disk.list("copy").unwrap();
        let read = |name: &String| disk.read(&format!("copy/{name}"), 0, 1 << 20).unwrap();
        names.iter().map(|name| (name.clone(), read(name))).collect::<Vec<_>>()
    };
    let before = files();
    let closed = disk.open_closed("copy").unwrap();
    let second = disk.open_closed("copy").unwrap();
    for reader in [&closed, &second] {
        let rows = reader.scan(b"a", b"b", 9, Direction::Forward).unwrap();
        assert_eq!(rows, [(Bytes::from("a"), Bytes::from("kept"))]);
    }
    assert!(put(&*closed, "changed").is_err());
    closed.sync(Box::new(|synced| assert!(synced.is_err())));
    drop((closed, second));
    assert!(files() == before, "the files have changed");
    assert_eq!(disk.open_closed("none").err().unwrap().kind(), io::ErrorKind::NotFound);
}

#[test]
fn the_last_change_of_a_row_counts_in_any_order_of_keys() {
    let put = |key: &'static str, value: &'static str| Change::Put(key.into(), value.into());
    let delete = |key: &'static str| Change::Delete(key.into());
    let changes =
        [put("c", "1"), put("a", "1"), delete("c"), put("b", "1"), delete("a"), put("b", "2"), put("a", "2")];
    assert_eq!(in_key_order(&changes), [&changes[6], &changes[5], &changes[2]]);
    // A range is deleted between the changes before and after it.
    let range = Change::DeleteRange("a".into(), "c".into());
    let changes = [put("b", "1"), put("a", "1"), range, put("a", "2")];
    assert_eq!(in_key_order(&changes), changes.iter().collect::<Vec<_>>());
}

/// The name and the size of the write-ahead log that is being written.
fn live_log(disk: &RocksDisk) -> (String, u64) {
    let is_log = |name: &String| Path::new(name).extension().is_some_and(|end| end == "log");
    let name = disk.list("db").unwrap().into_iter().filter(is_log).max().expect("there is one");
    let bytes = disk.file_len(&format!("db/{name}")).unwrap();
    (name, bytes)
}

fn sync(engine: &dyn Engine) {
    let (done, synced) = mpsc::channel();
    engine.sync(Box::new(move |result| done.send(result).unwrap()));
    synced.recv().unwrap().unwrap();
}

#[test]
fn the_file_of_a_busy_log_stops_growing() {
    let root = tempfile::tempdir().unwrap();
    let disk = RocksDisk::open(root.path()).unwrap();
    let engine = disk.open_engine("db", EngineKind::Log).unwrap();
    let mut unchanged = 0;
    // Without the filler, these writes fill no file.
    for _ in 0..20_000 {
        let before = live_log(&disk);
        put(&*engine, "entry").unwrap();
        sync(&*engine);
        unchanged = if live_log(&disk) == before { unchanged + 1 } else { 0 };
        if unchanged == 100 {
            return;
        }
    }
    panic!("the file still grows: {:?}", live_log(&disk));
}

#[test]
fn a_file_is_not_a_directory() {
    let root = tempfile::tempdir().unwrap();
    let disk = RocksDisk::open(root.path()).unwrap();
    disk.write("f", b"x").unwrap();
    assert!(disk.create_dir("f").is_err());
    disk.create_dir("d").unwrap();
    disk.create_dir("d").unwrap();
}

/// Runs a test of this file again in a process of its own, which finds this directory in the variable.
fn run_alone(test: &str, variable: &str, directory: &Path) {
    let test = format!("storage::engine::rocks::tests::{test}");
    let mut command = Command::new("/proc/self/exe");
    let output = command.args(["--exact", &test]).env(variable, directory).output().unwrap();
    // A wrong name runs no test, and succeeds.
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains(" 1 passed"), "{printed}");
}

/// Names the directory for the process that reads an engine of another one.
const OPEN_ELSEWHERE: &str = "CAPSTAN_OPEN_DIRECTORY";

#[test]
fn an_engine_that_another_process_writes_is_not_read() {
    if let Some(root) = env::var_os(OPEN_ELSEWHERE) {
        let disk = RocksDisk::open(Path::new(&root)).unwrap();
        let refused = disk.open_closed("db").err().unwrap();
        assert_eq!(refused.kind(), io::ErrorKind::ResourceBusy);
        return assert!(disk.open_closed("closed").is_ok());
    }
    let root = tempfile::tempdir().unwrap();
    let disk = RocksDisk::open(root.path()).unwrap();
    let engine = disk.open_engine("db", EngineKind::State).unwrap();
    drop(disk.open_engine("closed", EngineKind::State).unwrap());
    run_alone("an_engine_that_another_process_writes_is_not_read", OPEN_ELSEWHERE, root.path());
    put(&*engine, "after").unwrap();
}

/// Names the directory for the process that runs out of files.
const LIMITED: &str = "CAPSTAN_LIMITED_DIRECTORY";

/// The limit is that of the whole process, so this test starts its binary again for it.
#[test]
fn a_limit_of_open_files_stops_all_writes_and_loses_none() {
    if let Some(root) = env::var_os(LIMITED) {
        return run_out_of_files(Path::new(&root));
    }
    let root = tempfile::tempdir().unwrap();
    run_alone("a_limit_of_open_files_stops_all_writes_and_loses_none", LIMITED, root.path());

    let disk = RocksDisk::open(root.path()).unwrap();
    let engine = disk.open_engine("db", EngineKind::State).unwrap();
    assert_eq!(engine.get(b"a").unwrap().as_deref(), Some(&b"before"[..]));
    put(&*engine, "after").unwrap();
}

fn run_out_of_files(root: &Path) {
    let disk = RocksDisk::open(root).unwrap();
    let engine = disk.open_engine("db", EngineKind::State).unwrap();
    put(&*engine, "before").unwrap();
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, 0, hard).unwrap();
    let failed = [engine.flush(), disk.write("f", b"x")];
    setrlimit(Resource::RLIMIT_NOFILE, soft, hard).unwrap();
    // RocksDB repeats its error, although it could open files again. This is why the node has to stop.
    for error in failed.into_iter().chain([put(&*engine, "during")]).map(Result::unwrap_err) {
        let text = error.to_string();
        assert!(text.ends_with(": raise LimitNOFILE= or ulimit -Hn"), "{text}");
    }
}

fn put(engine: &dyn Engine, value: &'static str) -> io::Result<()> {
    let mut batch = Batch::default();
    batch.put("a", value);
    engine.write(batch)
}

#[test]
fn only_errors_about_open_files_get_a_remedy() {
    let text_of = |errno: Errno| explained(errno.into()).to_string();
    assert!(text_of(Errno::EMFILE).ends_with(": raise LimitNOFILE= or ulimit -Hn"));
    assert!(text_of(Errno::ENFILE).ends_with(": raise the limit of the machine, fs.file-max"));
    assert_eq!(text_of(Errno::EIO), io::Error::from(Errno::EIO).to_string());
}
