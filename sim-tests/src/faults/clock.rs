//! Wall clocks that are wrong, and monotonic clocks that run too fast or too slow.

use std::time::Duration;

use rand::RngExt;
use serde::{Deserialize, Serialize};
use strum::{EnumMessage, IntoStaticStr};

use super::{Draw, Fault, Kind, Strike, Target};
use crate::world::RIGHT;

/// In milliseconds.
const HOUR_MS: i64 = 3_600_000;
const YEAR_MS: i64 = 365 * 24 * HOUR_MS;
/// The rates that leases allow for (`Timing::check`), and all rates, in thousandths.
pub(crate) const ALLOWED_RATES: (u32, u32) = (910, 1_090);
const ANY: (u32, u32) = (500, 2_000);
/// A clock runs at another rate for this much longer than the fault lasts, so that a lease and the loss of a
/// node fit in.
const RUNS_LONGER: Duration = Duration::from_secs(25);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, EnumMessage, IntoStaticStr)]
#[strum(prefix = "fault: ", serialize_all = "kebab-case")]
pub enum ClockFault {
    /// The wall clock of a node is wrong by this many milliseconds.
    WallOff(Target, i64),
    /// The monotonic clock of a machine runs at this rate, in thousandths. Leases allow for it.
    Drift(Target, u32),
    /// The monotonic clock of a machine runs at this rate, in thousandths. Leases need not hold.
    WildDrift(Target, u32),
    /// The wall clocks of all machines are ahead by this many milliseconds until the healing, as if that time had passed.
    Leap(i64),
}

pub(super) const KINDS: &[Kind] = &[
    Kind::new(|draw| {
        let target = draw.target();
        let most_ms = if draw.rng.random_bool(0.7) { HOUR_MS } else { YEAR_MS };
        Fault::Clock(ClockFault::WallOff(target, draw.rng.random_range(-most_ms..most_ms)))
    }),
    Kind::new(|draw| Fault::Clock(ClockFault::Drift(draw.target(), rate(draw, ALLOWED_RATES)))),
    Kind::new(|draw| Fault::Clock(ClockFault::WildDrift(draw.target(), rate(draw, ANY)))),
];

/// From a minute to a month, so that the settings with hours and days take effect.
pub(super) const LEAP_KINDS: &[Kind] =
    &[Kind::new(|draw| Fault::Clock(ClockFault::Leap(draw.log_uniform(6e4, 3e9) as i64)))];

fn rate(draw: &mut Draw, (least, most): (u32, u32)) -> u32 {
    draw.rng.random_range(least..=most)
}

impl ClockFault {
    pub(super) async fn carry_out(self, strike: Strike) {
        let machines = &strike.world.machines;
        match self {
            Self::WallOff(target, ms) => {
                let node = strike.resolve(target);
                machines.set_clock(node, ms);
                tokio::time::sleep(strike.lasts).await;
                machines.set_clock(node, 0);
            }
            Self::Leap(ms) => {
                for node in machines.all() {
                    machines.set_clock(node, ms);
                }
            }
            Self::Drift(target, rate) | Self::WildDrift(target, rate) => strike.drift(target, rate).await,
        }
    }
}

impl Strike {
    /// Runs a node's clock at `rate` thousandths of real time, for longer than the fault lasts, so that a lease can
    /// expire meanwhile.
    async fn drift(&self, target: Target, rate: u32) {
        let node = self.resolve(target);
        self.world.machines.set_clock_rate(node, rate);
        tokio::time::sleep(self.lasts + RUNS_LONGER).await;
        self.world.machines.set_clock_rate(node, RIGHT);
    }
}
