//! `capstan auth apply`, and the table of issuers.

use std::{fs, path::PathBuf};

use capstan_client::cluster::Issuers;

use crate::{
    console::Console,
    failure::{Exit, Failure},
    manifest,
    options::{CallOptions, Output},
    text::table::{Cell, Table},
};

#[derive(Debug, clap::Args)]
pub struct Apply {
    /// File with all issuers, in YAML or JSON; - is standard input, and {} removes all
    file: PathBuf,
}

/// Replaces all issuers with those of a file, whose `ca` fields may be paths of PEM files. Reports the issuers that
/// were changed or removed, and prints the new list.
pub(super) async fn apply(
    apply: &Apply,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let mut issuers: Issuers = manifest::read_file(&apply.file, console)?;
    for (name, config) in &mut issuers {
        let ca_is_path = !config.ca.is_empty() && !config.ca.contains("-----BEGIN");
        if ca_is_path {
            let path = apply.file.with_file_name("").join(&config.ca);
            config.ca = fs::read_to_string(&path).map_err(|error| {
                let message = format!("{name}.ca: cannot read {}: {error}", path.display());
                Failure::new(Exit::Usage, message, "name a file in PEM, relative to the file of the issuers")
            })?;
            // The newline keeps `ca` from being empty: an empty file must not mean the CAs of the machine.
            config.ca.push('\n');
        }
    }

    let client = options.client()?;
    let before = client.issuers().await?;
    for warning in client.set_issuers(&issuers).await? {
        console.note(&format!("warning: {warning}"))?;
    }
    let after = match client.issuers().await {
        Ok(after) => after,
        // The change may have revoked the token of this command.
        Err(error) => {
            console.note(&format!("applied the file; its result cannot be shown: {error}"))?;
            return if options.output == Output::Json { Ok(console.json(&issuers)?) } else { Ok(()) };
        }
    };

    for (name, _) in before.iter().filter(|(name, config)| after.get(*name) != Some(*config)) {
        let verb = if after.contains_key(name) { "changed" } else { "removed" };
        console.note(&format!("{verb} the issuer {name}, and revoked its tokens"))?;
    }
    match options.output {
        Output::Json => console.json(&after)?,
        Output::Table if after.is_empty() => console.note("no issuers")?,
        Output::Table => console.line(table(&after, console))?,
    }
    Ok(())
}

/// Renders the issuers, with a row for each grant.
pub(super) fn table(issuers: &Issuers, console: &Console) -> String {
    let mut table = Table::new(&["ISSUER", "URL", "AUDIENCE", "EXPIRES", "CLAIMS", "ROLES"]);
    for (name, config) in issuers {
        for grant in &config.grants {
            let claims: Vec<_> = grant.claims.iter().map(|(name, value)| format!("{name}={value}")).collect();
            table.row([
                Cell::text(name),
                Cell::text(&config.issuer),
                Cell::text(&config.audience),
                Cell::maybe(config.expires.as_ref()),
                Cell::text(claims.join(", ")),
                Cell::text(grant.roles.join(", ")),
            ]);
        }
    }
    table.render(console)
}
