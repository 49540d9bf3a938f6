//! Tests the cgroups and settings that are planned for different host layouts.

use super::*;

fn limits() -> Limits {
    Limits {
        cpu_millis_max: Some(500),
        cpu_millis_requested: Some(250),
        memory_bytes_max: Some(1 << 20),
        tasks_max: Some(7),
        ..Limits::default()
    }
}

fn files(groups: &[Cgroup]) -> Vec<String> {
    let file = |group: &Cgroup, (name, value): &(String, String)| {
        format!("{}/{name}={value}", group.dir.display())
    };
    groups
        .iter()
        .flat_map(|group| group.settings.iter().map(move |setting| file(group, setting)))
        .collect()
}

#[test]
fn mounts_and_own_groups_are_found() {
    let mounts = parse_mounts(
        "31 23 0:28 / /sys/fs/cgroup rw - tmpfs tmpfs rw\n\
         34 31 0:31 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory\n\
         35 31 0:32 / /sys/fs/cgroup/unified rw,relatime shared:4 - cgroup2 cgroup2 rw\n",
    );
    assert_eq!(mounts.len(), 2);
    assert_eq!(mounts[0].point, Path::new("/sys/fs/cgroup/memory"));
    assert_eq!((&mounts[1].version, &*mounts[1].options), (&Version::V2, "rw"));
    let own_cgroups = "4:memory:/a/b\n2:cpu,cpuacct:/c\n0::/d\n";
    assert_eq!(own_path(own_cgroups, "memory"), Some("/a/b"));
    assert_eq!(own_path(own_cgroups, "cpu"), Some("/c"));
    assert_eq!(own_path(own_cgroups, ""), Some("/d"));
    assert_eq!(own_path(own_cgroups, "pids"), None);
}

#[test]
fn v1_has_a_cgroup_for_each_controller() {
    let layout = Layout {
        v1: vec![(Controller::Cpu, "/c".into()), (Controller::Memory, "/m".into())],
        ..Layout::default()
    };
    let expected = [
        "/c/s/cpu.cfs_period_us=100000",
        "/c/s/cpu.cfs_quota_us=50000",
        "/c/s/cpu.shares=256",
        "/m/s/memory.limit_in_bytes=1048576",
        "/m/s/memory.memsw.limit_in_bytes=1048576",
    ];
    assert_eq!(files(&layout.plan("s", &limits())), expected);
    assert_eq!(layout.missing(&limits()), [Controller::Pids]);
}

#[test]
fn a_sandbox_without_limits_gets_accounting_cgroups() {
    let dirs = |layout: &Layout, limits: &Limits| -> Vec<String> {
        layout.plan("s", limits).iter().map(|group| group.dir.display().to_string()).collect()
    };
    let v1 = vec![(Controller::Cpu, "/c".into()), (Controller::Memory, "/m".into())];
    let separate_cpuacct = Layout { v1, cpuacct: Some("/a".into()), ..Layout::default() };
    assert_eq!(dirs(&separate_cpuacct, &Limits::default()), ["/c/s", "/m/s", "/a/s"]);
    let shared_cpuacct = Layout { cpuacct: Some("/c".into()), ..separate_cpuacct };
    assert_eq!(dirs(&shared_cpuacct, &Limits::default()), ["/c/s", "/m/s"]);
    assert_eq!(dirs(&shared_cpuacct, &limits()), ["/c/s", "/m/s"]);
    let v2 = Layout { v2: Some(("/u".into(), Controller::ALL.into())), ..Layout::default() };
    assert_eq!(v2.plan("s", &Limits::default())[0].controllers, ["memory", "cpu", "io"]);
}

#[test]
fn v2_has_one_cgroup_for_the_controllers_that_v1_lacks() {
    let layout = Layout {
        v1: vec![(Controller::Cpu, "/c".into())],
        v2: Some(("/u".into(), vec![Controller::Memory, Controller::Pids])),
        ..Layout::default()
    };
    let groups = layout.plan("s", &Limits { cpu_millis_requested: None, ..limits() });
    let expected = [
        "/c/s/cpu.cfs_period_us=100000",
        "/c/s/cpu.cfs_quota_us=50000",
        "/c/s/cpu.shares=512",
        "/u/s/memory.max=1048576",
        "/u/s/memory.swap.max=0",
        "/u/s/pids.max=7",
    ];
    assert_eq!(files(&groups), expected);
    assert_eq!(
        (&*groups[1].join, &*groups[1].controllers),
        ("cgroup.procs", &["memory".to_owned(), "pids".to_owned()][..])
    );
}

#[test]
fn disk_bandwidth_is_limited_for_reads_and_writes_if_the_disk_is_known() {
    let throttled = Limits {
        disk_bytes_per_second_max: Some(70_000),
        disk_operations_per_second_max: Some(50),
        ..Limits::default()
    };
    let disk = Some("8:0".to_owned());
    let v2 = Layout { v2: Some(("/u".into(), vec![Controller::Io])), disk, ..Layout::default() };
    let expected = ["/u/s/io.max=8:0 rbps=70000 wbps=70000", "/u/s/io.max=8:0 riops=50 wiops=50"];
    assert_eq!(files(&v2.plan("s", &throttled)), expected);
    assert_eq!(v2.missing(&throttled), []);
    let v1 = Layout { v1: vec![(Controller::Io, "/b".into())], v2: None, ..v2 };
    assert_eq!(files(&v1.plan("s", &throttled))[3], "/b/s/blkio.throttle.write_iops_device=8:0 50");
    let without_disk = Layout { disk: None, ..v1 };
    assert_eq!(without_disk.plan("s", &throttled), []);
    assert_eq!(without_disk.missing(&throttled), [Controller::Io]);
}

#[test]
fn a_v2_cgroup_enables_controllers_in_its_ancestors_and_the_last_one_removes_its_parent() {
    let top = tempfile::tempdir().unwrap();
    let layout = Layout {
        v2: Some((top.path().join("node"), vec![Controller::Memory])),
        ..Layout::default()
    };
    let [first, last] = ["a", "b"].map(|sandbox| layout.plan(sandbox, &limits()).remove(0));
    create(&first).unwrap();
    let read = |file: &str| fs::read_to_string(top.path().join(file)).unwrap();
    let written =
        ["cgroup.subtree_control", "node/cgroup.subtree_control", "node/a/memory.max"].map(read);
    assert_eq!(written, ["+memory", "+memory", "1048576"]);
    create(&last).unwrap();
    // In a real cgroup, the kernel removes these files with the directory.
    for file in ["node/a/memory.max", "node/b/memory.max", "node/cgroup.subtree_control"] {
        fs::remove_file(top.path().join(file)).unwrap();
    }
    remove(&first).unwrap();
    assert!(last.dir.exists());
    remove(&last).unwrap();
    assert!(top.path().exists() && !top.path().join("node").exists());
}

#[test]
fn a_cgroup_stored_by_an_earlier_build_is_still_read() {
    let group: Cgroup =
        serde_json::from_str(r#"{"dir":"/m/s","join":"tasks","settings":[["pids.max","7"]]}"#)
            .unwrap();
    assert_eq!((&*group.dir, group.controllers.len()), (Path::new("/m/s"), 0));
}

#[test]
fn a_host_without_cgroups_plans_none_and_reports_the_missing_controllers() {
    assert!(Layout::default().plan("s", &limits()).is_empty());
    assert_eq!(Layout::default().missing(&limits()), Controller::ALL[..3]);
}

#[test]
fn a_delegated_cgroup_has_all_controllers_and_is_joined_through_its_child() {
    let top = tempfile::tempdir().unwrap();
    let controllers = vec![Controller::Memory, Controller::Pids];
    let layout = Layout { v2: Some((top.path().to_owned(), controllers)), ..Layout::default() };
    let limited = Limits { tasks_max: Some(7), ..Limits::default() };
    assert_eq!(files(&layout.plan_delegated("s", &limited)), files(&layout.plan("s", &limited)));
    let [group] = &layout.plan_delegated("s", &Limits::default())[..] else { panic!("one group") };
    assert_eq!(group.controllers, ["memory", "pids"]);
    for (name, members) in [("docker", ""), ("docker/inner", "9\n"), ("init", "7\n")] {
        fs::create_dir_all(group.dir.join(name)).unwrap();
        fs::write(group.dir.join(name).join("cgroup.procs"), members).unwrap();
    }
    assert_eq!(group.join_file(), group.dir.join("cgroup.procs"));
    fs::write(group.dir.join("cgroup.subtree_control"), "memory\n").unwrap();
    assert_eq!(group.join_file(), group.dir.join("init/cgroup.procs"));
}

#[test]
fn a_sandbox_without_a_cpu_request_has_the_lowest_weight() {
    let v1 = Layout { v1: vec![(Controller::Cpu, "/c".into())], ..Layout::default() };
    let v2 = Layout { v2: Some(("/u".into(), vec![Controller::Cpu])), ..Layout::default() };
    assert_eq!(files(&v1.plan("s", &Limits::default())), ["/c/s/cpu.shares=2"]);
    assert_eq!(files(&v2.plan("s", &Limits::default())), ["/u/s/cpu.weight=1"]);
    assert_eq!(Layout::default().missing(&Limits::default()), []);
}
