//! What all pages use.
//!
//! The script of the pages reads these attributes. The functions here set most of them.
//!
//! * `data-key="t"`: the key presses this link or button, or goes to this field. Of several with the same
//!   key, it takes that of the focused row, else the first one of the page, else that of the navigation.
//! * `data-copy="TEXT"`: the button copies the text.
//! * `data-at="TIME"`: the element shows the time of day in the reader's zone. It may be a text in an SVG.
//! * `data-method`, `data-path` and others: the button makes a call. Use [`Action`].
//!
//! The keys `j`, `k` and `e` move between the elements directly in one whose id ends in `-rows`, and between
//! problems. `e` stops where the first [`icon`] is [`StatusStyle::Bad`]. `Enter` opens the first link of a row.
//!
//! Fields need an id that stays the same from one version of the page to the next. Otherwise the page stops
//! changing while a user types in one.

mod action;
mod ansi;
mod bar;
mod heading;
mod notice;
mod output;
mod status_style;
mod time;

pub(crate) use self::time::{COUNTED, ms_between};
pub use self::{
    action::{Action, Field},
    ansi::plain,
    bar::bar,
    heading::{Tab, find, head, tabs},
    notice::{command, copy_link, empty, failure, problem},
    output::{OutputLine, coloured, output, output_with_search},
    status_style::{StatusStyle, badge, icon},
    time::{at, clock, counted, duration, since, took, until},
};
