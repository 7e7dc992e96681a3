//! The configuration files of the nodes: the user's settings for all nodes, and those that `capstan dev` sets
//! for each.

use std::path::{Path, PathBuf};

use nix::unistd::geteuid;
use toml::{Table, Value};

use super::{
    DevArgs, DevError,
    layout::{CONFIG, ClusterLayout, NodeLayout},
    workers::WorkerLayout,
};
use crate::config::{CellSettings, Settings, VOTERS_MAX, home};

/// The user's settings for all nodes.
#[derive(Debug, Default)]
pub(super) struct UserSettings {
    table: Table,
    /// The directory with the first request specs.
    pub(super) specs: Option<PathBuf>,
}

impl UserSettings {
    /// Reads the file of `--config`, and replaces settings by `--specs`, `--jobs` and `--images`.
    pub(super) fn read(args: &DevArgs) -> Result<Self, DevError> {
        let mut given = match &args.config {
            Some(path) => Self::of_file(path)?,
            None => Self::default(),
        };
        let absolute = |path: &Path| {
            path.canonicalize().map_err(|source| DevError::File { path: path.to_owned(), source })
        };
        if let Some(specs) = &args.specs {
            let specs = absolute(specs)?;
            put(&mut given.table, "specs", "directory", text(&specs));
            given.specs = Some(specs);
        }
        if let Some(jobs) = &args.jobs {
            let jobs = absolute(jobs)?;
            put(&mut given.table, "jobs", "directory", text(&jobs));
        }
        if args.images {
            put(&mut given.table, "cell", "images", Value::from(true));
        }
        Ok(given)
    }

    fn of_file(path: &Path) -> Result<Self, DevError> {
        let text = Settings::text_of(path)?;
        let settings = Settings::parse(&text, path)?;
        let table = toml::from_str(&text).expect("the settings were read from the same text");
        // A path in the home of another user stays as it is, so that the error about it has the path.
        let specs = settings.specs.directory.map(|path| home::expand(path.clone()).unwrap_or(path));
        Ok(Self { table, specs })
    }

    /// Whether the file sets `log.color`.
    pub(super) fn has_log_color(&self) -> bool {
        self.table.get("log").is_some_and(|log| log.get("color").is_some())
    }

    /// The settings that servers and workers share. `position` counts both kinds, from 0.
    fn shared(&self, directory: &Path, position: usize, layout: &ClusterLayout) -> Table {
        let mut table = self.table.clone();
        for (key, default) in [
            // Manifests of Cloud Foundry have this root file system.
            ("rootfs", Value::from(vec!["host", "cflinuxfs2"])),
            ("allow_root", Value::from(geteuid().is_root())),
        ] {
            let is_given = table.get("cell").is_some_and(|cell| cell.get(key).is_some());
            if !is_given {
                put(&mut table, "cell", key, default);
            }
        }
        put(&mut table, "node", "data", text(directory));
        put(&mut table, "work", "isolate", Value::from(false));
        put(&mut table, "cell", "ports", Value::from(instance_ports(position, layout)));
        remove(&mut table, "peer", "address");
        if position == 0 {
            remove(&mut table, "endpoints", "dns");
        } else {
            // Only one node can have the default port. Containers find any other.
            put(&mut table, "endpoints", "dns", Value::from("127.0.0.1:0"));
        }
        remove(&mut table, "cell", "volumes");
        table
    }

    /// The file of one worker, without the settings that only servers have.
    pub(super) fn text_for_worker(&self, worker: &WorkerLayout, layout: &ClusterLayout) -> String {
        let position = layout.nodes.len() + worker.number - 1;
        let mut table = self.shared(&worker.directory, position, layout);
        for section in ["http", "receptor", "peer", "voter", "specs", "backup", "timing"] {
            table.remove(section);
        }
        for (section, key) in [("node", "id"), ("jobs", "token"), ("log", "access")] {
            remove(&mut table, section, key);
        }
        put(&mut table, "node", "name", Value::from(worker.name()));
        // The servers may have other ports than at the last start.
        let servers: Vec<_> = layout.nodes.iter().map(|node| node.peer.to_string()).collect();
        put(&mut table, "peer", "members", Value::from(servers));
        with_header(&table, &worker.directory)
    }

    /// The file of one server. `secret` is for the peers, and the same for all.
    pub(super) fn text_for(&self, server: &NodeLayout, layout: &ClusterLayout, secret: &str) -> String {
        let mut table = self.shared(&server.directory, server.id - 1, layout);
        for (section, key, value) in [
            ("node", "id", number(server.id)),
            ("node", "name", Value::from(format!("n{}", server.id))),
            ("http", "listen", Value::from(server.http.to_string())),
            ("peer", "listen", Value::from(server.peer.to_string())),
            ("peer", "dial", Value::Table(Table::new())),
            ("peer", "members", Value::Array(Vec::new())),
            ("peer", "secret", Value::from(secret)),
        ] {
            put(&mut table, section, key, value);
        }
        let voter = |node: &NodeLayout| {
            let mut entry = Table::new();
            entry.insert("id".to_owned(), number(node.id));
            entry.insert("peer".to_owned(), Value::from(node.peer.to_string()));
            entry.insert("http".to_owned(), Value::from(node.http.to_string()));
            Value::Table(entry)
        };
        table.insert("voter".to_owned(), layout.nodes.iter().map(voter).collect::<Vec<_>>().into());
        with_header(&table, &server.directory)
    }
}

fn with_header(table: &Table, directory: &Path) -> String {
    format!(
        "# Written by capstan dev at every start; changes are lost.\n\
         # capstan server --config {} starts this node alone.\n{table}",
        directory.join(CONFIG).display(),
    )
}

fn put(table: &mut Table, section: &str, key: &str, value: Value) {
    let section = table.entry(section).or_insert_with(|| Value::Table(Table::new()));
    let section = section.as_table_mut().expect("a section of settings is a table");
    section.insert(key.to_owned(), value);
}

fn remove(table: &mut Table, section: &str, key: &str) {
    if let Some(section) = table.get_mut(section).and_then(Value::as_table_mut) {
        section.remove(key);
    }
}

/// Returns the range of instance ports for the server or worker at `position`. All of them run on this machine, so each
/// gets an equal share of the default range.
fn instance_ports(position: usize, layout: &ClusterLayout) -> String {
    let all = CellSettings::default().ports;
    let machines = layout.nodes.len() + layout.workers.last().map_or(0, |worker| worker.number);
    let size = (all.end() - all.start()) / to_u16(machines.max(VOTERS_MAX));
    let first = all.start() + to_u16(position) * size;
    format!("{first}-{}", first + size - 1)
}

fn text(path: &Path) -> Value {
    Value::from(path.display().to_string())
}

fn number(id: usize) -> Value {
    Value::from(i64::from(to_u16(id)))
}

/// Converts a count or a position of machines to `u16`.
fn to_u16(number: usize) -> u16 {
    u16::try_from(number).expect("a development cluster has few machines")
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs};

    use capstan_model::ids::NodeId;

    use super::*;
    use crate::config::{Config, ServerArgs};

    fn load(place: &NodeLayout) -> Config {
        Config::load(ServerArgs { config: Some(place.directory.join(CONFIG)), ..ServerArgs::default() })
            .unwrap()
    }

    #[test]
    fn every_node_gets_a_configuration_that_starts_it_alone() {
        let directory = tempfile::tempdir().unwrap();
        let below = directory.path().canonicalize().unwrap();
        let layout = ClusterLayout::plan(directory.path(), 3, 8641).unwrap();
        let specs = Some(below.clone());
        let jobs = Some(below.clone());
        let args = DevArgs { specs, jobs, images: true, ..DevArgs::default() };
        layout.write_configs(&UserSettings::read(&args).unwrap()).unwrap();
        let mut port_max = 0;
        let mut secrets = BTreeSet::new();
        for place in &layout.nodes {
            let config = load(place);
            let node = config.node().map(|node| node.0);
            assert_eq!((node, config.data.as_path()), (Some(place.id as u64), place.directory.as_path()));
            assert_eq!((config.http_listen, config.peer_listen), (place.http, place.peer));
            assert_eq!(config.voters.len(), 3);
            assert_eq!(
                (&config.settings.specs.directory, &config.settings.jobs.directory),
                (&Some(below.clone()), &Some(below.clone()))
            );
            secrets.insert(config.settings.peer.secret.expect("peers need one").reveal());
            assert_eq!(config.settings.work.isolate, Some(false), "work keeps the user of the caller");
            let cell = config.settings.cell;
            assert_eq!(config.cell_address, Some(place.http.ip().to_string()));
            assert_eq!((cell.enabled, cell.images, cell.allow_root), (true, true, geteuid().is_root()));
            assert_eq!(cell.rootfs, ["host", "cflinuxfs2"]);
            assert!(port_max < *cell.ports.start() && cell.ports.len() > 500, "{:?}", cell.ports);
            port_max = *cell.ports.end();
        }
        assert_eq!(secrets.len(), 1, "all nodes have the same secret");
    }

    #[test]
    fn settings_of_the_user_reach_every_node_but_not_those_that_dev_sets() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("mine.toml");
        let specs = directory.path().display();
        let mine = format!(
            "node = {{ id = 7, worker_threads = 3 }}\n\
             peer = {{ dial = {{ 2 = \"db7:1\" }}, address = \"db7\", members = [\"db7:1\"] }}\nspecs.directory = \"{specs}\"\n\
             log = {{ level = \"debug\", color = true }}\nendpoints.dns = \"127.0.0.1:53\"\n\
             [cell]\nzone = \"a\"\nrootfs = [\"host\"]\nports = \"1-2\"\n\
             [[voter]]\nid = 7\npeer = \"db7:1\"\nhttp = \"db7:2\"\n"
        );
        // As Windows saves it.
        fs::write(&file, format!("\u{feff}{}", mine.replace('\n', "\r\n"))).unwrap();
        let given =
            UserSettings::read(&DevArgs { config: Some(file.clone()), ..DevArgs::default() }).unwrap();
        assert_eq!(given.specs.as_deref(), Some(directory.path()));
        assert!(given.has_log_color() && !UserSettings::default().has_log_color());
        let layout = ClusterLayout::plan(&directory.path().join("data"), 2, 8641).unwrap();
        layout.write_configs(&given).unwrap();
        for place in &layout.nodes {
            let config = load(place);
            assert_eq!((config.node(), config.worker_threads), (Some(NodeId(place.id as u64)), 3));
            assert_eq!((config.seeds.len(), config.host.as_deref()), (0, Some("127.0.0.1")));
            assert_eq!((config.voters.len(), config.settings.peer.dial.len()), (2, 0));
            let Settings { log, cell, endpoints, .. } = config.settings;
            assert_eq!(endpoints.dns.map(|dns| dns.port()), (place.id > 1).then_some(0));
            assert_eq!((log.level.as_str(), log.color), ("debug", Some(true)));
            assert_eq!((cell.zone.as_str(), cell.rootfs), ("a", vec!["host".to_owned()]));
            assert!(*cell.ports.start() > 2, "{:?}", cell.ports);
        }
        let worker = WorkerLayout { number: 1, directory: directory.path().join("w1") };
        let settings = Settings::parse(&given.text_for_worker(&worker, &layout), &file).unwrap();
        assert_eq!(settings.endpoints.dns.map(|dns| dns.port()), Some(0));
        fs::write(&file, "cell = { netsn = true }").unwrap();
        let error = UserSettings::read(&DevArgs { config: Some(file), ..DevArgs::default() }).unwrap_err();
        assert!(error.to_string().contains("did you mean `netns`?"), "{error}");
    }
}
