//! The fields that Diego has gained after the Receptor of 2015, as far as Capstan gives them an effect.

use std::{collections::BTreeSet, sync::Arc};

use capstan_model::{
    machine::{state::State, versions},
    processes::lrp::{
        action::{Action, ActionKind, CHECKSUM_DIGITS, Download, EmitProgress, Timeout, Try},
        enforcement,
    },
};
use serde_json::{Value, json};

use super::go_json::{self, InvalidJson};

/// Longer checksums are truncated. No valid hash is this long, so a truncated one still makes the download fail.
const CHECKSUM_CHARS_MAX: usize = 128;

/// The later fields in the body of a new LRP or task.
pub(super) struct LaterFields {
    body: Value,
    /// Whether the setting `diego_fields`, or the project, gives them their effect.
    pub(super) is_on: bool,
    version: u32,
    /// The names of the fields that are ignored, although the caller may rely on them.
    pub(super) dropped: BTreeSet<&'static str>,
}

impl LaterFields {
    /// Parses the body of the LRP or task `guid`, and marks `volume_mounts` and `readiness_checks` as dropped, because
    /// Capstan does not apply them. A malformed body counts as empty.
    pub(super) fn read(body: &[u8], state: &State, guid: &str) -> Self {
        let body = go_json::from_body(body).unwrap_or_default();
        let is_on = enforcement::is_on(state, guid);
        let mut fields = Self { body, is_on, version: state.version(), dropped: BTreeSet::new() };
        let has_readiness_checks = is_set(&fields.body["check_definition"]["readiness_checks"]);
        fields.mark_dropped_if(is_set(&fields.body["volume_mounts"]), "volume_mounts");
        fields.mark_dropped_if(is_on && has_readiness_checks, "readiness_checks");
        fields
    }

    pub(super) fn dropped(&self) -> Vec<Arc<str>> {
        self.dropped.iter().copied().map(Arc::from).collect()
    }

    /// Adds the later fields to a valid action, which the body has under `name`.
    pub(super) fn apply_to(&mut self, name: &str, action: Option<&mut Action>) -> Result<(), InvalidJson> {
        let sent = field(&self.body, name).clone();
        self.apply_to_action(name, action, &sent)
    }

    /// Copies the fields that Diego added after the Receptor from the raw JSON in `sent` to an action and its nested
    /// actions. `place` is the path of the action, for error messages.
    fn apply_to_action(
        &mut self,
        place: &str,
        action: Option<&mut Action>,
        sent: &Value,
    ) -> Result<(), InvalidJson> {
        // An action may have several kinds, such as `run` and `download`. Only the first one counts.
        let Some(kind) = action.and_then(|action| action.kinds.first_mut()) else { return Ok(()) };
        let place = format!("{place}.{}", kind.name());
        let sent = field(sent, kind.name());
        match kind {
            ActionKind::Download(download) => self.add_checksum(&place, download, sent)?,
            ActionKind::Upload(_) => {}
            ActionKind::Run(run) => {
                let suppresses_output = is_set(&sent["suppress_log_output"]);
                run.suppress_log_output = suppresses_output && self.is_on;
                self.mark_dropped_if(suppresses_output && !self.is_on, "suppress_log_output");
                self.mark_dropped_if(is_set(&field(sent, "resource_limits")["nproc"]), "nproc");
            }
            ActionKind::Timeout(Timeout { action, .. })
            | ActionKind::EmitProgress(EmitProgress { action, .. })
            | ActionKind::Try(Try { action, .. }) => {
                self.apply_to_action(
                    &format!("{place}.action"),
                    action.as_deref_mut(),
                    field(sent, "action"),
                )?;
            }
            ActionKind::Parallel(list) | ActionKind::Serial(list) | ActionKind::Codependent(list) => {
                for (index, action) in list.actions.iter_mut().enumerate() {
                    let place = format!("{place}.actions[{index}]");
                    self.apply_to_action(&place, action.as_mut(), &field(sent, "actions")[index])?;
                }
            }
        }
        Ok(())
    }

    /// Turns Diego's `checksum_algorithm` and `checksum_value` into the checksum of a download. As in Diego, a
    /// value that is not a hash makes the download fail.
    fn add_checksum(
        &mut self,
        place: &str,
        download: &mut Download,
        sent: &Value,
    ) -> Result<(), InvalidJson> {
        if !is_set(&sent["checksum_value"]) {
            return Ok(());
        }
        let lower_case = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_lowercase);
        let algorithm = lower_case(&sent["checksum_algorithm"]);
        if CHECKSUM_DIGITS.iter().all(|(known, _)| *known != algorithm) {
            return Err(InvalidJson(format!("{place}.checksum_algorithm must be md5, sha1 or sha256")));
        }
        let hash = lower_case(&sent["checksum_value"]);
        let hash = String::from_iter(hash.trim_matches('"').chars().take(CHECKSUM_CHARS_MAX));
        let checksum = format!("{algorithm}:{hash}");
        if !download.checksum.is_empty() && *download.checksum != checksum {
            return Err(InvalidJson(format!("{place} must have either checksum or checksum_value")));
        }
        // Older cluster versions do not support the algorithm, so the checksum is dropped there.
        let required_version = if algorithm == "sha256" { versions::V4 } else { versions::V7 };
        self.mark_dropped_if(self.version < required_version, "checksum_value");
        if self.version >= required_version {
            download.checksum = checksum.into();
        }
        Ok(())
    }

    fn mark_dropped_if(&mut self, is_dropped: bool, name: &'static str) {
        if is_dropped {
            self.dropped.insert(name);
        }
    }
}

/// Looks up a field in any case, as Go does. A missing field is null.
fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let mut fields = object.as_object().into_iter().flatten();
    let in_any_case = || fields.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value);
    object.get(name).or_else(in_any_case).unwrap_or(&Value::Null)
}

/// Whether a value differs from the zero value of its type. Go writes an unset field as zero.
pub(super) fn is_set(value: &Value) -> bool {
    ![json!(null), json!(false), json!(0), json!(""), json!([]), json!({})].contains(value)
}
