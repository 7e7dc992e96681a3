//! `capstan settings set NAME VALUE`.

use crate::{
    console::Console,
    failure::{Failure, suggest_on},
    options::CallOptions,
};

#[derive(Debug, clap::Args)]
pub struct Set {
    /// Name of the setting, as `settings ls` shows it
    name: String,
    /// New value
    value: String,
}

pub(super) async fn run(set: &Set, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let next = "capstan settings ls lists the settings and their values";
    let changed =
        options.client()?.put_setting(&set.name, &set.value).await.map_err(suggest_on(400, next))?;
    options.output.print(&changed, format!("{} is now {}", changed.name, changed.value), console)
}
