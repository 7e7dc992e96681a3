//! `x-capstan.egress`: the calls that a service may make beyond its networks.

use capstan_model::processes::lrp::egress::{Rule, RuleError};

use super::{Converter, Service, needs_version_5};
use crate::{finding::KeyResult, load::Node};

impl Converter<'_> {
    /// Validates the rules of `x-capstan.egress`, and copies them into the manifest.
    pub(super) fn egress(&self, node: &Node, service: &mut Service) -> KeyResult {
        // Unlike other keys, an empty `egress` is not absent: deleting the last rule must not allow all traffic.
        let Some(egress) = node.get("x-capstan").and_then(|own| own.entry("egress")) else { return Ok(()) };
        if self.is_classic {
            return Err(needs_version_5(egress));
        }
        let rules = service.manifest.extras.egress.insert(Vec::new());
        self.read_each(egress.items()?, |item| {
            let text = item.text()?;
            let refusal =
                |error: RuleError| item.at.error(format!("{text:.100} is no rule"), error.to_string());
            text.parse::<Rule>().map_err(refusal)?;
            rules.push(text.to_owned());
            Ok(())
        });
        Ok(())
    }
}
