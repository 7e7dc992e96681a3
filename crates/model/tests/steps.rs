//! Steps, locks, triggers and secrets. Most tests are the transcripts in `steps_scripts`.

mod cascades;
mod crash_loops;
mod golden;
mod interpreter;
mod large_outputs;
mod locks;
mod parts;
mod pauses;
mod previews;
mod projects;
mod resources;
mod retention;
mod runner;
mod schedules;
mod secrets;
mod titles;
mod values;

#[test]
fn every_script_holds() {
    crate::script_common::run_all::<runner::Runner>("steps_scripts");
}
