//! Compares stored and sent bytes of steps, locks, triggers and secrets with `golden/steps*.txt`.
//!
//! If a line changes, nodes can no longer read old logs and disks. `CAPSTAN_GOLDEN=1` records the file again.

use std::collections::BTreeSet;

use capstan_model::{
    ids::{GuardianId, JobId, TryNo},
    machine::{
        command::{Command, StoredCommand},
        encoding,
        rows::Table,
        versions,
    },
    requests::{
        archive,
        command::{FailUnmatched, PartPlacement, PauseRequest, StopRequest, TryEnd, WaitingTry},
        json::{JsonMap, JsonText},
        placement::adoption::AdoptionCommand,
        steps::Scope,
        triggers::{Cause, TriggerCommand},
    },
    time::Timestamp,
};

use crate::{
    common::incarnation,
    golden_common::{compare, hex},
    steps_world::{World, request},
};

/// Has every action, option and shape.
const STEPS: &str = r#"
args: {v: x}
limit: {max: 1, by: [v]}
priority: 7
workspace: true
where: {kind: [server]}
files: [hook.yaml]
steps:
  a: {run: x, shell: sh, dir: d, env: {E: "-${{ args.v }}"}, secrets: {S: s/a}, secret_files: {f: s/b}}
  b: {each: [1], parallel: 1, if: item == 1, run: [p, "${{ steps.a.o }}"], continue_on_error: true}
  c: {if: steps.a.o == 'o', run: x, lock: {name: l, by: [v], max: 2}, timeout: 1h, idempotent: true,
      retry: {times: 1, wait: 1s, backoff: 2}}
  d:
    if: false
    everywhere: {role: db}
    skip_down: true
    workspace: true
    steps: {e: {approve: y}, f: {sleep: 1s}, g: {http: {url: u, body: [1]}}, h: {request: old}}
finally: {z: x}
"#;

const OTHERS: &str = r#"
sequences:
  old:
    request: true
    args: {static: [{name: url, default: "u/${{ secrets.S }}"}]}
    triggers:
      c: {cron: "* * * * *", zone: Europe/Berlin}
      w: {cron: "@yearly", overlap: wait}
      t: {cron: "@yearly", overlap: together}
      e: {after: request/steps, state: [STOPPED]}
    nodes:
      n: {category: job, type: http-request, args: [{expected: url}], lock: l, secrets: {S: s/a}}
"#;

/// Commands and rows in the order of their first occurrence.
#[derive(Default)]
struct Lines {
    lines: Vec<String>,
    seen: BTreeSet<String>,
}

impl Lines {
    /// Adds the new commands, and the rows of these tables.
    fn add(&mut self, world: &mut World, tables: &[Table]) {
        let commands = std::mem::take(&mut world.commands).into_iter().map(|command| {
            let debug = format!("{command:?}");
            let name: Vec<&str> = debug.split(|c: char| !c.is_alphabetic()).take(2).collect();
            let stored = StoredCommand::V1 { idempotency: None, command };
            let bytes = encoding::encode(&stored);
            assert_eq!(encoding::decode_whole::<StoredCommand>(&bytes).as_ref(), Ok(&stored));
            format!("{} = {}", name.join(" ").trim_end(), hex(&bytes))
        });
        let rows = world.replica.rows.iter().filter_map(|(key, value)| {
            let table = Table::of(key).filter(|table| tables.contains(table))?;
            Some(format!("row {table:?} {} = {}", hex(key), hex(value)))
        });
        self.lines.extend(commands.chain(rows).filter(|line| self.seen.insert(line.clone())));
    }
}

#[test]
fn stored_bytes_of_steps_triggers_and_secrets_are_as_shipped() {
    let mut world = World::new();
    let mut lines = Lines::default();
    world.join(2, 9);
    let files = [("steps.yaml", STEPS), ("old.yaml", OTHERS), ("hook.yaml", "data")];
    let hook = ("w.yaml", "triggers: {h: {webhook: s/a}}\nsteps: {a: {approve: y}}");
    world
        .push(&files.into_iter().chain([hook]).map(|(path, text)| (path.into(), text.into())).collect())
        .unwrap();
    world.commands.retain(|command| matches!(command, Command::Trigger(_)));

    let mut built = world.build("steps", &JsonMap::new()).unwrap();
    built.policy.not_before = Some(world.now());
    world.apply(built.into_command(request(1), "Ann".into())).unwrap();
    world.wait(1);
    for end in [TryEnd::Complete, TryEnd::Failed, TryEnd::Complete] {
        world.prepare_tries();
        let id = world.running().next().unwrap().id;
        world.end(id, end, &[("o".into(), JsonText::string("o"))].into()).unwrap();
    }
    world.prepare_tries();
    let stop = |force| Command::StopRequest(StopRequest { request: request(1), force });
    world.apply(stop(false)).unwrap();
    lines.add(
        &mut world,
        &[Table::Job, Table::Host, Table::Control, Table::Child, Table::FinishedRequest, Table::FinishedJobs],
    );
    world.apply(stop(true)).unwrap();
    let id = world.running().next().unwrap().id;
    world.end(id, TryEnd::Stopped, &JsonMap::new()).unwrap();
    lines.add(&mut world, &[Table::FinishedTerms, Table::Try, Table::PendingTrigger]);

    // The events so far are of known kinds.
    let count = lines.lines.len();
    lines.add(&mut world, &[Table::Event]);
    lines.lines.truncate(count);
    world.wait(150);
    world.fire_due();
    world.fire("w/h", Cause::Webhook, &Scope::default()).unwrap();
    world.fire("w/h", Cause::Caller, &Scope::default()).unwrap();
    for command in [
        TriggerCommand::Pause { trigger: "old/c".into(), by: "Ann".into() },
        TriggerCommand::Resume { trigger: "old/w".into(), next: Some(world.now()) },
    ] {
        world.apply(Command::Trigger(command)).unwrap();
    }
    let trim = archive::trim_requests_to(world.state(), &world.rows(), world.now(), 0).unwrap().unwrap();
    world.apply(Command::TrimRequests(Box::new(trim))).unwrap();
    lines.add(&mut world, &[Table::Triggers, Table::Trigger, Table::Terms]);

    super::secrets::rotate(&mut world);
    lines.add(&mut world, &[Table::Secret, Table::SecretKeys, Table::Event]);
    let request = request(1);
    let job = JobId(*b"0001");
    let jobs = vec![WaitingTry { request, job, after: TryNo(2) }];
    world
        .apply(Command::PlaceParts(vec![PartPlacement {
            request,
            job,
            host: incarnation(2, 1),
            overtakes: false,
        }]))
        .unwrap();
    world.wait(600);
    world.apply(Command::FailUnmatched(FailUnmatched { jobs, since: Timestamp(1) })).unwrap();
    lines.add(&mut world, &[]);
    compare("steps.txt", &(lines.lines.join("\n") + "\n"));
}

#[test]
fn stored_bytes_of_version_5_are_as_shipped() {
    let mut world = World::new();
    let mut lines = Lines::default();
    world.raise(versions::V5);
    world.join(2, 9);
    let files = [
        ("r.yaml", "{timeout: 1m, steps: {a: {if: false, run: x}, b: x}, finally: {z: {approve: y}}}"),
        ("s.yaml", "{triggers: {t: {after: request/r}}, steps: {a: {if: false, run: x}}}"),
        ("w.yaml", "{triggers: {t: {after: request/s}, h: {webhook: s/a}}, steps: {a: {approve: y}}}"),
    ];
    world.push(&files.into_iter().map(|(path, text)| (path.into(), text.into())).collect()).unwrap();
    world.apply(world.build("r", &JsonMap::new()).unwrap().into_command(request(1), "".into())).unwrap();
    world.prepare_tries();
    world.apply(Command::PauseRequest(PauseRequest { request: request(1), by: "".into() })).unwrap();
    lines.add(&mut world, &[Table::Event]);
    lines.lines.clear();

    // The end of a pause, and the reasons of failures.
    let id = world.running().next().unwrap().id;
    world.end(id, TryEnd::Failed, &JsonMap::new()).unwrap();
    lines.add(&mut world, &[Table::Control]);
    for secs in [60, 600] {
        world.wait(secs);
        world.prepare_tries();
    }
    world.commands.clear();
    lines.add(&mut world, &[Table::Event]);

    // A cascade, and the deliveries of a webhook.
    world.fire_due();
    world.commands.clear();
    lines.add(&mut world, &[Table::Terms]);
    world.prepare_tries();
    world.fire("w/h", Cause::Webhook, &Scope::default()).unwrap();
    world.commands.clear();
    let refused =
        TriggerCommand::NoteDelivery { trigger: "w/h".into(), status: 401, reason: "no proof".into() };
    world.apply(Command::Trigger(refused)).unwrap();
    lines.add(&mut world, &[Table::Triggers, Table::Trigger, Table::PendingTrigger]);

    // The ends of kept steps.
    let retry = archive::finished_for_retry(&world.rows(), request(1)).unwrap().unwrap().retry().unwrap();
    world.apply(retry.into_command(request(2), "".into())).unwrap();
    world.prepare_tries();
    world.commands.retain(|command| command.since() == versions::V5);
    lines.add(&mut world, &[]);
    compare("steps_v5.txt", &(lines.lines.join("\n") + "\n"));
}

#[test]
fn stored_bytes_of_titles_limits_and_volumes_are_as_shipped() {
    let mut world = World::new();
    let mut lines = Lines::default();
    world.raise(versions::V5);
    world.join(2, 9);
    let file = "title: t\nworkspace: true\nsteps: {a: {run: x, memory_mb: 64, cpu_millis: 500, volumes: [{name: v, path: d}]}}";
    world.push(&[("r.yaml".into(), file.into())].into()).unwrap();
    world.apply(world.build("r", &JsonMap::new()).unwrap().into_command(request(1), "".into())).unwrap();
    world.commands.retain(|command| command.since() == versions::V5);
    lines.add(&mut world, &[Table::FinishedRequest]);
    compare("resources_v5.txt", &(lines.lines.join("\n") + "\n"));
}

#[test]
fn stored_bytes_of_superseded_requests_are_as_shipped() {
    let mut world = World::new();
    let mut lines = Lines::default();
    world.raise(versions::V6);
    world.join(2, 9);
    let file = "umask: '022'\nlimit: {supersede: running}\nworkspace: true\n\
        steps: {a: {run: x, cache: {'${{ 1 }}': d}, services: {db: {image: i, ports: ['1:2']}}}}";
    world.push(&[("r.yaml".into(), file.into())].into()).unwrap();
    world.commands.clear();
    for number in [1, 2] {
        world
            .apply(world.build("r", &JsonMap::new()).unwrap().into_command(request(number), "".into()))
            .unwrap();
    }
    assert!(world.commands.iter().all(|command| command.since() == versions::V6));
    assert_eq!(
        archive::extras(world.state(), &world.rows(), request(1)).unwrap().control.superseded_by,
        Some(request(2))
    );
    lines.add(&mut world, &[Table::FinishedRequest]);
    compare("steps_v6.txt", &(lines.lines.join("\n") + "\n"));
}

#[test]
fn stored_bytes_of_adoptions_are_as_shipped() {
    let mut world = World::new();
    let mut lines = Lines::default();
    let incarnation = incarnation(2, 1);
    world.raise(versions::V5);
    world.join(2, 9);
    let guardian = Some(GuardianId(incarnation));
    world.apply(Command::Adoption(AdoptionCommand::Adopt { incarnation, guardian })).unwrap();
    world.push(&[("r.yaml".into(), "steps: {a: {run: x, grace: 5m}}".into())].into()).unwrap();
    world.apply(world.build("r", &JsonMap::new()).unwrap().into_command(request(1), "".into())).unwrap();
    world.prepare_tries();
    world.apply(Command::Adoption(AdoptionCommand::Restart { incarnation })).unwrap();
    world.commands.retain(|command| command.since() == versions::V5);
    lines.add(&mut world, &[Table::Node, Table::Host]);
    world.restart(2);
    world.commands.clear();
    let detached = world.state().detached().pop_first().unwrap();
    world.apply(Command::Adoption(AdoptionCommand::Expire(detached))).unwrap();
    lines.add(&mut world, &[]);
    compare("adoption_v5.txt", &(lines.lines.join("\n") + "\n"));
}

#[test]
fn stored_bytes_of_artifacts_are_as_shipped() {
    let mut world = World::new();
    let mut lines = Lines::default();
    world.raise(versions::V5);
    world.join(2, 9);
    let file = "steps: {a: {run: x, artifacts: [d, '!e']}, b: {run: x, inputs: a}}";
    world.push(&[("r.yaml".into(), file.into())].into()).unwrap();
    world.apply(world.build("r", &JsonMap::new()).unwrap().into_command(request(1), "".into())).unwrap();
    world.prepare_tries();
    world.commands.clear();
    let id = world.running().next().unwrap().id;
    world.end(id, TryEnd::Complete, &JsonMap::new()).unwrap();
    assert_eq!(world.commands[0].since(), versions::V5);
    lines.add(&mut world, &[Table::Terms, Table::Job, Table::Try]);
    compare("artifacts_v5.txt", &(lines.lines.join("\n") + "\n"));
}

#[test]
fn stored_bytes_of_offers_and_impaired_machines_are_as_shipped() {
    let mut world = World::new();
    let mut lines = Lines::default();
    world.raise(versions::V5);
    world.join(2, 9);
    let file = "steps: {g: {steps: {a: x, b: [x, '${{ steps.a.stdout }}']}}}";
    world.push(&[("r.yaml".into(), file.into())].into()).unwrap();
    let request = request(1);
    let job = JobId(*b"0001");
    let host = incarnation(2, 1);
    world.apply(Command::SetImpaired { incarnation: host, is_impaired: true }).unwrap();
    world.apply(world.build("r", &JsonMap::new()).unwrap().into_command(request, "".into())).unwrap();
    world.prepare_tries();
    world.apply(Command::PlaceParts(vec![PartPlacement { request, job, host, overtakes: true }])).unwrap();
    world.commands.retain(|command| command.since() == versions::V5);
    lines.add(&mut world, &[Table::Node, Table::Host]);
    compare("placement_v5.txt", &(lines.lines.join("\n") + "\n"));
}

#[test]
fn stored_bytes_of_services_are_as_shipped() {
    let mut world = World::new();
    let mut lines = Lines::default();
    world.raise(versions::V5);
    let file = "steps: {a: {run: x, services: {
        a: {image: a, command: [b], env: {C: d}, ports: [1], health: {http: /}, start_timeout: 1s},
        b: {image: b, health: {command: [c]}}}}}";
    world.push(&[("r.yaml".into(), file.into())].into()).unwrap();
    world.apply(world.build("r", &JsonMap::new()).unwrap().into_command(request(1), "".into())).unwrap();
    world.commands.clear();
    lines.add(&mut world, &[Table::Terms]);
    compare("services_v5.txt", &(lines.lines.join("\n") + "\n"));
}

#[test]
fn stored_bytes_of_the_pipelines_of_projects_are_as_shipped() {
    let mut world = super::projects::world();
    let mut lines = Lines::default();
    world.commands.clear();
    super::projects::push(&mut world, "shop", &[("r.yaml", "steps: {a: {sleep: 1s}}")]);
    super::projects::start(&mut world, "shop-r", 1);
    world.commands.retain(|command| command.since() == versions::V5);
    lines.add(&mut world, &[Table::SpecVersion]);
    compare("project_pipelines_v5.txt", &(lines.lines.join("\n") + "\n"));
}
