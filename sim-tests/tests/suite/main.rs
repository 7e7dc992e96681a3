//! Tests of whole clusters, and of the simulator itself. They share one binary, because linking the product
//! takes longer than most of them.

mod backups;
mod catches;
mod corpus;
mod damage;
mod determinism;
mod disk;
mod links;
mod liveness;
mod members;
mod mutants;
mod names;
mod scenarios;
mod streams;
mod trials;
mod updates;
mod workers;
