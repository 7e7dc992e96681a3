//! `capstan cluster ca` and `capstan cluster ca rotate`.

use serde_json::json;

use crate::{
    console::Console,
    failure::Failure,
    options::{CallOptions, Output},
    text::escape,
};

#[derive(Debug, clap::Args)]
pub struct Ca {
    #[command(subcommand)]
    command: Option<CaCommand>,
}

#[derive(Debug, clap::Subcommand)]
enum CaCommand {
    /// Replace the certificate authority, for instance after the theft of a machine
    Rotate,
}

pub(super) async fn run(ca: &Ca, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let certificates = match ca.command {
        None => client.ca().await?,
        Some(CaCommand::Rotate) => client.rotate_ca().await?,
    };
    match options.output {
        Output::Json => console.json(&json!({ "certificates": certificates }))?,
        Output::Table => {
            console.out.write_all(escape::lines(&certificates).as_bytes())?;
            if ca.command.is_some() {
                console.note(
                    "next: give clients the new certificate or its hash (capstan login, CAPSTAN_CA) before you \
                     rotate again",
                )?;
            }
        }
    }
    Ok(())
}
