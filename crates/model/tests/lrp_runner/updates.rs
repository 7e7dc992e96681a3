//! The commands and queries of scripts about versions and updates.

use std::{collections::BTreeMap, error::Error, fmt::Write, sync::Arc};

use capstan_model::{
    machine::{apply::apply_blank, command::Command as ModelCommand},
    placement::auction::{self, Auction, plan, work::work},
    processes::lrp::{
        actual::{ActualKey, InstanceKey, InstancePhase},
        command::{Apply, LrpCommand, OfVersion},
        convergence,
        definition::{Definition, Update},
        rollout::{self, OnFailure, ReplacementOrder, RolloutPlan, Rules, Status},
        sandbox::{Mount, MountOrigin, Network},
        version::Health,
    },
    time::Timestamp,
};

use super::{Runner, net, placement::selector, volumes::sandbox};

impl Runner {
    /// The manifest with these fields. Durations are in seconds.
    pub(super) fn manifest(
        &self,
        guid: &str,
        members: &BTreeMap<String, String>,
    ) -> Result<Apply, Box<dyn Error>> {
        let text = |name: &str| members.get(name).map(String::as_str);
        let mut definition = Definition {
            domain: "d".into(),
            rootfs: "preloaded:host".into(),
            memory_mb: 100,
            disk_mb: 10,
            sandbox: sandbox(text("volumes"), text("cell").map(str::parse).transpose()?)?,
            ..Definition::default()
        };
        let mut health = None;
        let mut instances = None;
        let mut if_version = None;
        let mut rules = Rules::default();
        let mut further = capstan_types::Extras::default();
        for (name, value) in members {
            let millis = || value.parse::<u64>().map(|secs| secs * 1_000);
            match name.as_str() {
                "memory" => definition.memory_mb = value.parse()?,
                "rootfs" => definition.rootfs = value.as_str().into(),
                "health" => health = Some(Health::Tcp { port: value.parse()? }),
                "volumes" | "cell" | "label" | "names" | "aliases" => {}
                "where" => definition.sandbox.selector = selector(value)?,
                "everywhere" => definition.everywhere = Some(selector(value)?),
                "per_cell" => definition.per_cell = Some(value.parse()?),
                "publish" => definition.publish = vec![value.parse()?],
                "network" => {
                    let numbered = (0..text("aliases").map_or(Ok(0), str::parse::<u32>)?)
                        .map(|n| format!("{guid}{n}").into());
                    let names = text("names").map(Arc::from).into_iter().chain(numbered).collect();
                    definition.sandbox.network = Some(Network { name: value.as_str().into(), names });
                }
                "like_docker" => further.like_docker = value.parse()?,
                "keeps" => further.image_volumes = Some(vec![format!("/{value}")]),
                "max_restarts" => further.max_restarts = Some(value.parse()?),
                "host" => {
                    let source = MountOrigin::Host(format!("/{value}").into());
                    definition.sandbox.volumes.push(Mount { source, path: "/host".into(), read_only: false });
                }
                "instances" => instances = Some(value.parse()?),
                "if" => if_version = Some(value.parse()?),
                "order" if value == "stop-first" => rules.order = ReplacementOrder::StopFirst,
                "at_once" => rules.at_once = value.parse()?,
                "healthy_for" => rules.healthy_for_ms = millis()?,
                "canaries" => rules.canaries = value.parse()?,
                "promote_after" => rules.promote_after_ms = Some(millis()?),
                "within" => rules.within_ms = millis()?,
                "on_failure" if value == "stop" => rules.on_failure = OnFailure::Stop,
                _ => return Err(format!("a manifest has no {name}={value}").into()),
            }
        }
        if !further.is_empty() {
            definition.sandbox.set_extras(&further);
        }
        Ok(Apply {
            guid: guid.parse()?,
            definition: Arc::new(definition),
            health,
            changeable: Update { instances, ..Update::default() },
            rules,
            if_version,
            by: "ann".into(),
            draw: self.draw(),
            label: text("label").unwrap_or_default().into(),
            request: None,
        })
    }

    pub(super) fn of_version(
        &self,
        guid: &str,
        if_version: Option<u32>,
    ) -> Result<OfVersion, Box<dyn Error>> {
        Ok(OfVersion { guid: guid.parse()?, if_version, by: "bob".into(), draw: self.draw() })
    }

    pub(super) fn plan(&self, apply: &Apply) -> String {
        let state = &self.replica.state;
        let planned = match rollout::plan(state, state.log_time(), apply) {
            Ok(planned) => planned,
            Err(rejection) => return format!("refused: {rejection}\n"),
        };
        let RolloutPlan { replaces, version, replaced, more_memory_mb, cells, unplaced, .. } = &planned;
        let nodes: Vec<u64> = cells.iter().map(|cell| cell.node.0).collect();
        let mut text = format!("version {version} after {replaces:?}: indices {replaced:?} on {nodes:?}\n");
        writeln!(text, "{more_memory_mb} MiB more, {} s", planned.lasts.as_secs()).unwrap();
        if let Some((index, error, _)) = unplaced {
            writeln!(text, "index {index}: {error}").unwrap();
        }
        if planned.waits_for_promotion {
            writeln!(text, "waits for a promotion").unwrap();
        }
        text
    }

    /// As the first, blank entry of a leader.
    pub(super) fn begin_term(&mut self, term: u64) -> String {
        let index = self.replica.state.index() + 1;
        let rows = apply_blank(&mut self.replica.state, index, term);
        self.replica.write(&rows);
        self.replica.check();
        String::new()
    }

    pub(super) fn settle(&mut self) -> String {
        let at = self.at.take().unwrap_or(self.replica.state.log_time().as_secs());
        let mut text = String::new();
        while let Some(command) = self.next_command(Timestamp(at * 1_000_000_000)) {
            self.at = Some(at);
            text += &self.apply(command);
        }
        if text.is_empty() { "nothing to do\n".to_owned() } else { text }
    }

    fn next_command(&mut self, at: Timestamp) -> Option<ModelCommand> {
        let state = &self.replica.state;
        let draw = self.draw();
        if convergence::steps(state, at).next().is_some() {
            return Some(ModelCommand::Lrp(LrpCommand::Converge { draw }));
        }
        let work = work(state, Timestamp::ZERO, 1_000);
        let outcomes = plan(&mut Auction::about(state, &work), work);
        let mut drawn = self.drawn;
        let placed = auction::commands(outcomes, || {
            drawn += 1;
            drawn + 99
        });
        if let Some(place) = placed.into_iter().next() {
            self.drawn = drawn;
            return Some(place);
        }
        let mut records = state.lrps.groups().flat_map(|(key, group)| {
            group.records().filter_map(|(_, actual)| Some((key.clone(), actual.instance()?, actual.clone())))
        });
        let due = records.find_map(|(key, instance, actual)| match actual.phase {
            _ if actual.stopping().is_some() => Some((key, instance, true)),
            InstancePhase::Claimed { .. } => Some((key, instance, false)),
            _ => None,
        });
        due.map(|(key, instance, stops)| ModelCommand::Lrp(report(key, instance, stops, draw)))
    }

    pub(super) fn updates(&self) -> String {
        let state = &self.replica.state;
        let mut text = String::new();
        for desired in state.lrps.all_desired() {
            let guid = &desired.guid;
            let Some(update) = state.lrps.rollout(guid.as_str()) else { continue };
            let Status { updated, replacing, waits_for, promoted_at, .. } =
                rollout::status(state, desired, state.log_time()).unwrap();
            let stage = update.stage;
            let wanted = update.wanted;
            let wants = desired.instances();
            let counts = format!("{updated} of {wants}, {replacing} moving");
            writeln!(text, "{guid}: version {wanted}, {stage:?}, {counts}").unwrap();
            if !waits_for.is_empty() {
                writeln!(text, "  {waits_for}").unwrap();
            }
            if let Some(at) = promoted_at {
                writeln!(text, "  continues at {} s", at.as_secs()).unwrap();
            }
            if let Some(failed) = &update.failed {
                writeln!(text, "  version {} failed: {}", failed.version, failed.reason).unwrap();
            }
            for (number, version) in state.lrps.versions_of(guid) {
                let memory = version.definition.memory_mb;
                let was_complete = version.was_complete;
                let label =
                    if version.label.is_empty() { String::new() } else { format!(" ({})", version.label) };
                writeln!(text, "  version {number}{label}: {memory} MiB, complete {was_complete}").unwrap();
            }
        }
        if text.is_empty() { "no updates\n".to_owned() } else { text }
    }
}

fn report(key: ActualKey, instance: InstanceKey, stops: bool, draw: u128) -> LrpCommand {
    if stops {
        return LrpCommand::Stopped { key, instance, draw };
    }
    LrpCommand::Running { key, net: net(instance, 61_000), instance }
}
