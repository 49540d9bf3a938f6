//! Upgrades from the stored data of a release, which needs no build of that release.
//!
//! `stored_release/record` creates the archives. Their keys and tokens are throw-away test keys.
//! An archive works for ten years, the lifetime of its CA.

use std::{fs, path::Path};

use boss_chaos_tests::{binaries, bossctl_run::Bossctl, requirements, run_dir::RunDir};
use serde_json::Value;

const DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/stored_release");

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_release_0_5_0_keeps_its_objects_files_and_snapshots() {
    if !requirements::are_met(&[]) {
        return;
    }
    let run = RunDir::create().expect("the run directory can be created");
    let bossctl = binaries::find("bossctl").expect("the binary is built");
    let programs = bossctl.parent().and_then(Path::to_str).expect("the directory is UTF-8");
    let unshare = Bossctl::with_config(run.path(), &run.path().join("config"))
        .with_program("/usr/bin/unshare".into(), Vec::new());
    let check = format!("{DIR}/check");
    let archive = format!("{DIR}/0.5.0.tar.gz");
    unshare.succeed(&["--net", "--mount", "--uts", "bash", &check, &archive, programs]).await;

    let stored = read_objects(&unshare.home().join("stored/objects.json"));
    let upgraded = read_objects(&unshare.home().join("objects.json"));
    assert!(!stored.is_empty());
    for object in stored {
        let uid = &object["metadata"]["uid"];
        let found = upgraded.iter().find(|other| other["metadata"]["uid"] == *uid);
        assert_eq!(found, Some(&object));
    }
}

/// Reads a list of objects, without what controllers change after a restart: statuses, resource
/// versions and the Deployment's pods.
fn read_objects(path: &Path) -> Vec<Value> {
    let text = fs::read_to_string(path).expect("the list was saved");
    let list: Value = serde_json::from_str(&text).expect("the list is JSON");
    let mut objects = list["items"].as_array().expect("the list has items").clone();
    objects.retain(|object| object["kind"] != "Pod" || object["metadata"]["name"] == "box");
    for object in &mut objects {
        object["status"] = Value::Null;
        object["metadata"]["resourceVersion"] = Value::Null;
    }
    objects
}
