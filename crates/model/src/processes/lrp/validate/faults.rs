//! The faults of an LRP or a task, and the rules for their fields. Each rule is checked in one place, and has
//! two wordings.

use std::{fmt::Display, ops::RangeInclusive};

use capstan_types::Routes;

use super::{
    ANNOTATION_BYTES_MAX, COUNT_MAX, CPU_WEIGHT_MAX, HOSTS_BYTES_MAX, ROUTES_BYTES_MAX,
    action::{self, ActionProblem},
    egress, has_scheme,
    sandbox::is_image,
    variable,
};
use crate::ingress::declared::HOSTS;
use crate::{
    processes::lrp::{
        action::{Action, EnvVar},
        desired::INSTANCES_MAX,
        egress::EgressRule,
        guid::Guid,
    },
    requests::json,
};

/// Strings in faults are truncated to this number of characters.
pub(super) const SHOWN_CHARS_MAX: usize = 100;

/// The wording of validation errors: that of Diego's API, or that of manifests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum MessageStyle {
    /// `Invalid field: NAME`, which Diego's clients know.
    #[default]
    Diego,
    /// The field, its right form and the bad value.
    Manifest,
}

/// The faults of an LRP, a task or an update, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq, thiserror::Error)]
#[error("{}", .messages.join(", "))]
pub struct Faults {
    pub(super) messages: Vec<String>,
    pub(super) wording: MessageStyle,
}

impl Faults {
    pub(super) fn new(wording: MessageStyle) -> Self {
        Self { messages: vec![], wording }
    }

    /// A single fault with this message.
    pub(crate) fn only(message: String) -> Self {
        Self { messages: vec![message], wording: MessageStyle::Diego }
    }

    /// Fails if there are any.
    pub(crate) fn none(self) -> Result<(), Self> {
        if self.messages.is_empty() { Ok(()) } else { Err(self) }
    }

    pub(super) fn invalid_field(&mut self, name: &str) {
        self.messages.push(format!("Invalid field: {name}"));
    }

    pub(crate) fn field_unless(&mut self, name: &str, holds: bool) {
        if !holds {
            self.invalid_field(name);
        }
    }

    /// Adds the fault "`field` must be `form` but is `found`" unless `holds` is true.
    pub(super) fn must(&mut self, holds: bool, field: &str, form: &str, found: impl Display) {
        if !holds {
            self.reject(field, form, found);
        }
    }

    /// Adds a fault. For a manifest it reads "`field` must be `form` but is `found`".
    pub(super) fn reject(&mut self, field: &str, form: &str, found: impl Display) {
        match self.wording {
            MessageStyle::Diego => self.invalid_field(field),
            MessageStyle::Manifest => self.messages.push(format!("{field} must be {form} but is {found}")),
        }
    }

    pub(super) fn number<N: PartialOrd + Display>(
        &mut self,
        field: &str,
        found: N,
        legal: RangeInclusive<N>,
    ) {
        let form = format!("a number from {} to {}", legal.start(), legal.end());
        self.must(legal.contains(&found), field, &form, found);
    }

    pub(crate) fn guid(&mut self, field: &str, text: &str) -> Option<Guid> {
        let guid = text.parse().ok();
        self.must(guid.is_some(), field, "1 to 255 characters of A-Z a-z 0-9 _ -", quote(text));
        guid
    }

    pub(super) fn rootfs(&mut self, rootfs: &str) {
        // An empty rootfs breaks two of Diego's rules, so it is reported twice. A manifest has a default rootfs.
        self.field_unless("rootfs", !rootfs.is_empty());
        self.must(has_scheme(rootfs), "rootfs", "a URL such as preloaded:host", quote(rootfs));
    }

    /// Checks the optional action in `field`, and adds its faults in Diego's wording or in that of manifests.
    pub(super) fn action(&mut self, field: &str, action: Option<&Action>, rootfs: &str) {
        let mut action_faults = action.map(|action| action::faults(field, action)).unwrap_or_default();
        // An image has a user of its own.
        action_faults.retain(|fault| fault.what != ActionProblem::Member("user") || !is_image(rootfs));
        if self.wording == MessageStyle::Diego {
            self.field_unless(field, action_faults.is_empty());
        }
        for action::Fault { place, what } in action_faults {
            self.messages.push(match (self.wording, what) {
                (_, ActionProblem::TooDeep) => {
                    format!("actions may be nested at most {} deep", action::DEPTH_MAX)
                }
                (MessageStyle::Diego, ActionProblem::NoKind) => "Invalid field: inner-action".to_owned(),
                (MessageStyle::Diego, ActionProblem::Member(name)) => format!("Invalid field: {name}"),
                (MessageStyle::Diego, ActionProblem::Null(index)) => {
                    format!("Invalid field: action at index {index}")
                }
                (MessageStyle::Diego, ActionProblem::Variable(fault)) => fault.for_diego(),
                (_, ActionProblem::NoKind) => format!("{place} must have one kind of action such as run"),
                (_, ActionProblem::Member("timeout")) => {
                    format!("{place}.timeout must be a number of nanoseconds above 0")
                }
                (_, ActionProblem::Member("actions")) => {
                    format!("{place}.actions must have at least one action")
                }
                (_, ActionProblem::Member(name)) => format!("{place}.{name} is missing"),
                (_, ActionProblem::Null(index)) => {
                    format!("{place}.actions[{index}] must be an action but is null")
                }
                (_, ActionProblem::Variable(fault)) => format!("{place}.env: {fault}"),
            });
        }
    }

    /// Checks the field `action`. It may only be missing with an image, which has a command of its own.
    pub(crate) fn required_action(&mut self, action: Option<&Action>, rootfs: &str) {
        match (action, self.wording) {
            (Some(_), _) => self.action("action", action, rootfs),
            (None, _) if is_image(rootfs) => {}
            (None, MessageStyle::Diego) => self.messages.push("invalid action type".to_owned()),
            (None, MessageStyle::Manifest) => self.reject("action", "an action such as run", "missing"),
        }
    }

    /// Checks the number of instances, and returns it. Too many are a fault of the caller, not a refusal by
    /// the cluster.
    pub(super) fn instances(&mut self, given: i64) -> u32 {
        self.number("instances", given, 0..=INSTANCES_MAX.into());
        u32::try_from(given).unwrap_or_default()
    }

    pub(crate) fn cpu_weight(&mut self, weight: u64) {
        self.number("cpu_weight", weight, 0..=CPU_WEIGHT_MAX.into());
    }

    /// Checks a size in MiB.
    pub(crate) fn count(&mut self, field: &str, count: i64) {
        self.number(field, count, 0..=COUNT_MAX);
    }

    pub(crate) fn annotation(&mut self, annotation: &str) {
        let bytes = annotation.len();
        let form = format!("a string of at most {ANNOTATION_BYTES_MAX} bytes");
        self.must(bytes <= ANNOTATION_BYTES_MAX, "annotation", &form, format!("one of {bytes}"));
    }

    /// Checks the values, the sizes and the nesting of `routes`. `routes.hosts` has a size limit of its own. In Diego's
    /// wording, all faults except deep nesting become one that only names the field.
    pub(super) fn routes(&mut self, routes: &Routes) {
        let mut manifest_faults = Self::new(MessageStyle::Manifest);
        for (name, value) in routes {
            let field = format!("routes.{}", truncate_escaped(name));
            let value = value.get();
            manifest_faults.must(value != "null", &field, "any value except null", value);
        }
        let hosts_bytes = routes.get(HOSTS).map_or(0, |value| value.get().len());
        let form = format!("at most {HOSTS_BYTES_MAX} bytes, with all lists in allow,");
        manifest_faults.must(
            hosts_bytes <= HOSTS_BYTES_MAX,
            "routes.hosts",
            &form,
            format!("{hosts_bytes} bytes"),
        );
        let bytes = routes.values().map(|value| value.get().len()).sum::<usize>() - hosts_bytes;
        let form = format!("values of at most {ROUTES_BYTES_MAX} bytes together");
        manifest_faults.must(bytes <= ROUTES_BYTES_MAX, "routes", &form, format!("{bytes} bytes"));
        match self.wording {
            MessageStyle::Diego => self.field_unless("routes", manifest_faults.messages.is_empty()),
            MessageStyle::Manifest => self.messages.append(&mut manifest_faults.messages),
        }
        if routes.values().any(|value| json::depth(value.get()) > json::DEPTH_MAX) {
            self.messages.push(format!("routes may be nested at most {} deep", json::DEPTH_MAX));
        }
    }

    pub(super) fn egress_rules(&mut self, rules: &[EgressRule]) {
        for (index, rule) in rules.iter().enumerate() {
            let rule_faults = egress::faults(rule);
            if self.wording == MessageStyle::Diego {
                self.field_unless("egress_rules", rule_faults.is_empty());
                self.messages.extend(rule_faults.iter().map(egress::EgressFault::for_diego));
            } else {
                let place = format!("egress_rules[{index}]");
                self.messages.extend(rule_faults.iter().map(|fault| fault.for_manifest(&place)));
            }
        }
    }

    /// Names only the field, since Diego gives no details for the rules of a task.
    pub(crate) fn egress_rule_of_task(&mut self, rule: &EgressRule) {
        self.field_unless("egress_rules", egress::faults(rule).is_empty());
    }

    pub(crate) fn env(&mut self, env: &[EnvVar]) {
        for fault in env.iter().filter_map(variable::fault) {
            self.messages.push(if self.wording == MessageStyle::Diego {
                fault.for_diego()
            } else {
                format!("env: {fault}")
            });
        }
    }
}

pub(super) fn quote(text: &str) -> String {
    if text.is_empty() { "missing".to_owned() } else { format!("\"{}\"", truncate_escaped(text)) }
}

fn truncate_escaped(text: &str) -> String {
    text.chars().take(SHOWN_CHARS_MAX).flat_map(char::escape_debug).collect()
}
