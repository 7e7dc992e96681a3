//! A progress bar for commands that wait.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::console::Console;

/// A bar that counts `things`, after a message. `None` if standard error is not a terminal.
pub(crate) fn bar(console: &Console, things: &str) -> Option<ProgressBar> {
    if !console.terminal.err {
        return None;
    }
    let template = format!("{{msg:10}} {{wide_bar:.cyan/blue}} {{pos}} of {{len}} {things}  {{elapsed}}");
    let style = ProgressStyle::with_template(&template).expect("the template is made of constants");
    let bar = ProgressBar::with_draw_target(Some(0), ProgressDrawTarget::stderr()).with_style(style);
    bar.enable_steady_tick(Duration::from_millis(250));
    Some(bar)
}
