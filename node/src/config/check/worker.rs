//! Finds the settings that have no effect on a worker.

use std::{fs, mem::take};

use crate::config::{settings::Settings, start::StartFlags};

/// Resets the settings that only servers use, and returns a message if any was set. They do not keep a worker
/// from starting, because servers and workers often share one file.
pub(super) fn drop_server_settings(settings: &mut Settings, flags: &StartFlags) -> Option<String> {
    fn was_set<T: Default + PartialEq>(setting: &mut T) -> bool {
        take(setting) != T::default()
    }
    // The package sets this directory on every machine, and leaves it empty.
    let specs = settings.specs.directory.take();
    let has_specs =
        specs.is_some_and(|specs| fs::read_dir(specs).is_ok_and(|mut files| files.next().is_some()));
    let given = [
        ("http.*", was_set(&mut settings.http)),
        ("receptor.*", was_set(&mut settings.receptor)),
        ("peer.listen", was_set(&mut settings.peer.listen)),
        ("peer.secret", was_set(&mut settings.peer.secret)),
        ("peer.dial", was_set(&mut settings.peer.dial)),
        ("[[voter]]", was_set(&mut settings.voter)),
        ("jobs.token", was_set(&mut settings.jobs.token)),
        ("specs.directory", has_specs),
        ("backup.*", was_set(&mut settings.backup)),
        ("log.access", was_set(&mut settings.log.access)),
        ("timing.*", was_set(&mut settings.timing)),
        ("--insecure", flags.insecure),
    ];
    let names: Vec<_> = given.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect();
    let names = names.join(", ");
    (!names.is_empty()).then(|| format!("settings of servers have no effect on a worker: leave out {names}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_of_servers_are_named_and_dropped() {
        let specs = tempfile::tempdir().unwrap();
        let mut kept = Settings::default();
        kept.jobs.slots = Some(3);
        let mut settings = kept.clone();
        settings.specs.directory = Some(specs.path().to_owned());
        assert_eq!(
            drop_server_settings(&mut settings, &StartFlags::default()),
            None,
            "as the package sets it"
        );

        fs::write(specs.path().join("a.yaml"), "").unwrap();
        settings.specs.directory = Some(specs.path().to_owned());
        settings.http.listen = "127.0.0.1:1".parse().ok();
        settings.jobs.token = "a.b".parse().ok();
        let message = drop_server_settings(&mut settings, &StartFlags::default()).unwrap();
        assert!(message.ends_with("leave out http.*, jobs.token, specs.directory"), "{message}");
        assert_eq!(settings, kept);
    }
}
