//! The two stacks of the load. Between them they have each way to take a volume.

use capstan_compose::Selection;
use serde_json::{Value, json};

/// A database with two paused volumes, a queue with a command, and a web server with `live` uploads.
pub(crate) const STACK: &str = "books";
pub(crate) const PAUSED_VOLUMES: [&str; 2] = ["books-data", "books-wal"];
pub(crate) const LIVE_VOLUME: &str = "books-uploads";
pub(super) const DATABASE: &str = "books-db";

/// Its one volume is too large for a pause, so it gets backups only while its writer is stopped.
const ARCHIVE: &str = "archive";
pub(super) const LARGE_VOLUME: &str = "archive-files";
pub(super) const INDEXER: &str = "archive-indexer";

/// Builds the compose file of the stack. Each revision changes the web server, and every second one the database.
pub(super) fn stack(revision: u64) -> Selection {
    let mut web = service("serve", revision, &["uploads:/uploads"]);
    web["depends_on"] = json!({ "db": { "condition": "service_healthy" } });
    let dump = json!({ "service": "queue", "path": "/spool", "command": ["dump"] });
    let file = json!({
        "services": {
            "db": service("stubborn", revision / 2, &["data:/data", "wal:/wal"]),
            "queue": service("serve", 0, &["spool:/spool"]),
            "web": web,
        },
        "volumes": {
            "data": {},
            "wal": { "x-capstan": { "backup": { "every": "1h" } } },
            "spool": { "x-capstan": { "backup": dump } },
            "uploads": { "x-capstan": { "backup": { "method": "live", "every": "40s" } } },
        },
    });
    Selection::of_text(STACK, &file.to_string())
}

pub(super) fn archive() -> Selection {
    let file = json!({ "services": { "indexer": service("serve", 0, &["files:/files"]) }, "volumes": { "files": {} } });
    Selection::of_text(ARCHIVE, &file.to_string())
}

fn service(program: &str, revision: u64, volumes: &[&str]) -> Value {
    json!({
        "image": "app:1",
        "entrypoint": [program, revision.to_string()],
        "volumes": volumes,
        "mem_limit": "1m",
        "restart": "always",
        "stop_grace_period": "1s",
        "healthcheck": { "test": ["CMD", "check", "0", "0"], "interval": "1s" },
        "deploy": { "update_config": { "monitor": "500ms" } },
        "x-capstan": { "healthy_within": "20s" },
    })
}
