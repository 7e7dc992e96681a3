//! Reads the archive of an image, as `capstan image push` does.

use capstan_model::machine::sha256;
use serde_json::json;

use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "image_archive", run, seeds };

fn run(input: &[u8]) -> Verdict {
    if capstan_compose::image::is_image_archive(input) { Verdict::Understood } else { Verdict::Refused }
}

/// Returns a minimal archive in the format of `docker save`: a layer, a configuration and a manifest.
fn seeds() -> Vec<Seed> {
    let hex = |text: &str| sha256::of(text).map(|byte| format!("{byte:02x}")).concat();
    let config = json!({"rootfs": {"diff_ids": [format!("sha256:{}", hex("files"))]}}).to_string();
    let config_name = hex(&config);
    let mut tar = tar::Builder::new(Vec::new());
    let manifest = json!([{"Config": config_name, "Layers": ["layer.tar"]}]).to_string();
    for (name, text) in [("layer.tar", "files"), (&*config_name, &*config), ("manifest.json", &*manifest)] {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        tar.append_data(&mut header, name, text.as_bytes()).expect("it is in memory");
    }
    vec![Seed::new("docker-save", tar.into_inner().expect("it is in memory"))]
}
