//! `bench planner` measures the speed of the auction, for several numbers of cells and of waiting instances.

use std::{path::PathBuf, time::Instant};

use capstan_model::{
    ids::{Incarnation, NodeId},
    placement::auction::{Auction, AuctionWork, Bidder, CellAvailability, Constraints, Item, plan},
    processes::lrp::{
        actual::{ActualKey, ResourceNeeds},
        cell::{Capacity, RootfsProviders, UsedResources},
        guid::Guid,
        tag::ModificationTag,
    },
};
use serde::Serialize;

use crate::report::{render_table, table, write_json};

const ZONES: [&str; 3] = ["z1", "z2", "z3"];
/// Runs of the same auction; the report has the median.
const ROUNDS: usize = 5;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct PlannerArgs {
    /// Numbers of cells, in three zones
    #[arg(long, value_delimiter = ',', default_value = "3,10,100,1000")]
    cells: Vec<u64>,
    /// Numbers of waiting instances
    #[arg(long, value_delimiter = ',', default_value = "1000,10000")]
    instances: Vec<u32>,
    /// Instances of each LRP
    #[arg(long, default_value_t = 10)]
    per_lrp: u32,
    /// Also write the figures to this file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

#[derive(Debug, Serialize)]
struct Planned {
    cells: u64,
    instances: u32,
    ms: f64,
    placements_per_second: f64,
    unplaced: usize,
}

pub(crate) fn run(args: &PlannerArgs) -> anyhow::Result<()> {
    let mut all = Vec::new();
    for &cells in &args.cells {
        for &instances in &args.instances {
            all.push(measure(cells, instances, args.per_lrp.max(1)));
        }
    }
    let mut rows = table(&["cells", "instances", "ms", "placements/s", "unplaced"]);
    for planned in &all {
        rows.add_row([
            planned.cells.to_string(),
            planned.instances.to_string(),
            format!("{:.1}", planned.ms),
            format!("{:.0}", planned.placements_per_second),
            planned.unplaced.to_string(),
        ]);
    }
    println!("{}", render_table(rows));
    write_json(args.json.as_deref(), &all)
}

/// Runs the auction of `instances` waiting instances on `cells` empty cells several times, and returns the median.
fn measure(cells: u64, instances: u32, per_lrp: u32) -> Planned {
    let mut times = Vec::new();
    let mut unplaced = 0;
    for _ in 0..ROUNDS {
        let mut auction = Auction::new((1..=cells).map(|node| bidder(node, cells, instances)));
        let work = (0..instances).map(|number| waiting(number / per_lrp, number % per_lrp)).collect();
        let begun = Instant::now();
        let outcomes = plan(&mut auction, work);
        times.push(begun.elapsed().as_secs_f64());
        unplaced = outcomes.iter().filter(|outcome| outcome.result.is_err()).count();
    }
    times.sort_by(f64::total_cmp);
    let seconds = times[ROUNDS / 2];
    Planned {
        cells,
        instances,
        ms: seconds * 1_000.0,
        placements_per_second: (instances as usize - unplaced) as f64 / seconds,
        unplaced,
    }
}

/// A cell with room for one and a half times its share of the instances.
fn bidder(node: u64, cells: u64, instances: u32) -> Bidder {
    let share = u32::try_from(u64::from(instances) / cells).expect("a share of a u32 fits") + 1;
    // Each instance needs 128 MB of memory and of disk.
    let capacity_mb = share * 192;
    Bidder {
        incarnation: Incarnation { node: NodeId(node), boot: 1, nonce: node },
        zone: ZONES[node as usize % ZONES.len()].into(),
        capacity: Capacity { memory_mb: capacity_mb, disk_mb: capacity_mb, containers: share * 3 / 2 + 1 },
        used: UsedResources::default(),
        rootfs: RootfsProviders { preloaded: vec!["host".into()], schemes: vec![] },
        tasks: 0,
        availability: CellAvailability::Open,
        ports: vec![],
    }
}

fn waiting(lrp: u32, index: u32) -> AuctionWork {
    let guid: Guid = format!("lrp-{lrp}").parse().expect("letters, digits and a hyphen are a valid guid");
    AuctionWork {
        item: Item::Instance { key: ActualKey { guid, index }, tag: ModificationTag { epoch: 1, index: 0 } },
        needs: ResourceNeeds { memory_mb: 128, disk_mb: 128 },
        rootfs: "preloaded:host".into(),
        constraints: Constraints::default(),
    }
}
