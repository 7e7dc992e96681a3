//! Tests that the commands read a printed manifest back unchanged.

use capstan_types::{
    cluster::LrpManifest,
    short::yaml::{of_extended_lrp, of_lrp},
};
use serde_json::json;

use super::versioned_lrp_of_text;

#[test]
fn a_short_manifest_is_printed_as_it_was_written() {
    let text = "\
name: db
domain: shop
image: postgres:16
instances: 0
container:
  args: [\"-c\", fsync=on]
  entrypoint:
    - sh
    - |
      migrate
      exec serve
env:
  Z: \"1.10\"
  A: \"no\"
files:
  - path: /etc/a
    text: |
      one

        two
stop:
  within: 1m30s
routes:
  r: [1.50,{\"b\":null}]
";
    assert_eq!(of_extended_lrp(&versioned_lrp_of_text(text).unwrap()), text);
}

#[test]
fn a_field_is_printed_if_its_empty_value_has_a_meaning() {
    for line in ["egress: []", "image_volumes: []", "max_restarts: 0", "instances: 0"] {
        let manifest = versioned_lrp_of_text(&format!("name: web\nimage: nginx\n{line}\n")).unwrap();
        let printed = of_extended_lrp(&manifest);
        assert!(printed.lines().any(|printed| printed == line), "{line} is not in {printed}");
    }
}

#[test]
fn any_string_is_read_back_unchanged() {
    let strings = [
        "",
        " ",
        "~",
        "Null",
        "0x1F",
        "a: b",
        "a #b",
        "a:",
        "*a",
        "- a",
        "'\"\\",
        "a\r\nb\n",
        " a\nb\n",
        "a\n\n",
        "\n",
        "a\n\tb\n \nc\n",
        "a\n---\nb\n",
        "\u{7f}\u{85}\u{2028}\u{feff}",
        "é𝄞",
        "a\n\u{a0}b\n",
        "a,b",
        "inf",
        "<<",
    ];
    for text in strings {
        let variable = json!({"name": format!("{text}x"), "value": text});
        for env in [json!([variable]), json!([variable, variable])] {
            let manifest = json!({
                "process_guid": "web", "domain": "d", "rootfs": "docker://host/web", "annotation": text, "env": env,
                "action": {"serial": {"actions": [{"run": {"path": text, "args": [text, text]}}, null]}},
            });
            let manifest: LrpManifest = serde_json::from_str(&manifest.to_string()).unwrap();
            let printed = of_lrp(&manifest);
            let read = versioned_lrp_of_text(&printed).unwrap_or_else(|error| panic!("{error}\n{printed}"));
            assert_eq!(json!(read), json!(manifest), "{printed}");
        }
    }
}
