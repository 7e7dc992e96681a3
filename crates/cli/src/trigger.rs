//! `capstan trigger`: the schedules, webhooks and other triggers that the specs declare.

use capstan_client::{
    Client, ReadOptions,
    cluster::TriggerEntry,
    spin_cycle::UtcTime,
    words::{ago, between, duration},
};

use crate::{
    CallOptions,
    console::Console,
    failure::{Exit, Failure},
    options::Output,
    request,
    text::{
        escape,
        table::{Cell, Table},
    },
};

#[derive(Debug, clap::Subcommand)]
pub enum TriggerCommand {
    /// List triggers with their next and last runs
    Ls,
    /// Show a trigger, with the last deliveries of a webhook
    Show(TriggerArg),
    /// Show the next five times of a schedule
    Next(TriggerArg),
    /// Pause a trigger until you resume it; it stays paused when you push its spec
    Pause(TriggerArg),
    /// Resume a trigger; it does not make up for the runs that it missed
    Resume(TriggerArg),
    /// Start the request of a trigger now
    #[command(after_help = crate::EXIT_CODES)]
    Run {
        #[command(flatten)]
        named: TriggerArg,
        /// Wait until the request ends; the exit code is 0 only if it is complete
        #[arg(short, long)]
        wait: bool,
    },
}

#[derive(Debug, clap::Args)]
pub struct TriggerArg {
    /// REQUEST/NAME, or REQUEST if it has one trigger
    trigger: String,
}

pub(crate) async fn run(
    command: TriggerCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let is_json = options.output == Output::Json;
    let now = (console.now)();
    let trigger = match &command {
        TriggerCommand::Ls => {
            let triggers = client.triggers(ReadOptions::default()).await?.triggers;
            return Ok(match &triggers[..] {
                _ if is_json => console.json(&triggers),
                [] => console.note("no triggers"),
                _ => console.line(table(&triggers, now).render(console)),
            }?);
        }
        TriggerCommand::Show(named) | TriggerCommand::Next(named) => {
            let (request, name) = named.find(&client).await?;
            client.trigger(&request, &name, ReadOptions::default()).await?
        }
        TriggerCommand::Pause(named) | TriggerCommand::Resume(named) => {
            let (request, name) = named.find(&client).await?;
            client.pause_trigger(&request, &name, matches!(command, TriggerCommand::Pause(_))).await?
        }
        TriggerCommand::Run { named, wait } => {
            let (request, name) = named.find(&client).await?;
            let started = client.run_trigger(&request, &name).await?;
            return request::report_started(&client, &started, *wait, options, console).await;
        }
    };

    // Only `show`, `next`, `pause` and `resume` get here, and print the trigger.
    match command {
        _ if is_json => console.json(&trigger)?,
        TriggerCommand::Next(_) if trigger.next.is_empty() => {
            let message = format!(
                "{}/{} has no next time: it is paused, or not a schedule",
                trigger.request, trigger.name
            );
            return Err(Failure::new(Exit::Refused, message, "capstan trigger ls"));
        }
        TriggerCommand::Next(_) => trigger
            .next
            .iter()
            .try_for_each(|due| console.line(format!("{}, {}", due.local, ago(due.at, now))))?,
        _ if trigger.deliveries.is_empty() => console.line(facts(&trigger, now))?,
        _ => console.line(format!(
            "{}\n\n{}",
            facts(&trigger, now),
            deliveries(&trigger, now).render(console)
        ))?,
    }
    Ok(())
}

impl TriggerArg {
    /// Resolves the argument to a request type and a trigger name. A request type alone must have exactly one trigger.
    async fn find(&self, client: &Client) -> Result<(String, String), Failure> {
        if let Some((request, name)) = self.trigger.rsplit_once('/') {
            return Ok((request.to_owned(), name.to_owned()));
        }
        let triggers = client.triggers(ReadOptions::default()).await?.triggers;
        let triggers_of_request: Vec<_> =
            triggers.iter().filter(|trigger| trigger.request == self.trigger).collect();
        match &triggers_of_request[..] {
            [only] => Ok((only.request.clone(), only.name.clone())),
            [] => Err(Failure::new(
                Exit::NotFound,
                format!(
                    "request {} has no triggers, or belongs to a project in which you have no role",
                    self.trigger
                ),
                "capstan trigger ls",
            )),
            _ => Err(Failure::new(
                Exit::Usage,
                format!("request {} has several triggers", self.trigger),
                "name one as REQUEST/NAME",
            )),
        }
    }
}

fn table(triggers: &[TriggerEntry], now: UtcTime) -> Table {
    let mut table = Table::new(&["REQUEST", "TRIGGER", "WHEN", "NEXT", "LAST"]);
    for trigger in triggers {
        let missed = trigger.open_miss().map(|missed| format!("MISSED {}", ago(missed.at, now)));
        let [request, name, when] = [&trigger.request, &trigger.name, &trigger.when].map(Cell::text);
        table.row([
            request,
            name,
            when,
            Cell::maybe(next(trigger, now)),
            Cell::maybe(missed.or_else(|| last(trigger, now))),
        ]);
    }
    table
}

fn deliveries(trigger: &TriggerEntry, now: UtcTime) -> Table {
    let mut table = Table::new(&["DELIVERY", "STATUS", "RESULT"]);
    for delivery in &trigger.deliveries {
        let started = delivery.request_id.as_ref().map(|id| format!("started request {id}"));
        // The server's clock may be ahead, and a delivery must not appear to be in the future.
        let delivered_at = delivery.at.min(now);
        table.row([
            Cell::text(ago(delivered_at, now)),
            Cell::text(delivery.status),
            Cell::maybe(started.or_else(|| delivery.reason.clone())),
        ]);
    }
    table
}

/// Formats the name, the condition, and the next, last and missed runs of a trigger, one per line, if it has them.
fn facts(trigger: &TriggerEntry, now: UtcTime) -> String {
    let last_run =
        trigger.last.as_ref().zip(last(trigger, now)).map(|(run, summary)| format!("{} {summary}", run.id));
    let missed_runs = trigger
        .missed
        .as_ref()
        .map(|missed| format!("{}, {}: {}", missed.count, ago(missed.at, now), missed.reason));
    let facts = [
        ("trigger", Some(format!("{}/{}", trigger.request, trigger.name))),
        ("when", Some(trigger.when.clone())),
        ("next", next(trigger, now)),
        ("last", last_run),
        ("missed", missed_runs),
    ];
    let known =
        facts.into_iter().filter_map(|(name, value)| Some(format!("{name:<10}{}", escape::line(&value?))));
    known.collect::<Vec<_>>().join("\n")
}

fn next(trigger: &TriggerEntry, now: UtcTime) -> Option<String> {
    let paused = trigger.paused.as_ref().map(|pause| format!("paused {}", ago(pause.since.min(now), now)));
    paused.or_else(|| trigger.next.first().map(|due| format!("{}, {}", due.local, ago(due.at, now))))
}

fn last(trigger: &TriggerEntry, now: UtcTime) -> Option<String> {
    let last = trigger.last.as_ref()?;
    let took = last
        .finished_at
        .and_then(|end| between(last.created_at, end))
        .map(|took| format!(", took {}", duration(took)));
    Some(format!("{} {}{}", last.state, ago(last.created_at, now), took.unwrap_or_default()))
}
