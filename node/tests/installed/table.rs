//! A table is a file of YAML documents. Each is a row, with its name after `--- # `.
//!
//! Lines that begin with `#$ ` are the bash script that checks the row, with the functions of `functions.sh`. A row of
//! steps or manifests runs at each of [`PLACES`], and gets `name`, `where` and `image` for that. If its name is followed
//! by `, needs an image`, Capstan must reject it without one.

use std::{
    fs,
    path::{Path, PathBuf},
};

pub(super) fn checkout() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

pub(super) fn own_file(name: &str) -> PathBuf {
    checkout().join("node/tests/installed").join(name)
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Table {
    Steps,
    Manifests,
    Examples,
}

pub(super) struct Row {
    pub(super) table: Table,
    pub(super) name: String,
    pub(super) needs_image: bool,
    pub(super) script: String,
    text: String,
}

/// Where the processes of a row run.
#[derive(Debug, Clone, Copy)]
pub(super) struct Place {
    machine: &'static str,
    node: u8,
    pub(super) has_image: bool,
}

pub(super) const PLACES: [Place; 4] = [
    Place { machine: "s2", node: 2, has_image: false },
    Place { machine: "s2", node: 2, has_image: true },
    Place { machine: "w1", node: 4, has_image: false },
    Place { machine: "w1", node: 4, has_image: true },
];

impl Table {
    pub(super) fn rows(self) -> Vec<Row> {
        let file = match self {
            Self::Steps => "steps.yaml",
            Self::Manifests => "manifests.yaml",
            Self::Examples => "examples.yaml",
        };
        let all = fs::read_to_string(own_file(file)).unwrap();
        let read = |row: &str| {
            let (head, text) = row.split_once('\n').unwrap();
            let name = head.trim_end_matches(", needs an image");
            let script =
                text.lines().filter_map(|line| line.strip_prefix("#$ ")).collect::<Vec<_>>().join("\n");
            assert!(!script.is_empty(), "{file}: nothing checks the row {name}");
            Row { table: self, name: name.into(), needs_image: name != head, script, text: text.into() }
        };
        all.split("\n--- # ").skip(1).map(read).collect()
    }
}

impl Place {
    fn kind(self) -> &'static str {
        if self.has_image { "image" } else { "host" }
    }
}

impl Row {
    pub(super) fn id(&self, place: Place) -> String {
        match self.table {
            Table::Examples => self.name.replace('/', "-"),
            _ => format!("{}-{}-{}", self.name, place.machine, place.kind()),
        }
    }

    /// Both the document and the script read these as `$NAME`.
    pub(super) fn variables(&self, place: Place) -> Vec<(&'static str, String)> {
        let either =
            |on_host: &str, in_image: &str| if place.has_image { in_image } else { on_host }.to_owned();
        vec![
            ("ID", self.id(place)),
            ("KIND", place.kind().into()),
            ("MACHINE", place.machine.into()),
            ("CELL", format!("cell-{}", place.node)),
            ("ADDRESS", format!("10.0.0.1{}", place.node)),
            ("ROOTFS", either("preloaded:host", "docker:///busybox")),
            // Begins the paths of files and volumes.
            ("TOP", either("", "/")),
            // Only containers may have low ports.
            ("FIXED_PORT", either("9081", "81")),
            // Serves the working directory on the port that follows.
            ("HTTPD", either("python3 -m http.server", "httpd -f -p")),
        ]
    }

    pub(super) fn document(&self, place: Place) -> String {
        let lacks =
            |keys: &[&str]| !self.text.lines().any(|line| keys.iter().any(|key| line.starts_with(key)));
        let added = [
            (lacks(&["process_guid:", "task_guid:"]), "name: $ID\n"),
            (lacks(&["cell:", "everywhere:"]), "where: {name: $MACHINE}\n"),
            (lacks(&["rootfs:"]) && place.has_image, "image: busybox\n"),
        ];
        let head: String = added.iter().filter(|(is_added, _)| *is_added).map(|(_, line)| *line).collect();
        let variables = self.variables(place);
        variables
            .iter()
            .fold(head + &self.text, |text, (name, value)| text.replace(&format!("${name}"), value))
    }
}
