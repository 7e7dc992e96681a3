//! The promises of `docs/guides/data-backups.md`. `data_load/` adds them, because they read its repository.

mod backups_are_consistent;
mod catalog_is_kept;
mod restores_are_safe;

use capstan_backup::index::Index;
use capstan_model::{
    backups::{catalog::SnapshotId, job::RepositoryJob},
    machine::state::State,
};
use capstan_testing::backups::MemoryRepositories;

use super::Invariant;

pub(crate) fn all(repositories: &MemoryRepositories) -> Vec<Box<dyn Invariant>> {
    vec![
        Box::new(backups_are_consistent::BackupsAreConsistent(repositories.clone())),
        Box::new(catalog_is_kept::CatalogIsKept(repositories.clone())),
        Box::<restores_are_safe::RestoresAreSafe>::default(),
    ]
}

/// The jobs that have ended between two states.
fn ended<'a>(before: &'a State, after: &'a State) -> impl Iterator<Item = &'a RepositoryJob> {
    before.backups.open_jobs().filter_map(|job| after.backups.job(job.number)).filter(|job| job.has_ended)
}

fn index_of(id: SnapshotId, content: Option<&[u8]>) -> Result<Index, String> {
    let content =
        content.ok_or_else(|| format!("the repository lacks the index of backup {}", id.short()))?;
    Index::decode(content).map_err(|error| error.to_string())
}
