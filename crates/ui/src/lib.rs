//! The pages of the web UI, as pure functions from wire types to HTML. This crate knows neither HTTP nor the
//! state: `capstan-api` reads the data, and serves the pages.
//!
//! * [`page`]: a page and its blocks
//! * [`changes`]: the difference between two versions of a page, which the open page gets
//! * [`document`]: the whole HTML document around a page
//! * [`assets`]: the script and the style sheet
//! * [`parts`]: what all pages use: times, states, buttons, problems, outputs
//! * [`pages`]: the screens

pub mod assets;
pub mod changes;
pub mod document;
mod layout;
pub mod page;
pub mod pages;
pub mod parts;
