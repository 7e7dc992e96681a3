//! `capstan cluster doctor`: names the problems of a cluster, the facts that show them, and the commands that
//! mend them.

use capstan_client::doctor::{self, Finding};
use serde_json::json;
use tokio::time::sleep;

use super::answers::{self, NodeResponse, statuses_of};
use crate::{
    console::{Console, Shade},
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    text::escape,
};

pub(super) async fn run(options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let now = (console.now)();
    let mut answers = answers::statuses(options).await?;
    let first = doctor::findings(&statuses_of(&answers), now);
    if first.iter().any(|finding| finding.code.may_pass()) {
        sleep(doctor::LASTS_MIN).await;
        answers = answers::statuses(options).await?;
    }
    let statuses = statuses_of(&answers);
    if statuses.is_empty() {
        return Err(answers::nobody());
    }
    let findings = doctor::lasting(&first, doctor::findings(&statuses, now));
    match options.output {
        Output::Json => console.json(&json!({ "findings": findings }))?,
        Output::Table => draw(&findings, statuses.len(), console)?,
    }
    for answer in &answers {
        note_silent(answer, console)?;
    }
    // The findings are the message.
    if findings.is_empty() { Ok(()) } else { Err(Failure::Shown(Exit::Refused)) }
}

fn draw(findings: &[Finding], nodes: usize, console: &mut Console) -> Result<(), Failure> {
    for Finding { code: _, problem, evidence, next } in findings {
        let mark = console.painted(Shade::Bad, "!");
        console.line(format!("{mark} {}", escape::line(problem)))?;
        console.line(format!("  {}", escape::line(evidence)))?;
        let label = console.painted(Shade::Strong, "next:");
        console.line(format!("  {label} {}", escape::line(next)))?;
    }
    let nodes = if nodes == 1 { "1 node".to_owned() } else { format!("{nodes} nodes") };
    match findings.len() {
        0 => console.line(format!("no problem found at {nodes}"))?,
        1 => console.line(format!("1 problem found at {nodes}"))?,
        count => console.line(format!("{count} problems found at {nodes}"))?,
    }
    Ok(())
}

/// Names a node of the cluster that did not answer. Skips addresses without a known node, because the default
/// addresses may have none.
fn note_silent(answer: &NodeResponse, console: &mut Console) -> Result<(), Failure> {
    let NodeResponse { node_id: Some(node), result: Err(error), .. } = answer else { return Ok(()) };
    let reason = answers::reason(error);
    let text = format!("node {node} was not checked, because it did not respond: {reason}");
    Ok(console.note(&escape::line(&text))?)
}
