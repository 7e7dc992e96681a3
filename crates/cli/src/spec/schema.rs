//! `capstan spec schema`: JSON Schemas for editors.

use crate::{console::Console, failure::Failure, ports::SpecTools};

/// A test compares its keys with those of the linter.
pub(super) const STEPS: &str = include_str!("steps.schema.json");

#[derive(Debug, clap::Args)]
pub struct Schema {
    /// The kind of file
    #[arg(value_enum, default_value_t = Format::Steps)]
    format: Format,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Format {
    /// A request in the steps format
    Steps,
    /// The manifest of an LRP
    Manifest,
}

pub(super) fn run(schema: Schema, tools: &dyn SpecTools, console: &mut Console) -> Result<(), Failure> {
    Ok(match schema.format {
        Format::Steps => console.bytes(STEPS.as_bytes()),
        Format::Manifest => console.json(&tools.manifest_schema()),
    }?)
}

#[cfg(test)]
mod tests {
    use capstan_formats::spec::steps::{
        ACTIONS, ARG_KEYS, BUILD_KEYS, COMPOSE_KEYS, FILE_KEYS, HTTP_KEYS, OPTION_KEYS, SERVICE_KEYS,
    };
    use serde_json::Value;

    use super::*;

    #[test]
    fn the_schema_has_the_keys_of_the_linter() {
        let schema: Value = serde_json::from_str(STEPS).unwrap();
        let step = [&ACTIONS[..], &OPTION_KEYS].concat();
        for (part, keys) in [
            ("", &FILE_KEYS[..]),
            ("/$defs/step", &step),
            ("/$defs/build", &BUILD_KEYS),
            ("/$defs/arg", &ARG_KEYS),
            ("/$defs/step/properties/compose", &COMPOSE_KEYS),
            ("/$defs/http", &HTTP_KEYS),
            ("/$defs/service", &SERVICE_KEYS),
        ] {
            let properties = schema.pointer(&format!("{part}/properties")).unwrap().as_object().unwrap();
            let mut described = Vec::from_iter(properties.keys());
            let mut keys = keys.to_vec();
            described.sort_unstable();
            keys.sort_unstable();
            assert_eq!(described, keys, "{part}");
        }
    }
}
