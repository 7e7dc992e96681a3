//! The new constants and free functions.

use capstan_client::{
    VolumeComparison,
    cluster::{ComposeRecord, ImagePull},
    legacy, short,
    spin_cycle::JobLogEntry,
    words::{self, escape},
};
use serde_json::Value;

use crate::is;

pub fn constants() {
    is::<usize>(ComposeRecord::RELEASES_MAX);
    is::<&'static str>(VolumeComparison::NOT_COPIED);
    is::<[&'static str; 5]>([
        words::AWAITS_MACHINE,
        words::HOST_PATH_WARNING,
        words::LABELS,
        words::MORE_ROOM,
        words::ROOM,
    ]);
}

pub fn formatting() {
    is::<fn(Option<&str>) -> Option<&'static str>>(words::after_refusal);
    is::<fn(&str, u32, u32, &str) -> String>(words::crashes);
    is::<[fn(&ImagePull) -> String; 2]>([words::pull, words::pull_progress]);
    is::<fn(&str, &str) -> String>(words::runs_nowhere);
    is::<fn(u32, Option<&str>) -> String>(words::version);
    is::<[fn(&str) -> String; 4]>([escape::indented, escape::line, escape::lines, escape::output]);
    is::<fn(&Value) -> String>(short::yaml::of_value);
    is::<fn(&JobLogEntry, &JobLogEntry) -> bool>(legacy::quotes_try);
}
