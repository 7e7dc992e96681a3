//! Args of requests on the command line.

use std::io;

pub(crate) use capstan_client::input::arg::parse;
use serde_json::{Map, Value};

use super::escape;
use crate::console::Console;

/// The args by name. If one is given several times, the last counts, and a note says so.
pub(crate) fn by_name(given: Vec<(String, Value)>, console: &mut Console) -> io::Result<Map<String, Value>> {
    let mut args = Map::new();
    for (name, value) in given {
        if args.contains_key(&name) {
            console
                .note(&format!("{} is given more than once; the last value counts", escape::line(&name)))?;
        }
        args.insert(name, value);
    }
    Ok(args)
}
