//! The new constants and free functions.

use std::time::Duration;

use capstan_client::{
    Image, PathOptions, TIME_ZONE_PATHS, attention,
    cluster::{Diagnosis, ImagePush, LrpManifest, PlacementError},
    doctor, legacy,
    receptor::{OutputEvent, TaskCreate},
    short, words,
};

use super::extended;
use crate::{any, is};

pub fn constants() {
    is::<[&'static str; 3]>(TIME_ZONE_PATHS);
    is::<&'static str>(Image::STORE);
    is::<usize>(Image::LAYERS_MAX);
    is::<&'static str>(ImagePush::MANIFEST_FILE);
    is::<&'static str>(PathOptions::IMAGE_ENTRY);
    is::<Duration>(attention::FAILED_WITHIN);
    is::<&'static str>(legacy::copied::INDENT);
    is::<&'static str>(short::DEFAULT_DOMAIN);
}

pub fn formatting<'a>(text: &str, servers: impl Iterator<Item = &'a Diagnosis>) {
    is::<Option<String>>(doctor::dead_proxies(any::<&Diagnosis>()));
    is::<Option<String>>(doctor::proxy_problem(servers));
    is::<String>(short::yaml::of_extended_lrp(extended::<LrpManifest, _>()));
    is::<String>(short::yaml::of_extended_task(extended::<TaskCreate, _>()));
    is::<Option<u64>>(words::cell_node(text));
    is::<String>(words::number(any::<u64>()));
    is::<String>(words::count(any::<u64>(), text));
    is::<String>(words::rounded_size(any::<u64>(), any::<usize>()));
    is::<String>(words::service_output::labelled(text, text));
    is::<bool>(words::service_output::is_labelled(text));
    is::<bool>(words::service_output::is_in_summary(text));
}

pub fn legacy_messages<'a>(text: &str, lines: impl IntoIterator<Item = &'a str>) {
    is::<PlacementError>(legacy::placement_error(text));
    is::<Option<u64>>(legacy::node_without_key(text));
    is::<Option<(&str, bool)>>(legacy::audit_words(text).next());
    is::<bool>(legacy::is_lost_try(text));
    is::<bool>(legacy::demands_https(text));
    is::<Option<OutputEvent>>(legacy::output::event(text));
    is::<Option<&str>>(legacy::output::host_path_warning(text));
    is::<Option<&str>>(legacy::output::unmounted_volume(text));
    // 0.3.0 has this type in `words`. Both paths must name the same type.
    is::<Option<(words::copied::CopiedFrom, Vec<&'a str>)>>(legacy::copied::CopiedFrom::find(lines));
}
