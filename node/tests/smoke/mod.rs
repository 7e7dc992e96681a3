//! The main promises, on real nodes. Each test takes seconds, and needs only the programs of Debian's base system.
//! Other tests with nodes belong in `cluster`.

mod job_output;
mod launcher;
mod leader_killed;
mod readme;
mod reads;
mod receptor;
mod requests;
mod spinc;
