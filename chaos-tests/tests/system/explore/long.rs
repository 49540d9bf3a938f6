//! Replays the shrunk runs in which `boss-chaos explore` has found faults.

use boss_base::skip;
use boss_chaos_tests::{
    explore::{self, Plan, Step},
    run_dir,
};

fn replay(name: &str, steps: &str) {
    if let Some(reason) = explore::unsupported_reason() {
        return skip::missing(reason);
    }
    let steps: Vec<Step> = steps.split(',').map(|step| step.parse().expect("a step")).collect();
    let report = run_dir::root().join("reports").join(format!("explore-{name}"));
    let outcome = explore::run(Plan::Replay(&steps), &report).expect("the cluster starts");
    assert!(outcome.fault.is_none(), "{}# logs: {}", outcome.script(), report.display());
    assert_eq!(outcome.steps.len(), steps.len(), "a step was skipped:\n{}", outcome.script());
}

#[test]
fn random_operations_of_more_fixed_seeds_keep_every_guarantee() {
    super::run_seeds(&[2, 3]);
}

#[test]
fn a_stopped_pod_has_its_files_on_a_node_where_it_has_not_run() {
    replay(
        "imported-files",
        "create:0:4535,write:0:1,stop:0:0,move:0:0,copy-from-stopped:0:0,snapshot:0:0,move:0:0,start:0:0,\
         hibernate-to-bucket:0:0,stop:0:0,snapshot:0:1,run-from-snapshot:1:0",
    );
}

#[test]
fn a_node_that_has_rebooted_since_the_backup_joins_the_restored_cluster() {
    replay("rebooted-node", "create:0:4535,backup:0:0,reboot:0:0,restore-cluster:0:0,create:1:0");
}

#[test]
fn a_node_that_was_deleted_since_the_backup_joins_the_restored_cluster() {
    replay("deleted-node", "create:0:4535,backup:0:0,lose-node:0:2593,restore-cluster:0:0");
}

#[test]
fn a_wake_waits_for_a_claim_that_awaits_recovery() {
    replay("held-claim", "create:0:7721,hibernate:0:0,backup:0:0,restore-cluster:0:0,wake:0:0");
}

#[test]
fn a_claim_that_is_deleted_while_it_awaits_recovery_still_serves_its_pod() {
    replay(
        "deleted-held-claim",
        "create:0:7721,hibernate:0:0,backup:0:0,restore-cluster:0:0,delete-claim-in-use:0:55999",
    );
}

#[test]
fn a_new_webhook_does_not_keep_a_pod_from_being_restored() {
    replay(
        "new-webhook",
        "create:0:4535,snapshot-with-memory:0:0,add-webhook:0:2,move:0:0,hibernate-to-bucket:0:0,wake:0:0,restore:0:0",
    );
}

#[test]
fn a_bind_mount_works_behind_an_injected_sidecar() {
    replay("bind-behind-sidecar", "add-webhook:0:40820,docker-bind:0:0");
}

#[test]
fn a_stopped_pod_has_its_files_behind_an_injected_sidecar_after_a_move() {
    replay(
        "files-behind-sidecar",
        "add-webhook:0:40820,create:0:4535,write:0:1,stop:0:0,move:0:0,copy-from-stopped:0:0,\
         snapshot:0:0,move:0:0,start:0:0",
    );
}

#[test]
fn a_sandbox_that_is_newer_than_the_scheduled_backup_is_recovered_from_the_bucket() {
    replay(
        "bucket-alone",
        "create:0:7721,write:0:1,hibernate-to-bucket:0:0,recover-from-bucket:0:0,wake:0:0",
    );
}

#[test]
fn a_schedule_keeps_the_snapshots_of_a_deleted_claim_and_reports_a_quota() {
    replay(
        "schedules",
        "create:0:3,replace-scheduled-claim:0:0,create:0:3,reach-quota:0:0,await-claim-schedule:0:0",
    );
}

#[test]
fn a_stopped_pod_moves_with_its_volume_in_memory() {
    replay(
        "stopped-memory-volume",
        "create:0:55869,fill-memory:0:29441,stop:0:14504,move:0:60056,move:0:0,audit:0:0",
    );
}

#[test]
fn a_prune_keeps_the_image_under_a_sandbox_in_the_bucket() {
    replay(
        "pruned-image",
        "create:0:4535,write:0:1,hibernate-to-bucket:0:0,replace-image:0:0,prune:0:0,wake:0:0,check-usage:0:0",
    );
}

#[test]
fn a_new_fork_starts_again_after_a_power_cut() {
    replay("fork-and-reboot", "create:0:4535,write:0:1,fork:0:33044,reboot:0:21801,audit:0:0");
}

#[test]
fn a_pod_whose_snapshot_was_replaced_stays_on_its_node() {
    replay(
        "replaced-base",
        "create:0:4535,snapshot:0:22930,run-from-snapshot:1:11435,snapshot-with-memory:1:35375,\
         hibernate:1:27582,move:1:15474,wake:1:57329",
    );
}

#[test]
fn a_webhook_changes_a_pod_once_however_often_it_is_forked_and_restored() {
    replay(
        "webhook-once",
        "add-webhook:0:0,create:0:4535,snapshot:0:0,restore:0:0,reset:0:0,fork:0:33044,audit:0:0",
    );
}

#[test]
fn a_new_injector_does_not_change_a_fork_with_memory() {
    replay("injector-and-fork", "build:0:57257,add-webhook:0:54549,fork-with-memory:0:29689");
}

#[test]
fn containers_that_share_a_network_keep_its_address() {
    replay("shared-network", "docker-share-network:0:0,docker-share-network:1:1");
}

#[test]
fn tenants_create_build_and_move_on_a_private_image_that_is_loaded_lazily() {
    replay(
        "tenants",
        "log-in:0:0,create:0:1,docker-run:1:0,build:3:0,docker-bind:0:0,move:0:0,\
         write:0:1,stop:0:0,copy-from-stopped:0:0,start:0:0,hibernate-to-bucket:0:0,check-usage:0:0,audit:0:0",
    );
}
