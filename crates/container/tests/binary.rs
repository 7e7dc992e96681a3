//! The processes of this crate without the rest of `capstan`.

use std::{env, error::Error, fs, process::ExitCode};

use capstan_container::{request::Enter, run_process};

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let mut args = env::args().skip(1);
    if let Some(code) = run_process(&args.next().unwrap_or_default()) {
        return Ok(code);
    }
    // `join ENTER FILE…` shows which files it can write in a container.
    serde_json::from_str::<Enter>(&args.next().unwrap_or_default())?.join()?;
    for file in args {
        println!("{file}: {}", fs::write(&file, "").is_ok());
    }
    Ok(ExitCode::SUCCESS)
}
