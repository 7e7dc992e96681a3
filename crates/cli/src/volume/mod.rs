//! `capstan volume`: directories on one cell that outlive instances.

mod data;
mod transfer;

use capstan_client::{
    CallError, Client,
    cluster::{VolumeEntry, VolumeState},
    words,
};
use serde_json::json;

use crate::{
    confirm::{self, Consent},
    console::{Console, Shade},
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    text::{
        escape, quoted,
        table::{Cell, Table},
    },
};

#[derive(Debug, clap::Subcommand)]
pub enum VolumeCommand {
    /// Create a volume on a node; LRPs and tasks that mount it run only there
    Create(Location),
    /// List volumes with their nodes and users
    Ls,
    /// Delete a volume with all its data
    Rm(Rm),
    /// Move volumes to another node; without --copy or --empty, their directories must already be there
    Move(data::Move),
    /// Write the data of a volume as a tar archive
    Export(data::Export),
    /// Replace the data of a volume with a tar archive
    Import(data::Import),
}

#[derive(Debug, clap::Args)]
pub struct Location {
    /// Name of the volume
    name: String,
    /// Name or id of the machine
    #[arg(long = "node", visible_alias = "cell", value_name = "NODE")]
    cell: String,
}

#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Name of the volume
    name: String,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn run(
    command: VolumeCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let output = options.output;
    match command {
        VolumeCommand::Create(Location { name, cell }) => {
            let volume = client.create_volume(&name, &cell).await.map_err(volume_failure(&name))?;
            show(&volume, "", output, console)
        }
        VolumeCommand::Ls => output.print_list(&client.volumes().await?, table, "no volumes", console),
        VolumeCommand::Rm(rm) => remove(&rm, &client, output, console).await,
        VolumeCommand::Move(options) => data::relocate(options, &client, output, console).await,
        VolumeCommand::Export(export) => data::export(export, &client, console).await,
        VolumeCommand::Import(import) => data::import(import, &client, output, console).await,
    }
}

fn show(volume: &VolumeEntry, remark: &str, output: Output, console: &mut Console) -> Result<(), Failure> {
    let cell = words::machine(&volume.cell, volume.cell_name.as_deref());
    output.print(volume, escape::line(&format!("volume {} is on {cell}{remark}", volume.name)), console)
}

fn table(volumes: &[VolumeEntry]) -> Table {
    let mut table = Table::new(&["NAME", "NODE", "STATE", "USED BY"]);
    for volume in volumes {
        let shade = if volume.state == VolumeState::Lost { Shade::Bad } else { Shade::Plain };
        let cells = [
            Cell::text(&volume.name),
            Cell::text(volume.cell_name.as_ref().unwrap_or(&volume.cell)),
            Cell::text(volume.activity()).shaded(shade),
            Cell::maybe(users(volume)),
        ];
        table.row(cells);
    }
    table
}

/// Deletes a volume after a confirmation, unless something uses it.
async fn remove(rm: &Rm, client: &Client, output: Output, console: &mut Console) -> Result<(), Failure> {
    let volume = client.volume(&rm.name).await.map_err(volume_failure(&rm.name))?;
    let name = escape::line(&volume.name);
    let cell = escape::line(&words::machine(&volume.cell, volume.cell_name.as_deref()));
    // The cluster would refuse too, but only after the question.
    if let Some(users) = users(&volume) {
        let next = match volume.lrps.first() {
            Some(guid) => {
                format!("remove the volume from their manifests, or capstan lrp rm {}", quoted(guid))
            }
            None => "wait for the tasks, or end them with capstan task cancel".to_owned(),
        };
        return Err(Failure::new(Exit::Refused, format!("volume {name} is used by {users}"), next));
    }
    confirm::ask(&format!("Delete volume {name} on {cell}, with all its data?"), rm.consent, console)?;
    client.remove_volume(&rm.name).await.map_err(volume_failure(&rm.name))?;
    match output {
        Output::Json => console.json(&json!({ "name": volume.name }))?,
        Output::Table if volume.state == VolumeState::Lost => {
            console
                .line(format!("removed volume {name}; its directory stays on the machine that was {cell}"))?;
        }
        Output::Table => console.line(format!("removed volume {name}; {cell} deletes its directory"))?,
    }
    Ok(())
}

fn users(volume: &VolumeEntry) -> Option<String> {
    let tasks = volume.tasks.iter().map(|guid| format!("task {guid}"));
    let requests = volume.requests.iter().map(|id| format!("request {id}"));
    let users: Vec<String> = volume.lrps.iter().cloned().chain(tasks).chain(requests).collect();
    if users.is_empty() { None } else { Some(users.join(", ")) }
}

/// Suggests the next step after a refused API call about a volume.
fn volume_failure(name: &str) -> impl Fn(CallError) -> Failure {
    move |error| match error.code() {
        // The cluster's message is for manifests, and says how to create it.
        Some("no_such_volume") => {
            Failure::new(Exit::NotFound, format!("there is no volume {name}"), "capstan volume ls")
        }
        Some("no_such_cell") => Failure::from(error).suggesting("capstan cell ls"),
        Some("volume_in_use") => Failure::from(error).suggesting(
            "capstan lrp scale NAME 0, or capstan compose stop; only an export can use --live instead",
        ),
        Some(code) if code.starts_with("volume_") => Failure::from(error).suggesting("capstan volume ls"),
        _ => error.into(),
    }
}

async fn find(client: &Client, name: &str) -> Result<Option<VolumeEntry>, Failure> {
    match client.volume(name).await {
        Err(error) if error.code() == Some("no_such_volume") => Ok(None),
        found => Ok(Some(found?)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::{
        console::Terminal,
        testing::{Reply, node, ok, run, run_with_input},
    };

    fn volume(state: &str, lrps: &[&str], tasks: &[&str]) -> Value {
        json!({"name": "data", "cell": "cell-2", "state": state, "lrps": lrps, "tasks": tasks})
    }

    #[tokio::test]
    async fn volumes_are_created_listed_and_moved() {
        let listed = json!({"volumes": [volume("used", &["db"], &["dump"])]});
        let node = node(vec![
            ok("PUT /cluster/v1/volumes/data ", volume("new", &[], &[]).to_string()),
            ok("POST /cluster/v1/volumes/data/move ", volume("used", &[], &[]).to_string()),
            ok("GET /cluster/v1/volumes/data ", volume("lost", &[], &[]).to_string()),
            ok("GET /cluster/v1/volumes ", listed.to_string()),
        ])
        .await;
        let ran = run(&node, &["volume", "create", "data", "--cell", "cell-2"]).await;
        assert_eq!((&*ran.out, &*ran.err), ("volume data is on cell-2\n", ""));
        let ran = run(&node, &["volume", "ls"]).await;
        assert_eq!(ran.out, "NAME  NODE    STATE  USED BY\ndata  cell-2  used   db, task dump\n");
        let ran = run(&node, &["volume", "move", "data", "--cell", "cell-2"]).await;
        assert!(ran.err.starts_with("no data was copied") && ran.exit == Exit::Done, "{ran:?}");
        assert!(!ran.err.contains("back"), "a lost volume has no node to return to: {ran:?}");
    }

    #[tokio::test]
    async fn a_caller_who_may_not_read_a_volume_can_move_it() {
        let node = node(vec![
            Reply { status: "403 Forbidden", ..ok("GET /cluster/v1/volumes/data ", String::new()) },
            ok("POST /cluster/v1/volumes/data/move ", volume("used", &[], &[]).to_string()),
        ])
        .await;
        let ran = run(&node, &["volume", "move", "data", "--cell", "cell-2"]).await;
        assert!(ran.exit == Exit::Done && ran.err.contains("move the volume back"), "{ran:?}");
    }

    #[tokio::test]
    async fn only_an_unused_volume_is_deleted_and_only_with_consent() {
        let terminal = Terminal { input: true, err: true, ..Terminal::default() };
        let cases: [(&[&str], _, _, &[&str], _, _); 5] = [
            (&[], terminal, "y\n", &[], Exit::Done, "Delete volume data on cell-2, with all its data?"),
            (&[], terminal, "\n", &[], Exit::Refused, "nothing was changed"),
            (&[], Terminal::default(), "y\n", &[], Exit::Usage, "add --yes"),
            (&[], Terminal::default(), "", &["--yes"], Exit::Done, ""),
            (&["db"], terminal, "y\n", &["--yes"], Exit::Refused, "volume data is used by db"),
        ];
        for (lrps, terminal, input, flags, exit, message) in cases {
            let node = node(vec![
                ok("GET /cluster/v1/volumes/data ", volume("used", lrps, &[]).to_string()),
                Reply {
                    call: "DELETE /cluster/v1/volumes/data ",
                    status: "204 No Content",
                    body: String::new(),
                },
            ])
            .await;
            let ran =
                run_with_input(input, terminal, &node, &[&["volume", "rm", "data"], flags].concat()).await;
            assert!(ran.exit == exit && ran.err.contains(message), "{ran:?}");
            assert_eq!(ran.out.starts_with("removed volume data"), exit == Exit::Done, "{ran:?}");
        }
    }
}
