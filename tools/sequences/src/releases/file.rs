//! The compose file of the generated stack, and its edits.

use crate::Dice;

const VOLUMES: [&str; 2] = ["data", "spool"];
/// The names that each of the two writers of volumes may have.
const WRITER_NAMES: [[&str; 2]; 2] = [["db", "postgres"], ["queue", "broker"]];
const LONG_START_SECS: u32 = 6;

/// Two writers of volumes, a site, and sometimes a migration and a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StackFile {
    writers: [Service; 2],
    migration: Option<Service>,
    web: Service,
    worker: Option<Service>,
    /// Counts the edits.
    version: u32,
}

/// One service of a [`StackFile`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    pub name: &'static str,
    /// Its variable `VERSION`.
    pub version: u32,
    pub program: Program,
    pub replicas: u32,
    /// The volume that it writes to, at `/data`.
    pub volume: Option<&'static str>,
    /// Its `stop_grace_period`, which belongs to no version of its LRP.
    pub grace_secs: u32,
}

/// What the container of a service does. Each engine has its own programs for that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    /// It becomes healthy after this time, which is within its deadline.
    Serves {
        start_secs: u32,
    },
    Crashes,
    NeverHealthy,
    /// A task.
    Completes {
        fails: bool,
    },
}

impl Service {
    fn new(name: &'static str, version: u32) -> Self {
        Self {
            name,
            version,
            program: Program::Serves { start_secs: 0 },
            replicas: 1,
            volume: None,
            grace_secs: 5,
        }
    }

    pub fn is_task(&self) -> bool {
        matches!(self.program, Program::Completes { .. })
    }

    /// Its `x-capstan.healthy_within`.
    pub fn deadline_secs(&self) -> u32 {
        if self.program == Program::NeverHealthy { 4 } else { 60 }
    }
}

impl StackFile {
    /// The first version of the file: `web`, and two services that each write to a volume of their own.
    pub(super) fn first() -> Self {
        let writer = |index: usize| Service {
            volume: Some(VOLUMES[index]),
            ..Service::new(WRITER_NAMES[index][0], 0)
        };
        Self {
            writers: [writer(0), writer(1)],
            migration: None,
            web: Service::new("web", 0),
            worker: None,
            version: 0,
        }
    }

    pub fn services(&self) -> impl Iterator<Item = &Service> {
        self.writers.iter().chain(&self.migration).chain([&self.web]).chain(&self.worker)
    }

    /// Whether its deployment succeeds.
    pub fn works(&self) -> bool {
        self.services()
            .all(|it| matches!(it.program, Program::Serves { .. } | Program::Completes { fails: false }))
    }

    /// Repairs the last mistake, and makes one to three changes.
    pub(super) fn edit(&mut self, dice: &mut Dice) {
        self.version += 1;
        self.web.program = Program::Serves { start_secs: 0 };
        self.migration.take_if(|migration| migration.program == Program::Completes { fails: true });
        for _ in 0..=dice.below(3) {
            self.change(dice);
        }
    }

    /// Makes one random change: renames or updates a writer, swaps the volumes, changes or breaks `web`, adds or
    /// removes the worker, or sets a migration.
    fn change(&mut self, dice: &mut Dice) {
        let version = self.version;
        let writer_index = dice.below(2);
        let writer = &mut self.writers[writer_index];
        match dice.below(12) {
            0 | 1 => {
                let [first_name, second_name] = WRITER_NAMES[writer_index];
                writer.name = if writer.name == first_name { second_name } else { first_name };
            }
            2 | 3 => {
                writer.version = version;
                writer.program = Program::Serves { start_secs: dice.pick(&[0, LONG_START_SECS]) };
            }
            4 => {
                let [first, second] = &mut self.writers;
                std::mem::swap(&mut first.volume, &mut second.volume);
            }
            5 => self.web.version = version,
            6 => self.web.replicas = dice.pick(&[1, 2, 3]),
            7 => self.web.grace_secs = dice.pick(&[5, 6, 7]),
            8 if self.worker.is_some() => self.worker = None,
            8 => self.worker = Some(Service::new("worker", version)),
            9 => {
                let program = Program::Completes { fails: dice.below(4) == 0 };
                self.migration = Some(Service { program, ..Service::new("migrate", version) });
            }
            _ => self.web.program = dice.pick(&[Program::Crashes, Program::NeverHealthy]),
        }
    }

    /// Returns the compose file. `program_keys` gives the keys `image`, `entrypoint` and `healthcheck` of a service, in
    /// flow style.
    pub fn yaml(&self, program_keys: impl Fn(&Service) -> String) -> String {
        let mut text = format!("volumes: {{{}: , {}: }}\nservices:\n", VOLUMES[0], VOLUMES[1]);
        for service in self.services() {
            let Service { name, version, replicas, grace_secs, .. } = service;
            let mut keys = vec![program_keys(service), format!("environment: {{VERSION: {version}}}")];
            keys.push(format!("depends_on: {{{}}}", self.dependency_of(service)));
            keys.extend(service.volume.map(|volume| format!("volumes: ['{volume}:/data']")));
            if !service.is_task() {
                keys.push(format!("deploy: {{replicas: {replicas}, update_config: {{monitor: 1s}}}}"));
                keys.push(format!("stop_grace_period: {grace_secs}s"));
                keys.push(format!("x-capstan: {{healthy_within: {}s}}", service.deadline_secs()));
            }
            if service.program == Program::Crashes {
                keys.push("restart: 'no'".to_owned());
            }
            text += &format!("  {name}: {{{}}}\n", keys.join(", "));
        }
        text
    }

    fn dependency_of(&self, service: &Service) -> String {
        match (service.name, &self.migration) {
            ("web", Some(_)) => "migrate: {condition: service_completed_successfully}".to_owned(),
            ("web" | "migrate", _) => format!("{}: {{condition: service_healthy}}", self.writers[0].name),
            ("worker", _) => format!("{}: {{condition: service_started}}", self.writers[1].name),
            _ => String::new(),
        }
    }
}
