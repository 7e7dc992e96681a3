//! Pulls that share a store, and the deletion of layers.

use std::{fs, sync::mpsc};

use capstan_container::{image, request::ImageRequest};
use nix::mount::{MsFlags, mount, umount};

use super::{
    Cell, NOBODY, Tar, await_progress, finish,
    proxy::{Fault, Proxy},
    registries::blob_path,
};

fn layer(name: &str, mib: usize) -> Vec<u8> {
    zstd::encode_all(&*Tar::new().file(name, vec![0; mib << 20]).bytes(), 1).expect("it is in memory")
}

/// The names of the files in all layers.
fn stored(cell: &Cell) -> Vec<String> {
    let files = cell.content().into_iter().flat_map(|dir| fs::read_dir(dir.join("fs"))).flatten().flatten();
    let mut names: Vec<_> = files.map(|file| file.file_name().display().to_string()).collect();
    names.sort();
    names
}

#[test]
fn a_layer_is_downloaded_once_and_a_slow_pull_delays_no_other_image() {
    let Some(cell) = Cell::new() else { return };
    let proxy = Proxy::start(&cell.registry);
    let push = |name: &str, layers: &[Vec<u8>]| proxy.route(&cell.push(name, layers));
    let base = layer("base", 1);
    let top = layer("top", 1);
    let slow = push("slow", std::slice::from_ref(&base));
    let (release, released) = mpsc::channel();
    proxy.spoil(&blob_path(&base), Fault::Stall(released));

    let mut first = cell.start_pull(&slow);
    await_progress(&mut first, "pulling");
    let mut second = cell.start_pull(&slow);
    await_progress(&mut second, "waiting for another pull");
    cell.pull(&push("other", &[layer("other", 1)]));
    drop(release);
    assert_eq!(finish(first).0, finish(second).0);

    cell.pull(&push("derived", &[base.clone(), top]));
    assert_eq!(proxy.requests(&blob_path(&base)), 1);
    assert_eq!(stored(&cell), ["base", "other", "top"]);
}

#[test]
fn the_layers_that_were_unused_longest_are_deleted() {
    let Some(mut cell) = Cell::new() else { return };
    cell.store.bytes_max = (3 << 20) + 100_000;
    let [a, b, c, d, e] = ["a", "b", "c", "d", "e"].map(|name| cell.push(name, &[layer(name, 1)]));
    let in_use = cell.acquire(&a);
    let digest_of_b = cell.pull(&b).0.digest;
    cell.pull(&c);
    drop(image::acquire(&cell.store, &format!("{b}@{digest_of_b}")).unwrap());
    cell.pull(&d);
    assert_eq!(stored(&cell), ["a", "b", "d"]);
    drop(in_use);
    cell.pull(&e);
    assert_eq!(stored(&cell), ["a", "d", "e"]);
    // Each has a layer, a record and a tag.
    assert_eq!(cell.content().len(), 9);
    assert_eq!(fs::read(cell.acquire(&b).layers[0].join("b")).unwrap().len(), 1 << 20);
}

#[test]
fn a_full_disk_makes_a_pull_delete_unused_layers_and_wait() {
    let Some(cell) = Cell::new() else { return };
    let disk = &cell.store.dir;
    fs::create_dir(disk).unwrap();
    let options = format!("size=10m,uid={NOBODY},gid={NOBODY}");
    mount(Some("tmpfs"), disk, Some("tmpfs"), MsFlags::empty(), Some(&*options)).unwrap();
    cell.pull(&cell.push("unused", &[layer("unused", 1)]));
    fs::write(disk.join("filler"), vec![0; 6 << 20]).unwrap();

    let mut pull = cell.start_pull(&cell.push("large", &[layer("large", 6)]));
    await_progress(&mut pull, "retrying: the disk of the images is full");
    assert_eq!(stored(&cell), [""; 0]);
    fs::remove_file(disk.join("filler")).unwrap();
    finish(pull);
    assert_eq!(stored(&cell), ["large"]);
    umount(disk).unwrap();
}

#[test]
fn the_files_of_containers_and_of_killed_pulls_are_removed() {
    let Some(cell) = Cell::new() else { return };
    let layers = cell.acquire(&cell.registry.image("busybox")).layers;
    // As a pull leaves them that is killed before its last step.
    let garbage = cell.store.dir.join("scratch/killed");
    fs::rename(layers[0].parent().unwrap(), &garbage).unwrap();
    let layers = cell.acquire(&cell.registry.image("busybox")).layers;
    assert!(!garbage.exists() && layers[0].join("bin/busybox").exists());

    for _also_if_missing in 0..2 {
        let removed = cell.command(&ImageRequest::Remove { dir: cell.store.dir.clone() }).output().unwrap();
        assert!(removed.status.success() && !cell.store.dir.exists(), "{removed:?}");
    }
}
