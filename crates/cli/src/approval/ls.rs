//! `capstan approval ls`.

use capstan_client::{Client, ReadOptions, cluster::PendingApproval};

use crate::{
    console::Console,
    failure::Failure,
    options::{CallOptions, Output},
    text::{
        escape,
        table::{Cell, Table},
        time,
    },
};

pub(super) async fn run(options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let approvals = all(&options.client()?).await?;
    if options.output == Output::Json {
        return Ok(console.json(&approvals)?);
    }
    let Some(oldest) = approvals.first() else {
        console.note_dim("no job waits for approval")?;
        return Ok(());
    };
    console.line(table(&approvals, console).render(console))?;
    let decide = format!("capstan request approve {} {}, or reject", oldest.request_id, oldest.job_id);
    console.note(&format!("next: {}", escape::line(&decide)))?;
    Ok(())
}

async fn all(client: &Client) -> Result<Vec<PendingApproval>, Failure> {
    let mut approvals = Vec::new();
    let mut after = None::<String>;
    loop {
        let page = client.approvals(after.as_deref(), ReadOptions::default()).await?;
        approvals.extend(page.approvals);
        after = page.next;
        if after.is_none() {
            return Ok(approvals);
        }
    }
}

fn table(approvals: &[PendingApproval], console: &Console) -> Table {
    let now = (console.now)();
    let mut table =
        Table::new(&["ID", "REQUEST", "USER", "JOB", "NAME", "WAITS SINCE", "TIMES OUT", "QUESTION"]);
    for approval in approvals {
        table.row([
            Cell::text(&approval.request_id),
            Cell::text(&approval.request_type),
            Cell::text(&approval.user).or_dash(),
            Cell::text(&approval.job_id),
            Cell::text(&approval.name),
            Cell::text(time::ago(approval.since, now)),
            Cell::maybe(approval.deadline.map(|deadline| time::ago(deadline, now))),
            Cell::text(&approval.message),
        ]);
    }
    table
}
