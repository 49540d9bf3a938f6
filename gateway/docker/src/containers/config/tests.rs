//! Table tests of the translation from Docker's create request to a pod.

use super::*;

#[test]
fn a_new_entrypoint_discards_the_command_of_the_image() {
    let image = json!({ "Entrypoint": ["entry"], "Cmd": ["default"] });
    for (mut config, expected) in [
        (json!({}), "entry default"),
        (json!({ "Cmd": "own" }), "entry own"),
        (json!({ "Entrypoint": ["other"] }), "other"),
        (json!({ "Entrypoint": [] }), "default"),
        (json!({ "Entrypoint": [""], "Cmd": ["own"] }), "own"),
    ] {
        normalize(&mut config).unwrap();
        merge(&mut config, &image);
        assert_eq!(command(&config).join(" "), expected);
    }
}

#[test]
fn an_unknown_host_option_is_refused_only_if_it_is_set() {
    normalize(&mut json!({ "HostConfig": { "Future": 0, "MemorySwappiness": -1 } })).unwrap();
    let error = normalize(&mut json!({ "HostConfig": { "Future": 1 } })).unwrap_err();
    assert!(error.message.contains("HostConfig.Future"), "{error}");
}

/// Translates a request, given as the entries of a YAML map, for an image with a command and a variable.
fn translate(entries: &str) -> Result<(v1::PodSpec, Vec<&'static str>)> {
    let image = json!({ "Cmd": ["sh"], "Env": ["LANG=C"] });
    let mut config = yaml(&format!("{{{entries}}}"));
    normalize(&mut config)?;
    merge(&mut config, &image);
    pod_spec(&config, &image)
}

fn host(entries: &str) -> String {
    format!("HostConfig: {{{entries}}}")
}

fn yaml(text: &str) -> Value {
    boss_proto::manifest::value_from_yaml(text).unwrap()
}

/// Asserts that the options set these fields of the object at `pointer` in the spec, and change nothing else.
#[track_caller]
fn assert_sets(options: &str, pointer: &str, fields: &str) {
    let mut expected = json!(translate("").unwrap().0);
    let object = expected.pointer_mut(pointer).unwrap().as_object_mut().unwrap();
    object.append(yaml(&format!("{{{fields}}}")).as_object_mut().unwrap());
    let expected: v1::PodSpec = serde_json::from_value(expected).unwrap();
    assert_eq!(json!(translate(options).unwrap().0), json!(expected), "{options}");
}

const CONTAINER: &str = "/containers/0";

#[test]
fn process_options_become_fields_of_the_container() {
    for (options, fields) in [
        ("Cmd: [echo, $(date), $HOME]", "command: [echo, $$(date), $HOME]"),
        ("Env: [A=first, A=b=c, LANG=C, UNSET]", "env: [{name: A, value: b=c}]"),
        ("Env: [LANG=de]", "env: [{name: LANG, value: de}]"),
        ("User: '0'", "securityContext: {runAsUser: 0}"),
        ("User: '7:8'", "securityContext: {runAsUser: 7, runAsGroup: 8}"),
        ("User: '7:staff'", "securityContext: {runAsUserName: '7:staff'}"),
        ("WorkingDir: /app, Tty: true", "workingDir: /app, tty: true"),
        ("OpenStdin: true, StdinOnce: true", "stdin: true, stdinOnce: true"),
        ("StdinOnce: true", ""),
        ("HostConfig: {Init: true}", "init: true"),
        (
            "HostConfig: {Ulimits: [{Name: core, Soft: 5, Hard: -1}]}",
            "rlimits: [{type: core, soft: 5, hard: '18446744073709551615'}]",
        ),
        ("Healthcheck: {Test: [NONE]}", ""),
        (
            "Healthcheck: {Test: [CMD-SHELL, check], Interval: 1500000000, Retries: 4}",
            "readinessProbe: {exec: {command: [/bin/sh, -c, check]}, periodSeconds: 2, \
             timeoutSeconds: 30, failureThreshold: 4, startPeriodSeconds: 2}",
        ),
    ] {
        assert_sets(options, CONTAINER, fields);
    }
}

#[test]
fn limits_get_small_requests_that_never_exceed_them() {
    for (options, resources) in [
        ("NanoCpus: 1500000000", "requests: {cpu: 10m}, limits: {cpu: 1500m}"),
        ("NanoCpus: 1", "requests: {cpu: 1m}, limits: {cpu: 1m}"),
        ("CpuQuota: 50000, CpuPeriod: 0", "requests: {cpu: 10m}, limits: {cpu: 500m}"),
        ("CpuQuota: 50000, CpuPeriod: 25000", "requests: {cpu: 10m}, limits: {cpu: 2000m}"),
        ("CpuQuota: -1, CpuShares: 512", "requests: {cpu: 500m}"),
        ("CpuQuota: 20000, CpuShares: 512", "requests: {cpu: 200m}, limits: {cpu: 200m}"),
        ("Memory: 100000000", "requests: {memory: '33554432'}, limits: {memory: '100000000'}"),
        ("MemoryReservation: 5000", "requests: {memory: '5000'}"),
        ("StorageOpt: {size: 2gb}", "limits: {disk: 2Gi}"),
        ("DeviceRequests: [{Count: 2}]", "limits: {gpu: '2'}"),
    ] {
        assert_sets(&host(options), CONTAINER, &format!("resources: {{{resources}}}"));
    }
}

#[test]
fn security_options_become_the_security_context() {
    for (options, context) in [
        ("Privileged: true", "privileged: true"),
        ("ReadonlyRootfs: true", "readOnlyRootFilesystem: true"),
        ("CapAdd: [cap_kill], CapDrop: [all]", "capabilities: {add: [KILL], drop: [ALL]}"),
        ("SecurityOpt: [no-new-privileges]", "allowPrivilegeEscalation: false"),
        ("SecurityOpt: ['no-new-privileges:false']", "allowPrivilegeEscalation: true"),
        ("SecurityOpt: [seccomp=unconfined]", "seccompProfile: {type: Unconfined}"),
    ] {
        assert_sets(&host(options), CONTAINER, &format!("securityContext: {{{context}}}"));
    }
}

#[test]
fn other_host_options_become_fields_of_the_pod() {
    for (options, fields) in [
        ("RestartPolicy: {Name: 'no'}", "restartPolicy: Never"),
        ("RestartPolicy: {Name: unless-stopped}", "restartPolicy: Always"),
        (
            "RestartPolicy: {Name: on-failure, MaximumRetryCount: 3}",
            "restartPolicy: OnFailure, restartLimit: 3",
        ),
        ("AutoRemove: true", "ttlSecondsAfterFinished: 300"),
        ("Runtime: gvisor", "runtimeClassName: gvisor"),
        ("PidMode: host", "hostPID: true"),
        ("GroupAdd: ['44']", "securityContext: {supplementalGroups: [44]}"),
        ("Sysctls: {net.a: '1'}", "securityContext: {sysctls: [{name: net.a, value: '1'}]}"),
        (
            "Devices: [{PathOnHost: /dev/kvm, PathInContainer: /dev/kvm, CgroupPermissions: rwm}]",
            "security: {hostDevices: [/dev/kvm]}",
        ),
        ("SecurityOpt: [apparmor=unconfined, label=disable], IpcMode: private, PidsLimit: -1", ""),
    ] {
        assert_sets(&host(options), "", fields);
    }
}

#[test]
fn an_option_without_a_translation_is_refused_by_name() {
    for (name, value) in [
        ("RestartPolicy", "{Name: sometimes}"),
        ("RestartPolicy", "{Name: always}, AutoRemove: true"),
        ("LogConfig", "{Type: syslog}"),
        ("LogConfig", "{Config: {tag: a}}"),
        ("StorageOpt", "{inodes: '5'}"),
        ("PidMode", "'container:other'"),
        ("IpcMode", "host"),
        ("GroupAdd", "[video]"),
        ("Devices", "[{PathOnHost: /dev/a, PathInContainer: /dev/b, CgroupPermissions: rwm}]"),
        ("DeviceRequests", "[{Count: -1}]"),
        ("SecurityOpt", "[apparmor=custom]"),
        ("MaskedPaths", "[]"),
        ("Memory", "-1"),
    ] {
        let error = translate(&host(&format!("{name}: {value}"))).unwrap_err();
        assert!(error.message.contains(name), "{name}: {error}");
    }
}

#[test]
fn bounds_that_the_node_replaces_cause_a_warning() {
    for (options, warnings) in [
        ("Memory: 100, MemorySwap: 100", 0),
        ("Memory: 100, MemorySwap: -1", 1),
        ("MemorySwap: -1", 0),
        ("LogConfig: {Config: {max-size: 1m}}", 1),
    ] {
        assert_eq!(translate(&host(options)).unwrap().1.len(), warnings, "{options}");
    }
}
