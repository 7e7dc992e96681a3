//! Writes the seeds of every target to the corpus, and removes old ones.

use std::{fs, io, path::Path};

fn main() -> io::Result<()> {
    for target in capstan_fuzz::TARGETS {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(target.name);
        fs::create_dir_all(&directory)?;
        for entry in fs::read_dir(&directory)? {
            let entry = entry?;
            if entry.file_name().as_encoded_bytes().starts_with(b"seed-") {
                fs::remove_file(entry.path())?;
            }
        }
        for seed in (target.seeds)() {
            fs::write(directory.join(format!("seed-{}", seed.name)), seed.bytes)?;
        }
    }
    Ok(())
}
