//! Writes the selected part of a directory as an archive.

use std::{
    ffi::{OsStr, OsString},
    fs::File,
    io::{self, Read, Write},
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
};

use flate2::{Compression, write::GzEncoder};
use rustix::{
    fs::{Dir, Mode, OFlags, readlinkat},
    io::Errno,
};
use tar::{Builder, EntryType};

use super::{ArchiveError, EntryError, MODE_MASK, PATH_DEPTH_MAX, Totals, check_link, open};
use crate::acl::plain_mode;

/// Writes selected files of a directory as a gzipped tar archive.
pub struct Packer<'a> {
    tar: Builder<GzEncoder<&'a mut dyn Write>>,
    select: &'a mut dyn FnMut(&Path) -> Option<bool>,
    top_paths: &'a [&'a Path],
    totals: Totals,
    skipped: Option<ArchiveError>,
}

impl<'a> Packer<'a> {
    /// Writes the selected entries below the directory `top` to `to`. Returns the number of entries, and the error of
    /// the first one that was left out. `select` says whether a relative path belongs in the archive; `None` if nothing
    /// below it does either. A link with an absolute target below one of `top_paths` becomes relative.
    ///
    /// # Errors
    /// The bytes so far are then worthless.
    pub fn pack(
        top: &Path,
        top_paths: &'a [&'a Path],
        select: &'a mut dyn FnMut(&Path) -> Option<bool>,
        to: &'a mut dyn Write,
    ) -> Result<(u32, Option<ArchiveError>), ArchiveError> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let top = File::from(rustix::fs::open(top, flags, Mode::empty()).map_err(io::Error::from)?);
        let tar = Builder::new(GzEncoder::new(to, Compression::fast()));
        let mut packer = Self { tar, select, top_paths, totals: Totals::default(), skipped: None };
        packer.visit_all(&top, &names(&top).map_err(io::Error::from)?, Path::new(""))?;
        packer.tar.into_inner()?.finish()?.flush()?;
        Ok((packer.totals.entries, packer.skipped))
    }

    /// Visits these entries of a directory. An entry that cannot be packed is skipped, and the first such error is
    /// kept.
    fn visit_all(&mut self, directory: &File, names: &[OsString], path: &Path) -> Result<(), ArchiveError> {
        for name in names {
            match self.visit(directory, name, &path.join(name)) {
                Err(error @ ArchiveError::Entry(..)) => _ = self.skipped.get_or_insert(error),
                visited => visited?,
            }
        }
        Ok(())
    }

    /// Appends an entry and all below it, as far as they are selected. The archive stays valid after
    /// [`ArchiveError::Entry`].
    fn visit(&mut self, parent: &File, name: &OsStr, path: &Path) -> Result<(), ArchiveError> {
        let Some(is_selected) = (self.select)(path) else { return Ok(()) };
        if path.iter().count() > PATH_DEPTH_MAX {
            return Err(error_at(path)(EntryError::TooDeep));
        }
        if is_selected {
            self.append(parent, name, path)?;
        }
        let listing =
            open(parent, name, OFlags::DIRECTORY).and_then(|directory| Ok((names(&directory)?, directory)));
        match listing {
            Ok((names, directory)) => self.visit_all(&directory, &names, path),
            // It is not a directory, or it is gone: other steps of a workspace may remove their files at any time.
            Err(Errno::NOTDIR | Errno::LOOP | Errno::NOENT) => Ok(()),
            Err(Errno::ACCESS) if !is_selected => Ok(()),
            Err(errno) => Err(error_at(path)(errno)),
        }
    }

    /// Appends one directory, symlink or file under `path`, without the entries below it.
    fn append(&mut self, parent: &File, name: &OsStr, path: &Path) -> Result<(), ArchiveError> {
        let entry = open(parent, name, OFlags::PATH).map_err(error_at(path))?;
        let metadata = entry.metadata()?;
        self.totals.add(metadata.len(), parent)?;
        let bytes = if metadata.is_file() { metadata.len() } else { 0 };
        let mut header = super::header(
            plain_mode(&entry, &metadata) & MODE_MASK,
            bytes,
            metadata.mtime().try_into().unwrap_or(0),
        );

        if metadata.is_dir() {
            header.set_entry_type(EntryType::Directory);
            Ok(self.tar.append_data(&mut header, path, io::empty())?)
        } else if metadata.is_symlink() {
            let target = readlinkat(parent, name, Vec::new()).map_err(error_at(path))?;
            let target = Path::new(OsStr::from_bytes(target.to_bytes()));
            // An absolute target inside the packed directory becomes relative to the link.
            let below_top = self.top_paths.iter().find_map(|top| target.strip_prefix(top).ok());
            let relative = below_top.map(|below_top| {
                let up_to_top = "../".repeat(path.iter().count() - 1);
                let joined = Path::new(&up_to_top).join(".").join(below_top);
                PathBuf::from_iter(joined.components())
            });
            let target = relative.as_deref().unwrap_or(target);
            check_link(path, target).map_err(error_at(path))?;
            header.set_entry_type(EntryType::Symlink);
            Ok(self.tar.append_link(&mut header, path, target)?)
        } else if metadata.is_file() {
            // A log may still grow or shrink, and the entry must have the size in its header.
            let mut content =
                open(parent, name, OFlags::RDONLY).map_err(error_at(path))?.take(metadata.len());
            header.set_entry_type(EntryType::Regular);
            self.tar.append_data(
                &mut header,
                path,
                (&mut content).chain(io::repeat(0)).take(metadata.len()),
            )?;
            let was_read_fully = content.limit() == 0;
            if was_read_fully { Ok(()) } else { Err(error_at(path)(EntryError::Truncated)) }
        } else {
            Err(error_at(path)(EntryError::Special))
        }
    }
}

fn error_at<E: Into<EntryError>>(path: &Path) -> impl Fn(E) -> ArchiveError {
    move |error| ArchiveError::Entry(path.to_owned(), error.into())
}

/// Lists the entries of a directory. They are sorted, so that equal files give equal archives.
fn names(directory: &File) -> Result<Vec<OsString>, Errno> {
    let mut names = Vec::new();
    for entry in Dir::read_from(directory)? {
        names.push(OsStr::from_bytes(entry?.file_name().to_bytes()).to_owned());
    }
    names.retain(|name| name != "." && name != "..");
    names.sort();
    Ok(names)
}
