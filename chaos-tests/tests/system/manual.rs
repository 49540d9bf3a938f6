//! Runs the commands of the manual's pages, in order and as printed, and checks their output. Every
//! page starts from the cluster that the first page creates.

mod links;
mod long;
mod machines;
mod page;
mod readme;

use std::{
    collections::BTreeSet,
    fs,
    io::Write,
    path::{Path, PathBuf},
};

use boss_chaos_tests::{
    net,
    process::Exit,
    requirements,
    run_dir::{self, RunDir},
};

use self::machines::Machines;

/// The page that creates the cluster for all other pages.
const FIRST_PAGE: &str = "get-started/first-cluster";
/// The page that creates its own cluster instead of using the cluster from `FIRST_PAGE`.
const STANDALONE: &str = "operate/cluster-init";
/// Pages for contributors, which are skipped because their commands build Boss or take long.
const CONTRIBUTOR_PAGES: [&str; 4] =
    ["contribute/architecture", "benchmarks", "contributing", "contribute/testing"];

fn docs_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs")
}

fn read_page(name: &str) -> String {
    let path = docs_dir().join(format!("{name}.md"));
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Runs all commands of these pages, in order, on one cluster.
fn run_pages(names: &[&str]) {
    if !requirements::are_met(&[]) {
        return;
    }
    let mut run = RunDir::create().expect("the run directory can be created");
    let result = net::in_new_namespaces(async || {
        let machines = Machines::create(&run).await.expect("root can create machines");
        if names != [STANDALONE] {
            run_page(FIRST_PAGE, &machines).await?;
        }
        for page in names.iter().filter(|name| **name != FIRST_PAGE) {
            run_page(page, &machines).await?;
        }
        Ok(())
    });
    for cluster_directory in ["desk/home/prod", "server-1/etc/boss/cluster"] {
        remove_cgroups(&run, cluster_directory);
    }
    let result: Result<(), String> = result.expect("root can create a network namespace");
    if let Err(result) = result {
        run.keep();
        panic!("{result}\n{}", run.log_tails(15));
    }
}

/// Removes the empty parent cgroups that agents leave behind, which would otherwise accumulate on
/// this host.
fn remove_cgroups(run: &RunDir, cluster_directory: &str) {
    let description = run.path().join("machines").join(cluster_directory).join("cluster.toml");
    let description = fs::read_to_string(description).unwrap_or_default();
    let id = description.lines().find_map(|line| line.strip_prefix("cluster_id = "));
    let Some(id) = id.map(|id| id.trim_matches('"')).filter(|id| !id.is_empty()) else { return };
    run_dir::clean_up(run.path());
    let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let cgroup_root = Path::new("/sys/fs/cgroup");
    for hierarchy in entries(cgroup_root).map(|entry| entry.path()).chain([cgroup_root.to_owned()])
    {
        for cgroup in
            entries(&hierarchy).filter(|entry| entry.file_name().to_string_lossy().contains(id))
        {
            // This fails harmlessly for a cgroup that is not empty.
            fs::remove_dir(cgroup.path()).ok();
        }
    }
}

/// Runs the commands of a page and returns the output of each.
async fn run_page(name: &str, machines: &Machines) -> Result<Vec<String>, String> {
    run_steps(name, &page::steps(&read_page(name)), machines).await
}

async fn run_steps(
    name: &str,
    steps: &[page::Step],
    machines: &Machines,
) -> Result<Vec<String>, String> {
    let mut outputs = Vec::new();
    for step in steps {
        let location = format!("docs/{name}.md:{}: {}# {}", step.line, step.machine, step.command);
        let started = tokio::time::Instant::now();
        // A retry loop ends sooner if it polls more often than a person would.
        let command = step.command.replace("; do sleep 5; done", "; do sleep 1; done");
        let (exit, printed) = machines.run(&page::Step { command, ..step.clone() }).await;
        let elapsed = started.elapsed().as_secs_f32();
        // A closed stderr is no reason to fail the test.
        let _ = writeln!(std::io::stderr(), "{location}\n{printed}({elapsed:.1} s)");
        if exit != Exit::Code(0) {
            return Err(format!("{location}\nexited with {exit:?}:\n{printed}"));
        }
        if let Some(line) = page::first_missing_line(&step.output, &printed) {
            return Err(format!("{location}\ndid not print\n{line}\nbut\n{printed}"));
        }
        outputs.push(printed);
    }
    Ok(outputs)
}

/// A test for each group of pages with commands, and one that fails when such a page is in no group.
macro_rules! pages {
    ($($test:ident: $($page:literal)&+,)+ ; long: $($long_test:ident: $($long_page:literal)&+,)+) => {
        $(
            #[test]
            fn $test() {
                run_pages(&[$($page),+]);
            }
        )+

        mod guides {
            mod long {
                $(
                    #[test]
                    fn $long_test() {
                        crate::manual::run_pages(&[$($long_page),+]);
                    }
                )+
            }
        }

        #[test]
        fn every_page_with_commands_is_tested() {
            let names = links::pages(&docs_dir()).into_iter().filter_map(|path| {
                Some(path.strip_prefix(docs_dir()).ok()?.to_str()?.strip_suffix(".md")?.to_owned())
            });
            let with_commands: BTreeSet<String> = names
                .filter(|name| !CONTRIBUTOR_PAGES.contains(&name.as_str()))
                .filter(|name| !long::PAGES.contains(&name.as_str()))
                .filter(|name| !page::steps(&read_page(name)).is_empty())
                .collect();
            let tested: BTreeSet<String> =
                [$($($page,)+)+ $($($long_page,)+)+].map(str::to_owned).into();
            assert_eq!(with_commands, tested);
        }
    };
}

pages! {
    commands_are_run_and_files_are_used: "sandboxes/commands-and-files",
    binaries_are_installed_and_removed: "get-started/install",
    pods_are_run_and_inspected: "get-started/first-cluster" & "workloads/pods" & "workloads/manifests"
        & "workloads/logs-and-exec" & "workloads/service-accounts" & "workloads/leases"
        & "workloads/custom-resources",
    sandboxes_expire_sleep_and_are_reset: "sandboxes/lifecycle",
    pods_are_saved_rolled_back_and_forked: "sandboxes/snapshots",
    the_registry_is_saved_every_hour_and_restored: "operate/backup-and-restore",
    certificates_are_renewed_revoked_and_replaced: "operate/certificates",
    ; long:
    all_machines_are_created_from_prepared_files: "operate/cluster-init",
    users_get_access_and_permissions: "operate/access-control",
    the_audit_log_is_searched_and_verified: "operate/audit-log",
    machines_are_added_replaced_and_removed: "operate/servers-and-nodes",
    a_cluster_is_upgraded_machine_by_machine: "operations",
    images_are_built: "workloads/builds",
    pods_are_reached_by_name: "workloads/services",
    sandboxes_are_claimed_from_a_pool: "sandboxes/warm-pools",
    policies_and_quotas_are_enforced: "operate/policies" & "operate/usage" & "operate/disk-space" & "sandboxes/history",
    secrets_are_stored_and_resealed: "operate/secrets",
    files_are_stored_copied_and_moved: "workloads/storage",
    claims_are_saved_restored_and_cloned: "workloads/volume-snapshots",
    problems_are_diagnosed: "operate/troubleshooting" & "operate/profiling",
}
