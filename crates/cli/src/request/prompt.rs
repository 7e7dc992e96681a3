//! Asks at a terminal for missing args of a request.

use std::io::Write;

use capstan_client::{
    input::search::start_command,
    spin_cycle::{ArgKind, RequestListEntry},
};
use serde_json::{Map, Value};

use super::answer::{self, PromptInput};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    keys,
    text::{escape, quoted},
};

/// Asks for each missing required arg until the answer is not empty. Does nothing unless standard input and
/// standard error are terminals. Scripts then get an error for missing args.
pub(super) fn complete(
    entry: &RequestListEntry,
    args: &mut Map<String, Value>,
    console: &mut Console,
) -> Result<(), Failure> {
    if !(console.terminal.input && console.terminal.err) {
        return Ok(());
    }
    let missing = entry.args.iter().filter(|arg| arg.kind == ArgKind::Required);
    let missing: Vec<_> = missing.filter(|arg| !args.contains_key(&arg.name)).collect();
    if missing.is_empty() {
        return Ok(());
    }

    // While `keys` is `Some`, the terminal is in single-key mode, so this command echoes the input itself.
    let keys = (console.take_keys)()?;
    for arg in missing {
        if !arg.desc.is_empty() {
            writeln!(console.err, "# {}", escape::line(&arg.desc))?;
        }
        let value = loop {
            write!(console.err, "{}=", escape::line(&arg.name))?;
            console.err.flush()?;
            let echo: Option<&mut dyn Write> = if keys.is_some() { Some(&mut console.err) } else { None };
            let response = answer::read(&mut console.input, echo)?;
            // End the line ourselves: the terminal echoes no newline in single-key mode, nor at the end of input.
            if keys.is_some() || response == PromptInput::End {
                writeln!(console.err)?;
            }
            match response {
                PromptInput::Text(text) if text.is_empty() => {}
                PromptInput::Text(text) => break text,
                PromptInput::End => return Err(not_entered(&entry.name, &arg.name)),
                PromptInput::Interrupted => {
                    // Restore the terminal before the interrupt ends the process.
                    drop(keys);
                    keys::interrupt();
                    return Err(not_entered(&entry.name, &arg.name));
                }
                PromptInput::Refused(reason) => {
                    if let Some(keys) = &keys {
                        keys.discard();
                    }
                    return Err(refused(&entry.name, &arg.name, reason));
                }
            }
        };
        args.insert(arg.name.clone(), Value::from(value));
    }
    Ok(())
}

fn not_entered(request: &str, arg: &str) -> Failure {
    Failure::new(
        Exit::Usage,
        format!("{request} needs {arg}, and nothing was entered"),
        start_command(request, [format!("{arg}=...")]),
    )
}

fn refused(request: &str, arg: &str, reason: &str) -> Failure {
    Failure::new(
        Exit::Usage,
        format!("cannot use the text entered for {arg}: {reason}"),
        format!("{}, or {}=\"$(cat FILE)\"", start_command(request, [format!("{arg}=...")]), quoted(arg)),
    )
}
