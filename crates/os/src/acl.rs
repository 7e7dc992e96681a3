//! POSIX ACLs, as Linux stores them in extended attributes; see acl(5) and `linux/posix_acl_xattr.h`.

use std::{
    fs::{File, Metadata},
    os::unix::fs::MetadataExt,
};

use rustix::fs::getxattr;

use crate::path_of;

pub const ACCESS: &str = "system.posix_acl_access";
/// The ACL of the future files of a directory.
pub const DEFAULT: &str = "system.posix_acl_default";
/// The tag of the entry for the group of the file.
pub const OWNING_GROUP: u32 = 0x04;

/// The mode of a file without its ACL. With one, the bits of the group show the mask.
pub fn plain_mode(file: &File, metadata: &Metadata) -> u32 {
    // ext4 stores no ACL that is larger than a block.
    let mut acl = [0; 4096];
    let length = getxattr(path_of(file), ACCESS, &mut acl).unwrap_or(0);
    // After a header of 4 bytes, each entry has a tag (2 bytes), permissions (2) and an id (4), in little endian.
    let mut entries = acl[..length].get(4..).unwrap_or_default().chunks(8);
    let group_entry = entries.find(|entry| u32::from(entry[0]) == OWNING_GROUP);
    // Without an ACL, the mode keeps all bits of the group.
    let group_permissions = group_entry.map_or(0o7, |entry| entry[2]);
    metadata.mode() & (0o7707 | u32::from(group_permissions) << 3)
}
