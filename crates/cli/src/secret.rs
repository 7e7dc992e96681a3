//! `capstan secret`: values that processes get and nobody can read.

use std::{fs, io::Read, path::PathBuf};

use capstan_client::{ReadOptions, cluster::SecretEntry, words::ago};
use capstan_model::secrets::SECRET_BYTES_MAX;

use crate::{
    CallOptions, confirm,
    console::Console,
    failure::{Exit, Failure},
    options::Output,
    text::{
        escape,
        table::{Cell, Table},
    },
};

#[derive(Debug, clap::Subcommand)]
pub enum SecretCommand {
    /// Set a secret from standard input, a prompt or a file; never from the command line
    Put {
        /// Name of the secret, such as shop/db
        name: String,
        /// Read the value from this file, byte for byte; one line from standard input loses its line ending
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// List secrets and their users
    Ls,
    /// Delete a secret that nothing uses
    Rm {
        /// Name of the secret
        name: String,
    },
    /// Encrypt all secrets with a new key; or finish an interrupted rotation
    Rotate,
}

pub(crate) async fn run(
    command: SecretCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let output = options.output;
    match command {
        SecretCommand::Put { name, file } => {
            let put = client.put_secret(&name, value(&name, file, console)?).await?;
            output.print(&put, format!("set {}, revision {}", put.name, put.revision), console)
        }
        SecretCommand::Ls => {
            let secrets = client.secrets(ReadOptions::default()).await?.secrets;
            if output == Output::Json { Ok(console.json(&secrets)?) } else { list(&secrets, console) }
        }
        SecretCommand::Rm { name } => {
            client.delete_secret(&name).await.map_err(|error| match error.code() {
                Some("no_such_secret") => {
                    Failure::new(Exit::NotFound, format!("there is no secret {name}"), "capstan secret ls")
                }
                _ => error.into(),
            })?;
            output.print(&serde_json::json!({ "name": name }), format!("deleted {name}"), console)
        }
        SecretCommand::Rotate => {
            let mut rotated = client.rotate_secrets().await?;
            // One call may encrypt only some of the secrets again. The result sums up all calls.
            while rotated.left > 0 {
                console.note(&format!("{} secrets are left", rotated.left))?;
                let resealed_so_far = rotated.resealed;
                rotated = client.rotate_secrets().await?;
                rotated.resealed += resealed_so_far;
            }
            let line =
                format!("key {} is current; secrets encrypted again: {}", rotated.key, rotated.resealed);
            output.print(&rotated, line, console)
        }
    }
}

/// Reads the value of a secret from `file`, else from a prompt at a terminal, else from standard input. There a single
/// line loses its line ending.
fn value(name: &str, file: Option<PathBuf>, console: &mut Console) -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    // One byte more, so that the cluster refuses a value that is too large.
    let bytes_max = SECRET_BYTES_MAX as u64 + 1;
    if let Some(file) = file {
        let read = fs::File::open(&file).and_then(|opened| opened.take(bytes_max).read_to_end(&mut value));
        read.map_err(|error| {
            Failure::new(
                Exit::Usage,
                format!("cannot read {}: {error}", file.display()),
                "name a readable file",
            )
        })?;
    } else if console.terminal.input {
        value = prompt(name, console)?.into_bytes();
    } else {
        // Two more bytes leave room for the line ending, which a single line loses.
        (&mut console.input).take(bytes_max + 2).read_to_end(&mut value)?;
        let without_ending = value.strip_suffix(b"\n").map(|line| line.strip_suffix(b"\r").unwrap_or(line));
        let single_line = without_ending.filter(|text| !text.contains(&b'\n'));
        if let Some(length) = single_line.map(<[u8]>::len) {
            value.truncate(length);
        }
    }
    Ok(value)
}

/// Reads a line without showing it.
fn prompt(name: &str, console: &mut Console) -> Result<String, Failure> {
    confirm::ask_hidden(&format!("value of {}", escape::line(name)), console)?.map_err(|reason| {
        Failure::new(
            Exit::Usage,
            format!("cannot set the secret: {reason}"),
            "pass the value with --file FILE",
        )
    })
}

/// Prints the secrets as a table, and warns of instances that still have an older revision of one.
fn list(secrets: &[SecretEntry], console: &mut Console) -> Result<(), Failure> {
    if secrets.is_empty() {
        return Ok(console.note("no secrets")?);
    }
    let mut table = Table::new(&["NAME", "REVISION", "CHANGED", "USED BY"]);
    for secret in secrets {
        table.row([
            Cell::text(&secret.name),
            Cell::number(secret.revision),
            Cell::text(ago(secret.changed_at, (console.now)())),
            Cell::text(secret.used_by.join(", ")).or_dash(),
        ]);
    }
    console.line(table.render(console))?;
    for secret in secrets {
        for old in &secret.outdated {
            console.note(&format!(
                "! instances of {} that still have an older revision of {}: {}",
                old.process_guid, secret.name, old.instances
            ))?;
            console.note(&format!(
                "next: if the new value works, capstan lrp restart {}; otherwise put the old value back",
                old.process_guid
            ))?;
        }
    }
    Ok(())
}
