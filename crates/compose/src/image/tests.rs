use std::io::{self, Write};

use flate2::{Compression, write::GzEncoder};
use serde_json::json;

use super::{packed::write_and_hash, *};

const LAYER: &[u8] = b"the files of a layer";

fn hex(bytes: &[u8]) -> String {
    write_and_hash(&mut io::sink(), |to| to.write_all(bytes)).unwrap()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(bytes).unwrap();
    gzip.finish().unwrap()
}

/// It has the layer twice.
fn config() -> Vec<u8> {
    let layer = format!("sha256:{}", hex(LAYER));
    json!({"os": "linux", "architecture": "arm64", "rootfs": {"diff_ids": [layer, layer]}}).to_string().into()
}

fn blob(bytes: impl Into<Vec<u8>>) -> (String, Vec<u8>) {
    let bytes = bytes.into();
    (format!("blobs/sha256/{}", hex(&bytes)), bytes)
}

fn archive_of(files: &[(String, Vec<u8>)]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(0);
    let mut link = header.clone();
    link.set_entry_type(tar::EntryType::Symlink);
    tar.append_link(&mut link, "a/layer.tar", "../b/layer.tar").unwrap();
    for (name, bytes) in files {
        header.set_size(bytes.len() as u64);
        tar.append_data(&mut header, name, &bytes[..]).unwrap();
    }
    tar.into_inner().unwrap()
}

fn old_docker(layer: &[u8], images: usize) -> Vec<u8> {
    let name = format!("{}.json", hex(&config()));
    let manifest = json!(vec![json!({"Config": name, "Layers": ["a/layer.tar", "b/layer.tar"]}); images]);
    let manifest = ("manifest.json".into(), manifest.to_string().into());
    archive_of(&[("b/layer.tar".into(), layer.into()), (name, config()), manifest])
}

fn new_docker(layer: (String, Vec<u8>), config: (String, Vec<u8>)) -> Vec<u8> {
    let manifest = json!([{"Config": config.0, "Layers": [layer.0, layer.0]}]).to_string();
    archive_of(&[
        layer,
        config,
        ("index.json".into(), "{}".into()),
        ("manifest.json".into(), manifest.into()),
    ])
}

fn attested_layout() -> Vec<u8> {
    let named = |bytes: &[u8]| json!({"digest": format!("sha256:{}", hex(bytes))});
    let manifest =
        blob(json!({"config": named(&config()), "layers": [named(LAYER), named(LAYER)]}).to_string());
    let inner = blob(json!({"manifests": [{"platform": {"os": "unknown"}}, named(&manifest.1)]}).to_string());
    let index = ("index.json".into(), json!({"manifests": [named(&inner.1)]}).to_string().into());
    archive_of(&[blob(LAYER), blob(config()), manifest, inner, index])
}

#[test]
fn all_formats_of_an_archive_give_the_same_digest() {
    let pushed = |archive: Vec<u8>| read_stream(&archive[..]).unwrap().named(&stored_name("web"));
    let others = [
        gzip(&old_docker(LAYER, 1)),
        new_docker(blob(LAYER), blob(config())),
        new_docker(blob(gzip(LAYER)), blob(config())),
        attested_layout(),
    ];
    for other in others {
        assert_eq!(pushed(other), pushed(old_docker(LAYER, 1)));
    }
}

#[test]
fn a_damaged_archive_is_refused() {
    let cases = [
        (old_docker(b"other files", 1), "a/layer.tar in it is damaged"),
        (new_docker((blob(gzip(LAYER)).0, gzip(b"other")), blob(config())), "in it is damaged"),
        (new_docker(blob(LAYER), (blob("{}").0, config())), "in it is damaged"),
        (new_docker(blob(LAYER), blob("{}")), "list different layers"),
        (old_docker(LAYER, 2), "it has 2 images"),
        (old_docker(LAYER, 1)[..1030].to_vec(), "it has no file manifest.json"),
        (vec![7; 2000], "no tar archive"),
    ];
    for (archive, expected) in cases {
        let error = read_stream(&archive[..]).err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn an_image_must_have_the_platform_of_the_cells() {
    let packed = read_stream(&attested_layout()[..]).unwrap();
    let wanted = ["linux/arm64/v8", "linux/aarch64", "linux/arm", "linux/amd64", "windows/arm64"];
    assert_eq!(wanted.map(|it| packed.check_platform("web", it).is_ok()), [true, true, false, false, false]);
}

#[test]
fn bind_mounts_in_a_dockerfile_are_found() {
    let dir = tempfile::tempdir().unwrap();
    let recipe = Recipe { context: dir.path().display().to_string(), ..Recipe::default() };
    let found = |text: &str| {
        std::fs::write(dir.path().join("Dockerfile"), text).unwrap();
        recipe.has_bind_mount()
    };
    let texts =
        ["RUN --mount=dst=/a,type=bind", "RUN --mount=dst=/a", "RUN --mount=type=cache", "# --mount=dst=/a"];
    assert_eq!(texts.map(found), [true, true, false, false]);
}

#[test]
fn only_an_argument_that_a_cached_instruction_reads_changes_the_dockerfile() {
    let keyed = |last: &str, arg: &str| {
        let inline = Some(format!("FROM a\nARG V=1\nARG W\n{last}"));
        let flags = vec![format!("--build-arg={arg}")];
        Recipe { inline, flags, ..Default::default() }.with_cache_keys()
    };
    assert_eq!(keyed("RUN echo $V", "V=2"), None);
    assert_ne!(keyed("ENV A=b \\\n V=${V}", "V=2"), keyed("ENV A=b \\\n V=${V}", "V=3"));
    assert_eq!(keyed("ENV V=$V", "W=2").unwrap(), keyed("ENV V=$V", "W=3").unwrap());
}
