//! The calls about the backups in a repository.

use capstan_model::{
    auth::{
        Operation::{Administer, Read, WriteLrps},
        projects::ObjectKind,
    },
    backups::method::POLICY_BYTES_MAX,
};
use capstan_types::cluster::{
    BackupCatalog, BackupJob, BackupJobStart, BackupOverview, BackupPolicy, BackupRepository, BackupSetup,
    RestorePlan, RestoreRequest, VolumeCoverageList,
};

use super::{Content::Empty, ProjectAccess, Route, delete, get, json, parameters::BACKUP_SUBJECT, post, put};
use crate::{cluster::backups, context::auth::permission::Permission::Granted};

const REPOSITORY: &str = "/cluster/v1/backups/repository";
const JOB: &str = "/cluster/v1/backups/jobs/{job}";
const POLICY: &str = "/cluster/v1/volumes/{volume}/backup";
const SMALL_BYTES: usize = 2 * 1024;
const SETUP_BYTES: usize = 32 * 1024;

pub(super) const ROUTES: &[Route] = &[
    get(
        "list_backups",
        "/cluster/v1/backups",
        Granted(Read),
        "List what gets backups, each with its newest one and its problem",
    )
    .counted_as("backups")
    .reads()
    .responses(&[(200, json::<BackupOverview>())])
    .scoped(ProjectAccess::Filtered)
    .by(serve!(|api, call| backups::overview(api, call.head).await)),
    put(
        "enable_backups",
        REPOSITORY,
        Granted(Administer),
        "Open or create the repository of backups, and enable them",
    )
    .counted_as("backups")
    .writes()
    .takes(json::<BackupSetup>(), SETUP_BYTES)
    .responses(&[(200, json::<BackupRepository>())])
    .refuses(&[409])
    .by(serve!(|api, call| backups::repository::enable(api, call.head, &call.body).await)),
    delete("disable_backups", REPOSITORY, Granted(Administer), "Stop new backups; restores keep working")
        .counted_as("backups")
        .writes()
        .responses(&[(204, Empty)])
        .refuses(&[409])
        .by(serve!(|api, call| backups::repository::disable(api, call.head).await)),
    get(
        "list_backups_of_subject",
        "/cluster/v1/backups/catalog",
        Granted(Read),
        "List the backups of the cluster, a stack or a volume",
    )
    .counted_as("backups")
    .reads()
    .with(&[BACKUP_SUBJECT])
    .responses(&[(200, json::<BackupCatalog>())])
    .scoped(ProjectAccess::Filtered)
    .by(serve!(|api, call| backups::catalog(api, call.head).await)),
    delete(
        "delete_backup",
        "/cluster/v1/backups/catalog/{backup}",
        Granted(Administer),
        "Let a backup expire; the next prune deletes its data",
    )
    .counted_as("backups")
    .writes()
    .responses(&[(204, Empty)])
    .refuses(&[409])
    .by(serve!(|api, call| backups::delete(api, call.head, call.params[0]).await)),
    get(
        "list_backup_methods",
        "/cluster/v1/backups/volumes",
        Granted(Read),
        "List how the next backup takes each volume",
    )
    .counted_as("backups")
    .reads()
    .with(&[BACKUP_SUBJECT])
    .responses(&[(200, json::<VolumeCoverageList>())])
    .scoped(ProjectAccess::Filtered)
    .by(serve!(|api, call| backups::volumes::coverage(api, call.head).await)),
    get("get_backup_policy", POLICY, Granted(Read), "Show the backup method that was chosen for a volume")
        .counted_as("backups")
        .reads()
        .responses(&[(200, json::<BackupPolicy>())])
        .scoped(ProjectAccess::Path(ObjectKind::Volume))
        .by(serve!(|api, call| backups::volumes::policy(api, call.head, call.params[0]).await)),
    put("set_backup_policy", POLICY, Granted(WriteLrps), "Choose how backups take a volume")
        .counted_as("backups")
        .writes()
        .takes(json::<BackupPolicy>(), 2 * POLICY_BYTES_MAX)
        .responses(&[(204, Empty)])
        .scoped(ProjectAccess::Path(ObjectKind::Volume))
        .by(serve!(
            |api, call| backups::volumes::set_policy(api, call.head, call.params[0], &call.body).await
        )),
    post(
        "start_backup_job",
        "/cluster/v1/backups/jobs",
        Granted(WriteLrps),
        "Start a backup, a check, a scan or a prune; for the cluster it needs an admin role",
    )
    .counted_as("backups")
    .writes()
    .takes(json::<BackupJobStart>(), SMALL_BYTES)
    .responses(&[(202, json::<BackupJob>())])
    .refuses(&[404, 409])
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| backups::start(api, call.head, &call.body).await)),
    get(
        "get_backup_job",
        JOB,
        Granted(Read),
        "Show a job of the backups, with its progress and the end of its log",
    )
    .counted_as("backups")
    .reads()
    .responses(&[(200, json::<BackupJob>())])
    .scoped(ProjectAccess::Filtered)
    .by(serve!(|api, call| backups::job(api, call.head, call.params[0]).await)),
    delete("cancel_backup_job", JOB, Granted(WriteLrps), "Cancel a job of the backups")
        .counted_as("backups")
        .writes()
        .responses(&[(204, Empty)])
        .refuses(&[409])
        .scoped(ProjectAccess::Checked)
        .by(serve!(|api, call| backups::cancel(api, call.head, call.params[0]).await)),
    post(
        "plan_restore",
        "/cluster/v1/backups/restore-plans",
        Granted(WriteLrps),
        "Show what a restore would do; also needs lrps:exec",
    )
    .counted_as("backups")
    .takes(json::<RestoreRequest>(), SMALL_BYTES)
    .responses(&[(200, json::<RestorePlan>())])
    .refuses(&[404, 409, 503])
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| backups::plan_restore(api, call.head, &call.body).await)),
    post(
        "start_restore",
        "/cluster/v1/backups/restores",
        Granted(WriteLrps),
        "Restore a stack, a volume or the lost images; also needs lrps:exec",
    )
    .counted_as("backups")
    .writes()
    .takes(json::<RestoreRequest>(), SMALL_BYTES)
    .responses(&[(202, json::<BackupJob>())])
    .refuses(&[404, 409])
    .scoped(ProjectAccess::Checked)
    .by(serve!(|api, call| backups::restore(api, call.head, &call.body).await)),
];
