//! The data directory of a node, for commands that need no other setting.

use std::path::{Path, PathBuf};

use super::{file::FileError, home, settings::Settings};

/// Why a command cannot determine the node's data directory.
#[derive(Debug, thiserror::Error)]
pub enum DataDirectoryError {
    #[error("no data directory: name it with --data, or the configuration file of the node with --config")]
    Missing,
    #[error(transparent)]
    File(#[from] FileError),
    #[error("node.data = {0}")]
    Home(home::HomeError),
}

/// Returns the data directory that `capstan server` would use: `given`, which comes from a flag or an environment
/// variable, or else `node.data` in the file `config`.
///
/// # Errors
/// Neither `given` nor a configuration file names a directory, or the file cannot be read.
pub fn data_directory(given: Option<&Path>, config: Option<&Path>) -> Result<PathBuf, DataDirectoryError> {
    if let Some(given) = given {
        return Ok(given.to_owned());
    }
    let settings = config.map(Settings::read).transpose()?;
    let data = settings.and_then(|settings| settings.node.data).ok_or(DataDirectoryError::Missing)?;
    home::expand(data).map_err(DataDirectoryError::Home)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_directory_must_be_named() {
        let missing =
            |config: Option<&Path>| matches!(data_directory(None, config), Err(DataDirectoryError::Missing));
        assert!(missing(None));
        let directory = tempfile::tempdir().unwrap();
        let config = directory.path().join("capstan.toml");
        fs::write(&config, "node.id = 1").unwrap();
        assert!(missing(Some(&config)));
        fs::write(&config, "node.data = \"/d\"").unwrap();
        assert_eq!(data_directory(None, Some(&config)).unwrap(), Path::new("/d"));
        let given = data_directory(Some(Path::new("/e")), Some(&config));
        assert_eq!(given.unwrap(), Path::new("/e"), "a flag wins over the file");
    }
}
