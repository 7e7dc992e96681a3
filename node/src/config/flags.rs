//! The arguments of `capstan server`, from the command line and the environment.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use capstan_client::spin_cycle::UtcTime;
use capstan_model::time::Timestamp;
use clap::{ArgMatches, Args, Command, FromArgMatches, Id, parser::ValueSource};

use super::{
    home,
    secret::Secret,
    settings::{self, Settings},
};

#[derive(Debug, Clone, Default, Args)]
pub struct ServerArgs {
    /// Configuration file; flags and CAPSTAN_* variables win over it
    #[arg(long, short, env = "CAPSTAN_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Check the configuration and exit
    #[arg(long)]
    pub check: bool,
    /// Bootstrap a new cluster with this node; only for its first start
    #[arg(long = "bootstrap", visible_alias = "found", conflicts_with = "join")]
    pub found: bool,
    /// Join a cluster with a token from capstan node invite; later starts use it only to find the cluster
    #[arg(long, value_name = "TOKEN")]
    // Its text is read later, because clap shows the wrong values of flags.
    pub join: Option<Secret>,
    /// Bootstrap a cluster with the content of a backup, of a directory with backups and their log, or of a
    /// repository of restic; - is standard input; only for its first start
    #[arg(long, value_name = "PATH", value_parser = home::parser(), conflicts_with_all = ["found", "join"])]
    pub restore: Option<PathBuf>,
    /// Leave out changes after this time, such as 2026-12-18T12:05:00Z; PATH must then be a directory or a repository
    #[arg(long, value_name = "TIME", value_parser = time, requires = "restore")]
    pub until: Option<Timestamp>,
    /// Id of the backup of the cluster in a repository [default: the newest]
    #[arg(long, value_name = "ID", requires = "restore")]
    pub backup: Option<String>,
    /// Allow other machines to reach this node although callers or voters are not authenticated
    #[arg(long, env = "CAPSTAN_INSECURE")]
    pub insecure: bool,
    /// Stop when standard input ends, as it does when a supervisor is gone
    #[arg(long, hide = true)]
    pub supervised: bool,
    #[command(flatten)]
    pub settings: GivenSettings,
}

impl ServerArgs {
    /// A warning if the `usual` configuration file exists, although these arguments name none.
    pub fn unread_file(&self, usual: &Path) -> Option<String> {
        let file = usual.display();
        let is_unread = self.config.is_none() && usual.exists();
        is_unread.then(|| format!("warning: {file} exists, but is not read; to use it, add --config {file}"))
    }
}

fn time(text: &str) -> Result<Timestamp, &'static str> {
    let nanos = UtcTime::parse(text).and_then(|time| u64::try_from(time.unix_nanos()).ok());
    nanos.map(Timestamp).ok_or("expected a time, such as 2026-12-18T12:05:00Z")
}

/// The settings from the command line and the environment.
#[derive(Clone, Default)]
pub struct GivenSettings(Option<ArgMatches>);

impl GivenSettings {
    /// Overrides the `settings` from the configuration file with the values of flags and environment variables. Dial
    /// addresses from flags are added to those of the file.
    pub(super) fn overlay(&self, settings: &mut Settings) {
        let Some(given) = &self.0 else { return };
        settings.update_from_arg_matches(given).expect("their values were parsed");
        settings.peer.dial.extend(std::mem::take(&mut settings.peer.dial_flags));
    }
}

impl Args for GivenSettings {
    fn augment_args(command: Command) -> Command {
        command.args(settings::arguments())
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for GivenSettings {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut without_defaults = matches.clone();
        let is_default = |id: &&str| matches.value_source(id) == Some(ValueSource::DefaultValue);
        // The file wins over defaults.
        for id in matches.ids().map(Id::as_str).filter(is_default) {
            without_defaults.try_clear_id(id).expect("the id is among the matches");
        }
        Ok(Self(Some(without_defaults)))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl fmt::Debug for GivenSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // There may be passwords among them.
        f.debug_struct("GivenSettings").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_not_read_gets_a_warning() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let without = ServerArgs::default();
        let usual = file.path();
        assert!(without.unread_file(usual).unwrap().ends_with(&format!("--config {}", usual.display())));
        assert_eq!(without.unread_file(&usual.with_extension("missing")), None);
        let with = ServerArgs { config: Some("other.toml".into()), ..ServerArgs::default() };
        assert_eq!(with.unread_file(usual), None);
    }
}
