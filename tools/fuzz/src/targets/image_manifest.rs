//! Reads the manifest and the configuration with which a push begins.

use capstan_model::{
    blobs::{ImageId, NewImage},
    ids::hex,
    machine::sha256,
};
use serde_json::json;

use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "image_manifest", run, seeds };

/// The input has three lines: the name of an image, its configuration, and its manifest. `CONFIG` in the manifest is
/// replaced by the descriptor of the configuration, so that mutations keep its digest valid.
fn run(input: &[u8]) -> Verdict {
    let text = String::from_utf8_lossy(input);
    let [name, config, manifest] = Vec::from_iter(text.splitn(3, '\n'))[..] else { return Verdict::Refused };
    let push =
        json!({"name": name, "config": config, "manifest": manifest.replace("CONFIG", &descriptor(config))});
    let push = serde_json::from_value(push).expect("it has the three fields");
    let Ok(image) = NewImage::of(&push) else { return Verdict::Refused };
    assert_eq!(image.id.to_string().parse::<ImageId>(), Ok(image.id));
    Verdict::Understood
}

fn descriptor(content: &str) -> String {
    json!({"digest": format!("sha256:{}", hex(sha256::of(content))), "size": content.len()}).to_string()
}

fn seeds() -> Vec<Seed> {
    let config = r#"{"os":"linux","architecture":"amd64"}"#;
    let layer = descriptor("a");
    vec![Seed::new(
        "repeated-layer",
        format!("shop/web\n{config}\n{{\"config\":CONFIG,\"layers\":[{layer},{layer}]}}"),
    )]
}
