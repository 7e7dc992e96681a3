//! The web UI in a real browser, with a cluster of three real nodes.
//!
//! Each test runs on a phone and on a desktop. `CAPSTAN_SHOTS=FOLDER` writes pictures of all states that the
//! tests reach, in both themes. The tests then write problems of pages to `FOLDER/problems.txt`, and
//! continue. `script/ui-shots` does all of this.

mod album;
mod reader;
mod world;

mod budgets;
mod failed_deploy;
mod keys;
mod lost_nodes;
mod names;
mod requests;
mod screens;
mod sign_in;
mod tabs;
