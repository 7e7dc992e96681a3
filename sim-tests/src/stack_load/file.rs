//! The compose file of the stack, and its random edits. `guardian/program.rs` has the programs.

use capstan_model::{machine::state::State, processes::lrp::desired::DesiredRecord};
use rand::{RngExt, rngs::SmallRng};
use serde_json::{Value, json};

/// The deadline of every service.
const HEALTHY_WITHIN: &str = "20s";

/// A database, a queue, a migration and a web server that needs them.
#[derive(Debug, Clone, Default)]
pub(super) struct StackFile {
    /// Counts the edits.
    pub(super) revision: u64,
    database: Service,
    queue: Service,
    web: Service,
    migration: Migration,
    is_database_renamed: bool,
    /// Whether the volume `spool` belongs to the database instead of the queue.
    has_database_spool: bool,
    has_two_replicas: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Service {
    revision: u64,
    /// The number of health checks that fail first.
    failing_checks: u32,
}

#[derive(Debug, Clone, Copy, Default)]
struct Migration {
    revision: u64,
    millis: u64,
    fails: bool,
}

impl StackFile {
    /// Corrects the mistake of the last edit, and changes some services. One edit in four has a new mistake.
    pub(super) fn edit(&mut self, rng: &mut SmallRng) {
        self.revision += 1;
        let revision = self.revision;
        // 0 to 2 break a service, 3 breaks the migration, and the rest break nothing.
        let mistake = rng.random_range(0..16);
        for (number, service) in [&mut self.database, &mut self.queue, &mut self.web].into_iter().enumerate()
        {
            if number == mistake {
                *service = Service { revision, failing_checks: Service::NEVER_HEALTHY };
            } else if service.failing_checks == Service::NEVER_HEALTHY || rng.random_bool(0.5) {
                *service = Service { revision, failing_checks: rng.random_range(0..3) };
            }
        }
        if mistake == 3 || self.migration.fails || rng.random_bool(0.6) {
            self.migration =
                Migration { revision, millis: rng.random_range(100..6_000), fails: mistake == 3 };
        }
        // Each of these options is toggled with some probability.
        self.is_database_renamed ^= rng.random_bool(0.2);
        self.has_database_spool ^= rng.random_bool(0.25);
        self.has_two_replicas ^= rng.random_bool(0.2);
    }

    /// Whether the target version of an LRP has a mistake.
    pub(super) fn is_never_healthy(state: &State, lrp: &DesiredRecord) -> bool {
        let rollout = state.lrps.rollout(lrp.guid.as_str());
        let health = rollout.and_then(|rollout| state.lrps.program(&lrp.guid, rollout.wanted)?.health);
        // The mistake is an argument of the health check.
        let mistake = format!("\"{}\"", Service::NEVER_HEALTHY);
        format!("{health:?}{:?}", lrp.definition).contains(&mistake)
    }

    /// The compose file as JSON, which is YAML too.
    pub(super) fn text(&self) -> String {
        let database_name = if self.is_database_renamed { "database" } else { "db" };
        let is_healthy = json!({ "condition": "service_healthy" });
        let mut database = self.database.keys("stubborn");
        let mut queue = self.queue.keys("stubborn");
        if self.has_database_spool {
            database["volumes"] = json!(["data:/data", "spool:/spool"]);
        } else {
            database["volumes"] = json!(["data:/data"]);
            queue["volumes"] = json!(["spool:/queue"]);
        }

        let Migration { revision, millis, fails } = self.migration;
        let migrate = json!({
            "image": "app:1",
            "entrypoint": ["work", millis.to_string(), u8::from(fails).to_string(), revision.to_string()],
            "mem_limit": "1m",
            "depends_on": { database_name: is_healthy },
        });
        let mut web = self.web.keys("serve");
        web["deploy"]["replicas"] = json!(if self.has_two_replicas { 2 } else { 1 });
        web["depends_on"] = json!({
            database_name: is_healthy,
            "migrate": { "condition": "service_completed_successfully" },
        });
        let services = json!({ database_name: database, "queue": queue, "migrate": migrate, "web": web });
        json!({ "services": services, "volumes": { "data": {}, "spool": {} } }).to_string()
    }
}

impl Service {
    const NEVER_HEALTHY: u32 = 1_000_000;

    /// Returns the definition of this service in the compose file, with `program` as its entrypoint.
    fn keys(self, program: &str) -> Value {
        json!({
            "image": "app:1",
            "entrypoint": [program, self.revision.to_string()],
            "mem_limit": "1m",
            "restart": "always",
            "stop_grace_period": "2s",
            "healthcheck": { "test": ["CMD", "check", self.failing_checks.to_string(), "0"], "interval": "1s" },
            "deploy": { "update_config": { "monitor": "500ms" } },
            "x-capstan": { "healthy_within": HEALTHY_WITHIN },
        })
    }
}
