//! The files that pages load: a script, a style sheet and the icon of the window.

use std::sync::LazyLock;

use xxhash_rust::xxh3::xxh3_64;

/// A file under `/ui/assets/`. Its path has a hash of its content, so a browser may keep it for ever. It has
/// no data of the cluster, so it needs no token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Asset {
    /// Such as `/ui/assets/base-1a2b3c4d.css`.
    pub path: String,
    pub content_type: &'static str,
    pub content: &'static str,
}

/// The parts of the script share one scope.
const SCRIPT: &str = concat!(
    include_str!("../assets/live.js"),
    include_str!("../assets/steps.js"),
    include_str!("../assets/times.js"),
    include_str!("../assets/actions.js"),
    include_str!("../assets/sign-in.js"),
    include_str!("../assets/keys.js"),
    include_str!("../assets/rows.js"),
    include_str!("../assets/dismiss.js"),
    include_str!("../assets/links.js"),
);

const STYLE: &str = concat!(
    include_str!("../assets/base.css"),
    include_str!("../assets/output.css"),
    include_str!("../assets/timeline.css"),
    include_str!("../assets/graph.css"),
    include_str!("../assets/requests.css"),
    include_str!("../assets/now.css"),
    include_str!("../assets/processes.css"),
    include_str!("../assets/cluster.css"),
    include_str!("../assets/usage.css"),
    include_str!("../assets/events.css"),
    include_str!("../assets/specs.css"),
);

static ALL: LazyLock<[Asset; 3]> = LazyLock::new(|| {
    [
        Asset::new("live", "js", "text/javascript; charset=utf-8", SCRIPT),
        Asset::new("base", "css", "text/css; charset=utf-8", STYLE),
        Asset::new("icon", "svg", "image/svg+xml", include_str!("../assets/icon.svg")),
    ]
});

impl Asset {
    fn new(name: &str, extension: &str, content_type: &'static str, content: &'static str) -> Self {
        let hash = xxh3_64(content.as_bytes()) >> 32;
        Self { path: format!("/ui/assets/{name}-{hash:08x}.{extension}"), content_type, content }
    }
}

/// The asset with this path. `None` for the paths of other versions of Capstan.
pub fn find(path: &str) -> Option<&'static Asset> {
    ALL.iter().find(|asset| asset.path == path)
}

pub(crate) fn script() -> &'static Asset {
    &ALL[0]
}

pub(crate) fn style() -> &'static Asset {
    &ALL[1]
}

pub(crate) fn icon() -> &'static Asset {
    &ALL[2]
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::{Compression, write::GzEncoder};

    use super::*;

    /// A page on a slow phone waits for the script and the style sheet.
    const SCRIPT_AND_STYLE_BYTES_MAX: usize = 25 * 1024;

    #[test]
    fn assets_are_found_by_their_paths() {
        for asset in ALL.iter() {
            assert_eq!(find(&asset.path), Some(asset));
        }
        assert!(script().path.ends_with(".js") && style().path.ends_with(".css"));
        assert!(icon().path.ends_with(".svg"));
        assert_eq!(find("/ui/assets/base-00000000.css"), None);
    }

    #[test]
    fn script_and_style_are_small() {
        let compressed = |text: &str| {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
            encoder.write_all(text.as_bytes()).unwrap();
            encoder.finish().unwrap().len()
        };
        let script = compressed(SCRIPT);
        let style = compressed(STYLE);
        assert!(script + style <= SCRIPT_AND_STYLE_BYTES_MAX, "script: {script} bytes, style: {style} bytes");
    }

    /// The two values of each colour in `base.css`: on light and on dark pages.
    fn colours() -> Vec<(&'static str, [&'static str; 2])> {
        STYLE
            .lines()
            .filter_map(|line| {
                let (name, values) = line.trim().strip_prefix("--")?.split_once(": light-dark(")?;
                let (light, dark) = values.strip_suffix(");")?.split_once(", ")?;
                Some((name, [light, dark]))
            })
            .collect()
    }

    /// The relative luminance of `#rrggbb`, as WCAG defines it.
    fn luminance(colour: &str) -> f64 {
        let part = |at: usize| {
            let value = f64::from(u8::from_str_radix(&colour[at..at + 2], 16).unwrap()) / 255.0;
            if value <= 0.04045 { value / 12.92 } else { ((value + 0.055) / 1.055).powf(2.4) }
        };
        0.2126 * part(1) + 0.7152 * part(3) + 0.0722 * part(5)
    }

    #[test]
    fn texts_and_states_can_be_read_on_both_themes() {
        let colours = colours();
        let of = |wanted: &str| {
            colours.iter().find(|(name, _)| *name == wanted).unwrap_or_else(|| panic!("no --{wanted}")).1
        };
        let on_them =
            ["text", "dim", "link", "good", "bad", "asks", "again", "runs", "stopped", "idle", "cyan"]
                .map(|name| (name, 4.5));
        for (name, ratio_min) in on_them.into_iter().chain([("edge", 3.0)]) {
            for below in ["back", "panel"] {
                for theme in 0..2 {
                    let one = luminance(of(name)[theme]);
                    let other = luminance(of(below)[theme]);
                    let ratio = (one.max(other) + 0.05) / (one.min(other) + 0.05);
                    assert!(ratio >= ratio_min, "--{name} on --{below}, theme {theme}: {ratio:.2}");
                }
            }
        }
    }
}
