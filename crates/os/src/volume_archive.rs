//! The end of a volume's archive: two blocks of zeros, as in tar, and then a checksum.

use flate2::Crc;

/// Returns the line with the checksum. `crc` covers the archive with the first block of its end.
pub fn trailer(crc: &Crc) -> Vec<u8> {
    format!("capstan crc32 {:08x}\n", crc.sum()).into_bytes()
}

/// Returns an archive without entries: two blocks of zeros, and the checksum, without which a cell rejects it.
pub fn empty() -> Vec<u8> {
    let mut crc = Crc::new();
    // The checksum covers only the first of the two blocks.
    crc.update(&[0; 512]);
    [vec![0; 1024], trailer(&crc)].concat()
}
