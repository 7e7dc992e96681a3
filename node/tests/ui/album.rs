//! Pictures of pages for people to look at, and a list of the problems of these pages.

use std::{
    env,
    fs::{self, File},
    io::Write,
    path::PathBuf,
};

use crate::browser::look::{Size, Theme};

/// The directory that `CAPSTAN_SHOTS` names. Without it, no pictures are taken.
pub(crate) struct Album(Option<PathBuf>);

impl Album {
    pub(crate) fn open() -> Self {
        let directory =
            env::var_os("CAPSTAN_SHOTS").filter(|directory| !directory.is_empty()).map(PathBuf::from);
        if let Some(directory) = &directory {
            fs::create_dir_all(directory).unwrap();
        }
        Self(directory)
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.0.is_some()
    }

    /// Adds the picture of a state, such as `now-390-dark.png`.
    pub(crate) fn add(&self, state: &str, size: Size, theme: Theme, picture: &[u8]) {
        if let Some(directory) = &self.0 {
            let name = format!("{state}-{}-{}.png", size.width(), theme.name());
            fs::write(directory.join(name), picture).unwrap();
        }
    }

    /// Adds lines to `problems.txt`. Several test programs may do that at the same time.
    pub(crate) fn note(&self, lines: &[String]) {
        let Some(directory) = self.0.as_ref().filter(|_| !lines.is_empty()) else { return };
        let mut file =
            File::options().create(true).append(true).open(directory.join("problems.txt")).unwrap();
        file.write_all((lines.join("\n") + "\n").as_bytes()).unwrap();
    }
}
