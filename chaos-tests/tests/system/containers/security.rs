//! Tests named seccomp profiles and host devices on a cluster.

use std::fs;

use boss_chaos_tests::{bossctl_run::Bossctl, cluster::Spec, requirements, wait};

const NO_MKDIR: &str = r#"{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [
  {"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO", "errnoRet": 31}]}"#;
/// The message for the profile's error number.
const DENIED: &str = "Too many links";
const POD: &str = "apiVersion: boss.dev/v1
kind: Pod
metadata: {name: confined}
spec:
  sandboxClass: container
  security: {hostDevices: [/dev/net/tun]}
  securityContext: {seccompProfile: {type: Localhost, localhostProfile: no-mkdir.json}}
  artifact: {type: ContainerImage, image: localhost/shell}
  containers:
  - {name: root, imagePullPolicy: Never, command: [sleep, '1000']}
  - {name: user, imagePullPolicy: Never, command: [sleep, '1000'], init: false, securityContext: {runAsUser: 1000}}
  - name: replaced
    imagePullPolicy: Never
    command: [sleep, '1000']
    securityContext:
      allowPrivilegeEscalation: false
      seccompProfile: {type: Localhost, localhostProfile: unconfined/no-mkdir.json}
  - {name: default, imagePullPolicy: Never, command: [sleep, '1000'], securityContext: {seccompProfile: {type: RuntimeDefault}}}
";

#[tokio::test(flavor = "multi_thread")]
async fn containers_get_their_seccomp_profiles_and_host_devices_and_no_other_privilege() {
    if !requirements::is_root() {
        return;
    }
    let cluster = super::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let applied = bossctl.run_with_input(&["apply", "-f", "-"], POD).await;
    assert_eq!((applied.code, applied.stderr.as_str()), (0, ""));
    cluster
        .wait_for_pod("confined", "waits for its profile", |pod| {
            let status = format!("{:?}", pod.status);
            wait::holds(status.contains("cannot load the seccomp profile"), status)
        })
        .await;
    let dir = cluster.node_state_dir(0).join("seccomp");
    fs::create_dir_all(dir.join("unconfined")).unwrap();
    for name in ["unconfined/no-mkdir.json", "no-mkdir.json"] {
        fs::write(dir.join(name), NO_MKDIR).unwrap();
    }
    bossctl.succeed(&["wait", "pod/confined", "--for=condition=Ready", "--timeout=2m"]).await;
    // Commands get the profile with which their container has started.
    fs::remove_dir_all(dir).unwrap();

    let sh = async |container: &str, script: &str| {
        bossctl.run(&["exec", "confined", "-c", container, "--", "sh", "-c", script]).await.stdout
    };
    let status = async |container: &str, field: &str| {
        let text = sh(container, "cat /proc/1/status").await;
        let value = text.lines().find_map(|line| line.strip_prefix(field)).unwrap();
        u64::from_str_radix(value.trim(), 16).unwrap()
    };
    let filters = status("default", "Seccomp_filters:").await;
    let capabilities = status("default", "CapPrm:").await;
    for (container, filters, capabilities) in [
        ("root", filters + 1, capabilities),
        ("user", filters + 1, 0),
        ("replaced", filters, capabilities),
    ] {
        let output = sh(container, "busybox mkdir /dev/shm/new 2>&1").await;
        assert!(output.contains(DENIED), "{container}: {output}");
        assert_eq!(status(container, "Seccomp_filters:").await, filters, "{container}");
        assert_eq!(status(container, "CapPrm:").await, capabilities, "{container}");
    }
    assert_eq!(sh("default", "busybox mkdir /new && echo opened </dev/net/tun").await, "opened\n");
}
