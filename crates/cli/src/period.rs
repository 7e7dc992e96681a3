//! `--since` and `--until` together.

use capstan_client::spin_cycle::UtcTime;

use crate::{
    failure::{Exit, Failure},
    text::when::When,
};

/// Resolves `--until`. Fails if it is before `--since`, because such a period would look like one in which nothing
/// happened.
pub(crate) fn end(
    since: Option<When>,
    until: Option<When>,
    now: UtcTime,
) -> Result<Option<UtcTime>, Failure> {
    let until = until.map(|until| until.from(now));
    if let (Some(since), Some(until)) = (since, until)
        && until < since.from(now)
    {
        let next = "swap them; with ages, --since has the greater one, as in --since 2h --until 1h";
        return Err(Failure::new(Exit::Usage, "--until is before --since", next));
    }
    Ok(until)
}
