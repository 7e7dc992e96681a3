//! Generates deployments, rollbacks and interruptions of one compose stack. Real nodes (`real/releases.rs`) and the
//! simulator run them, and check these rules:
//!
//! * A rollback to a release gives what the `up` of that release gave, apart from tasks.
//! * A volume never has two writers.
//! * Nothing ends a start before its deadline, except a command that supersedes its release.
//! * A release ends without its caller, and runs each task at most once. With `--atomic` it leaves no mixed stack.

mod file;

use std::time::Duration;

pub use self::file::{Program, Service, StackFile};
use crate::Dice;

/// One command of a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    Up(UpFlags, Option<Interruption>),
    /// With `--yes`. The engine takes the number modulo that of the good releases, counted from the newest.
    Rollback(usize, Option<Interruption>),
    /// `capstan lrp scale` of the service `web`.
    Scale(u32),
    Restart,
    Stop,
    Down,
}

/// The flags of a generated `up`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UpFlags {
    pub atomic: bool,
    pub remove_orphans: bool,
    pub yes: bool,
}

/// What happens to the caller of a command, and when.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Interruption {
    /// SIGTERM, as when CI cancels a job.
    Signal(Duration),
    /// SIGKILL, or the loss of its machine.
    Vanishes(Duration),
    /// A short `--wait-max`.
    GivesUp(Duration),
}

/// An endless sequence of edits and commands.
pub struct Generator {
    dice: Dice,
    file: StackFile,
    is_first: bool,
}

impl Generator {
    pub fn new(seed: u64) -> Self {
        Self { dice: Dice::new(seed), file: StackFile::first(), is_first: true }
    }

    /// The next command, and the compose file at that time. The first one deploys a working stack.
    pub fn next_command(&mut self) -> (StackFile, Command) {
        if std::mem::take(&mut self.is_first) {
            return (self.file.clone(), Command::Up(UpFlags::default(), None));
        }
        let command = match self.dice.below(20) {
            0..=10 => Command::Up(self.flags(), self.interruption()),
            11..=15 => Command::Rollback(self.dice.pick(&[0, 1, 1, 1, 2]), self.interruption()),
            16 => Command::Scale(self.dice.pick(&[2, 3])),
            17 => Command::Restart,
            18 => Command::Stop,
            _ => Command::Down,
        };
        if matches!(command, Command::Up(..)) {
            self.file.edit(&mut self.dice);
        }
        (self.file.clone(), command)
    }

    fn flags(&mut self) -> UpFlags {
        UpFlags {
            atomic: self.dice.below(2) == 0,
            remove_orphans: self.dice.below(2) == 0,
            yes: self.dice.below(4) > 0,
        }
    }

    fn interruption(&mut self) -> Option<Interruption> {
        let after = Duration::from_millis(100 + self.dice.below(4_000) as u64);
        match self.dice.below(7) {
            0 => Some(Interruption::Signal(after)),
            1 => Some(Interruption::Vanishes(after)),
            2 => Some(Interruption::GivesUp(after)),
            _ => None,
        }
    }
}
