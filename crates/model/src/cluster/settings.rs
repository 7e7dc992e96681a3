//! Replicated settings: every node applies the log under the same values.
//!
//! A released default never changes, since replicas that disagree about it would diverge. A new default needs
//! a new cluster version.

use std::{num::IntErrorKind, ops::RangeInclusive, str::FromStr, sync::Arc, time::Duration};

use capstan_base::network_policy::MappedPorts;
use serde::{Deserialize, Serialize};

use crate::{
    forwarding::CollectorUrl,
    machine::{
        event::Event,
        rejection::Rejection,
        reply::{CommandOutput, Decision},
        rows::{self, Key, LoadError, RowSink, Table},
        state::State,
    },
};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(24 * 3_600);
/// The highest value of `voters`.
pub const VOTERS_MAX: u32 = 7;

/// The freshness of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum ReadConsistency {
    /// Sees every write that was acknowledged before the read began.
    #[display("linearizable")]
    Linearizable,
    /// Sees the state that the called node has applied, which may be old.
    #[display("stale")]
    Stale,
}

impl FromStr for ReadConsistency {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        match text {
            "linearizable" => Ok(Self::Linearizable),
            "stale" => Ok(Self::Stale),
            _ => Err(()),
        }
    }
}

/// The callers that a node serves without encryption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum PlainHttp {
    /// Those on the same machine.
    #[display("loopback")]
    Loopback,
    /// All, as before [`crate::machine::versions::MEMBERS`].
    #[display("anywhere")]
    Anywhere,
}

impl FromStr for PlainHttp {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        match text {
            "loopback" => Ok(Self::Loopback),
            "anywhere" => Ok(Self::Anywhere),
            _ => Err(()),
        }
    }
}

/// Whether the fields of Diego that earlier releases only accepted have their effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
pub enum DiegoFields {
    #[display("ignore")]
    Ignore,
    #[display("enforce")]
    Enforce,
}

impl FromStr for DiegoFields {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        match text {
            "ignore" => Ok(Self::Ignore),
            "enforce" => Ok(Self::Enforce),
            _ => Err(()),
        }
    }
}

/// The legal values of a setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Bounds {
    Numbers(RangeInclusive<u64>),
    Words(&'static [&'static str]),
    /// See [`CollectorUrl`].
    UrlOrOff,
}

/// The name, default, bounds and description of a cluster setting.
#[derive(Debug)]
pub struct Definition {
    /// Used in the API and in the key of its row.
    pub name: &'static str,
    pub default: Setting,
    pub bounds: Bounds,
    pub meaning: &'static str,
    /// Reads a value that is within the bounds.
    read: fn(&str) -> Option<Setting>,
}

/// Makes [`Setting`], [`Settings`] and [`DEFINITIONS`] from one list.
macro_rules! settings {
    ($(#[doc = $meaning:literal] $name:ident: $variant:ident($value:ty) = $default:expr, $bounds:expr;)+) => {
        /// One setting and its value.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Setting {
            $(#[doc = $meaning] $variant($value),)+
        }

        /// All settings, each at its default or as last changed.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub struct Settings {
            $($name: $value,)+
        }

        /// Every setting, in the order of their numbers.
        pub static DEFINITIONS: &[Definition] = &[$(Definition {
            name: stringify!($name),
            default: Setting::$variant($default),
            bounds: $bounds,
            meaning: $meaning.trim_ascii(),
            read: |text| text.parse().ok().map(Setting::$variant),
        },)+];

        impl Default for Settings {
            fn default() -> Self {
                Self { $($name: $default,)+ }
            }
        }

        impl Settings {
            /// Every setting as it is now, in the order of their numbers.
            pub fn all(&self) -> Vec<Setting> {
                vec![$(Setting::$variant(self.$name.clone()),)+]
            }

            fn assign(&mut self, setting: Setting) {
                match setting {
                    $(Setting::$variant(value) => self.$name = value,)+
                }
            }
        }

        impl Setting {
            /// See [`Definition::name`].
            pub fn name(&self) -> &'static str {
                match self {
                    $(Self::$variant(_) => stringify!($name),)+
                }
            }

            /// The value as text, as [`Setting::parse`] reads it.
            pub fn value(&self) -> String {
                match self {
                    $(Self::$variant(value) => value.to_string(),)+
                }
            }
        }
    };
}

// A setting is stored under its number, which is its place here: new ones go to the end.
settings! {
    /// Days for which finished requests and their logs are kept
    archive_days: ArchiveDays(u32) = 30, Bounds::Numbers(1..=3_650);
    /// Finished requests that are kept
    archive_requests_max: ArchiveRequestsMax(u64) = 1_000_000, Bounds::Numbers(1_000..=100_000_000);
    /// Days for which events are kept
    event_days: EventDays(u32) = 7, Bounds::Numbers(1..=3_650);
    /// Events that are kept
    events_max: EventsMax(u64) = 1_000_000, Bounds::Numbers(1_000..=100_000_000);
    /// Consistency of reads that do not name one
    read_consistency: ReadConsistency(ReadConsistency) =
        ReadConsistency::Linearizable, Bounds::Words(&["linearizable", "stale"]);
    /// Hours for which responses to idempotency keys are kept
    idempotency_hours: IdempotencyHours(u32) = 24, Bounds::Numbers(1..=168);
    /// Variables that may exist
    variables_max: VariablesMax(u64) = 1_000_000, Bounds::Numbers(1..=10_000_000);
    /// Hours that a request may wait for a node to run it; 0 for ever
    suspended_hours: SuspendedHours(u32) = 0, Bounds::Numbers(0..=8_760);
    /// Highest number of nodes that vote; the others have all data, but no vote
    voters: Voters(u32) = 5, Bounds::Numbers(1..=VOTERS_MAX as u64);
    /// Minutes after which the vote of an unreachable node moves to another one
    voter_silent_minutes: VoterSilentMinutes(u32) = 10, Bounds::Numbers(1..=10_080);
    /// Hours after which an unreachable node without a vote is removed; 0 for never
    forget_after_hours: ForgetAfterHours(u32) = 0, Bounds::Numbers(0..=8_760);
    /// Callers that may use plain HTTP
    plain_http: PlainHttp(PlainHttp) = PlainHttp::Anywhere, Bounds::Words(&["loopback", "anywhere"]);
    /// Days for which artifacts are kept after the end of their request
    artifact_days: ArtifactDays(u32) = 7, Bounds::Numbers(0..=3_650);
    /// MiB of artifacts and images that the blob store takes; each server keeps all of them
    blob_quota_mb: BlobQuotaMb(u32) = 10_240, Bounds::Numbers(0..=100_000_000);
    /// Minutes for which an image stays in the blob store after its last push or use
    unused_image_minutes: UnusedImageMinutes(u32) = 4_320, Bounds::Numbers(1..=5_256_000);
    /// Minutes for which a single instance waits for the machine with its own volume, before it starts empty elsewhere
    instance_volume_minutes: InstanceVolumeMinutes(u32) = 5, Bounds::Numbers(0..=5_256_000);
    /// Whether Diego's egress_rules, disk_mb, max_pids, check_definition and suppress_log_output have their effect
    diego_fields: DiegoFields(DiegoFields) = DiegoFields::Ignore, Bounds::Words(&["ignore", "enforce"]);
    /// Whether containers reach the mapped ports of other projects; with logged they do, and their output says so
    mapped_ports: MappedPorts(MappedPorts) = MappedPorts::Open, Bounds::Words(&MappedPorts::NAMES);
    /// OpenTelemetry collector that gets all output, the access log and the audit log, by OTLP over HTTP
    log_collector: LogCollector(CollectorUrl) = CollectorUrl::OFF, Bounds::UrlOrOff;
}

/// Hours and days are counted in log time.
impl Settings {
    pub fn archive_age_max(&self) -> Duration {
        DAY * self.archive_days
    }

    pub fn archive_requests_max(&self) -> u64 {
        self.archive_requests_max
    }

    pub fn event_age_max(&self) -> Duration {
        DAY * self.event_days
    }

    pub fn events_max(&self) -> u64 {
        self.events_max
    }

    pub fn read_consistency(&self) -> ReadConsistency {
        self.read_consistency
    }

    pub fn idempotency_window(&self) -> Duration {
        mutant!("idempotency-expired-early", return Duration::from_secs(1) * self.idempotency_hours);
        HOUR * self.idempotency_hours
    }

    pub fn variables_max(&self) -> u64 {
        self.variables_max
    }

    /// `None` is for ever. See [`crate::machine::state::State::suspended_max`].
    pub(crate) fn suspended_max(&self) -> Option<Duration> {
        (self.suspended_hours > 0).then(|| HOUR * self.suspended_hours)
    }

    /// The most nodes that vote.
    pub fn voters_max(&self) -> usize {
        self.voters as usize
    }

    /// After this long without heartbeats, the vote of a node moves to another one.
    pub fn voter_silence_max(&self) -> Duration {
        MINUTE * self.voter_silent_minutes
    }

    /// After this long without heartbeats, a node without a vote is removed; `None` for never.
    pub fn forget_after(&self) -> Option<Duration> {
        (self.forget_after_hours > 0).then(|| HOUR * self.forget_after_hours)
    }

    /// The callers that may use plain HTTP.
    pub fn plain_http(&self) -> PlainHttp {
        self.plain_http
    }

    pub fn diego_fields(&self) -> DiegoFields {
        self.diego_fields
    }

    pub fn mapped_ports(&self) -> MappedPorts {
        self.mapped_ports
    }

    /// `None` while nothing is forwarded.
    pub fn log_collector(&self) -> Option<&Arc<str>> {
        self.log_collector.get()
    }

    pub fn artifact_age_max(&self) -> Duration {
        DAY * self.artifact_days
    }

    pub fn unused_image_age_max(&self) -> Duration {
        Duration::from_secs(60) * self.unused_image_minutes
    }

    /// `None` if an instance does not wait for the machine with its own volume.
    pub fn instance_volume_wait(&self) -> Option<Duration> {
        (self.instance_volume_minutes > 0).then(|| MINUTE * self.instance_volume_minutes)
    }

    pub fn blob_quota_bytes(&self) -> u64 {
        crate::blobs::MIB * u64::from(self.blob_quota_mb)
    }

    /// The settings of a node that has read no rows yet.
    pub(crate) fn before_load() -> Self {
        let mut settings = Self::default();
        if mutant!("default-changed") {
            // As if the node had been started again with a program that has another default.
            settings.variables_max = 1;
        }
        settings
    }

    /// The value that the setting of the same name has now.
    fn current(&self, setting: &Setting) -> Setting {
        let named = self.all().into_iter().find(|current| current.name() == setting.name());
        named.expect("every setting has a value")
    }

    /// Changes a setting and its row. Only a setting that differs from its default has a row.
    pub(crate) fn evolve(&mut self, setting: &Setting, sink: &mut RowSink) {
        let has_row = |value: &&Setting| **value != value.definition().default;
        let before = self.current(setting);
        sink.replace(&key(setting), Some(&before).filter(has_row), Some(setting).filter(has_row));
        self.assign(setting.clone());
    }

    pub(crate) fn load_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let setting = rows::decode(key, value)?;
        self.assign(setting);
        Ok(())
    }

    /// Writes every row of the settings as if it were new.
    pub(crate) fn dump(&self, sink: &mut RowSink) {
        for setting in self.all().into_iter().filter(|setting| *setting != setting.definition().default) {
            sink.replace(&key(&setting), None, Some(&setting));
        }
    }
}

fn key(setting: &Setting) -> Key {
    Key::new(Table::Setting).fixed(setting.name().as_bytes())
}

impl Setting {
    pub fn definition(&self) -> &'static Definition {
        let definition = DEFINITIONS.iter().find(|definition| definition.name == self.name());
        definition.expect("every setting is defined")
    }

    /// Reads a setting from its name and value.
    ///
    /// # Errors
    /// [`Rejection::InvalidSetting`] for an unknown name or an illegal value.
    pub fn parse(name: &str, value: &str) -> Result<Self, Rejection> {
        let Some(definition) = DEFINITIONS.iter().find(|definition| definition.name == name) else {
            let names: Vec<_> = DEFINITIONS.iter().map(|definition| definition.name).collect();
            return Err(invalid(name, format!("there is no such setting; there are {}", names.join(", "))));
        };
        definition.check(value)?;
        Ok((definition.read)(value).expect("a text within the bounds is a value"))
    }
}

impl Definition {
    /// Checks that a value is within the bounds of this setting.
    fn check(&self, value: &str) -> Result<(), Rejection> {
        let reason = match &self.bounds {
            Bounds::Words(words) if words.contains(&value) => return Ok(()),
            Bounds::Words(words) => format!("{value:?} is neither {}", words.join(" nor ")),
            Bounds::UrlOrOff => match value.parse::<CollectorUrl>() {
                Ok(_) => return Ok(()),
                Err(error) => error.to_string(),
            },
            Bounds::Numbers(bounds) => match value.parse::<u64>() {
                Ok(number) if bounds.contains(&number) => return Ok(()),
                Err(error) if *error.kind() != IntErrorKind::PosOverflow => {
                    format!("{value:?} is not a whole number")
                }
                // A number that overflows is out of bounds too.
                _ => format!("{value} is not between {} and {}", bounds.start(), bounds.end()),
            },
        };
        Err(invalid(self.name, reason))
    }
}

fn invalid(name: &str, reason: String) -> Rejection {
    Rejection::InvalidSetting { name: name.chars().take(100).collect(), reason }
}

/// Decides on `SetSetting`. A value that the setting has already changes nothing.
pub(crate) fn set(state: &State, setting: &Setting) -> Decision {
    setting.definition().check(&setting.value())?;
    if state.settings.current(setting) == *setting {
        return Ok((CommandOutput::Done, Vec::new()));
    }
    let mut events = vec![Event::SettingChanged(setting.clone())];
    if matches!(setting, Setting::LogCollector(_)) && state.settings.log_collector().is_none() {
        // Forwarding starts now, so mark all earlier audit records as forwarded.
        events.push(Event::AuditForwarded { next: state.auth.trail().next() });
    }
    Ok((CommandOutput::Done, events))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::{command::Command, versions};

    #[test]
    fn every_setting_reads_back_from_its_name_and_value() {
        for setting in Settings::default().all() {
            assert_eq!(Setting::parse(setting.name(), &setting.value()), Ok(setting));
        }
        let stale = Setting::ReadConsistency(ReadConsistency::Stale);
        assert_eq!(Setting::parse("read_consistency", "stale"), Ok(stale));
    }

    #[test]
    fn a_setting_out_of_its_bounds_is_refused() {
        let cases = [
            ("archive_days", "0", "0 is not between 1 and 3650"),
            ("archive_days", "3651", "3651 is not between 1 and 3650"),
            ("archive_days", "4294967297", "4294967297 is not between 1 and 3650"),
            ("archive_days", "99999999999999999999", "99999999999999999999 is not between 1 and 3650"),
            ("archive_requests_max", "999", "999 is not between 1000 and 100000000"),
            ("event_days", "-1", "\"-1\" is not a whole number"),
            ("idempotency_hours", "169", "169 is not between 1 and 168"),
            ("variables_max", "1e6", "\"1e6\" is not a whole number"),
            ("read_consistency", "fresh", "\"fresh\" is neither linearizable nor stale"),
            ("voters", "8", "8 is not between 1 and 7"),
            ("plain_http", "never", "\"never\" is neither loopback nor anywhere"),
        ];
        for (name, value, reason) in cases {
            let refused = Rejection::InvalidSetting { name: name.to_owned(), reason: reason.to_owned() };
            assert_eq!(Setting::parse(name, value), Err(refused), "{name} = {value}");
        }
        assert!(Setting::parse("archive_dayz", "1").is_err());
    }

    #[test]
    fn a_command_cannot_bring_what_parsing_would_refuse() {
        assert!(set(&State::default(), &Setting::VariablesMax(0)).is_err());
        assert!(set(&State::default(), &Setting::IdempotencyHours(u32::MAX)).is_err());
    }

    #[test]
    fn a_cluster_of_the_first_version_keeps_its_behaviour() {
        // Nodes of the first release do not know these settings, and behave like this.
        let settings = Settings::default();
        assert_eq!(settings.plain_http(), PlainHttp::Anywhere);
        let newer = settings
            .all()
            .into_iter()
            .filter(|setting| Command::SetSetting(setting.clone()).since() > versions::FIRST);
        let names: Vec<_> = newer.map(|setting| setting.name()).collect();
        assert_eq!(
            names,
            [
                "voters",
                "voter_silent_minutes",
                "forget_after_hours",
                "plain_http",
                "artifact_days",
                "blob_quota_mb",
                "unused_image_minutes",
                "instance_volume_minutes",
                "diego_fields",
                "mapped_ports",
                "log_collector"
            ]
        );
    }
}
