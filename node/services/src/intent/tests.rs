//! Tests of the translation from pods to sandbox specs.

use super::*;

fn node() -> Node<'static> {
    let cpu = "4".into();
    let memory = "8Gi".into();
    let ephemeral_storage = "100Gi".into();
    let list = v1::ResourceList { cpu, memory, ephemeral_storage, ..Default::default() };
    Node { name: "n1", address: "10.0.0.1", allocatable: Amounts::try_from(&list).unwrap() }
}

fn pod(spec: v1::PodSpec) -> v1::Pod {
    let metadata = v1::ObjectMeta {
        namespace: "default".into(),
        name: "web".into(),
        uid: "u".into(),
        generation: 3,
        ..v1::ObjectMeta::default()
    };
    v1::Pod { metadata: Some(metadata), spec: Some(spec), ..v1::Pod::default() }
}

fn id() -> SandboxId {
    SandboxId { uid: "u".into(), attempt: 2 }
}

fn container() -> v1::Container {
    v1::Container {
        name: "main".into(),
        command: vec!["prog".into(), "a".into()],
        ..v1::Container::default()
    }
}

fn pod_with(container: v1::Container) -> v1::Pod {
    pod(v1::PodSpec { containers: vec![container], ..v1::PodSpec::default() })
}

/// Builds the sandbox spec of the pod's first container.
fn first_sandbox(pod: &v1::Pod, failures_before: u32) -> Result<Spec, Refusal> {
    let spec = pod.spec.as_ref().unwrap();
    let container = spec.containers.first().map_or("", |container| &container.name);
    sandbox(pod, Execution { id: id(), container, restarts: 1, failures_before }, node())
}

fn process() -> v1::Provider {
    v1::Provider {
        name: "process".into(),
        healthy: true,
        artifact_types: vec!["Executable".into()],
        network_modes: vec!["host".into()],
        isolation_levels: vec!["sharedHost".into(), "namespaced".into()],
        ..v1::Provider::default()
    }
}

#[test]
fn command_args_and_environment_are_copied() {
    let mut container = container();
    container.args = vec!["b".into()];
    container.env =
        vec![v1::EnvVar { name: "X".into(), value: "1=2".into(), ..v1::EnvVar::default() }];
    container.working_dir = "/srv".into();
    let spec = first_sandbox(&pod_with(container), 4).unwrap();
    assert_eq!((&*spec.program, &*spec.args), ("prog", &["a".to_owned(), "b".to_owned()][..]));
    assert_eq!(
        (spec.generation, spec.failures_before, spec.working_dir.as_deref()),
        (3, 4, Some("/srv"))
    );
    let get =
        |name: &str| spec.env.iter().rfind(|(key, _)| key == name).map(|(_, value)| value.as_str());
    assert_eq!(
        (get("X"), get("BOSS_NODE_NAME"), get("BOSS_POD_NAME")),
        (Some("1=2"), Some("n1"), Some("web"))
    );
    assert!(get("PATH").is_some());
}

#[test]
fn without_a_command_the_artifact_is_the_program() {
    let artifact = |path: &str, uri: &str| v1::PodSpec {
        artifact: Some(v1::Artifact {
            path: path.into(),
            uri: uri.into(),
            ..v1::Artifact::default()
        }),
        ..v1::PodSpec::default()
    };
    assert_eq!(first_sandbox(&pod(artifact("/bin/x", "")), 0).unwrap().program, "/bin/x");
    assert_eq!(first_sandbox(&pod(artifact("", "file:///bin/y")), 0).unwrap().program, "/bin/y");
    assert_eq!(
        first_sandbox(&pod(artifact("", "https://x")), 0).unwrap_err().reason,
        Reason::InvalidSpec
    );
}

#[test]
fn container_limits_override_pod_limits_per_resource() {
    let resources = |cpu: &str, memory: &str| {
        let list = v1::ResourceList {
            cpu: cpu.into(),
            memory: memory.into(),
            ..v1::ResourceList::default()
        };
        Some(v1::Resources { requests: Some(list.clone()), limits: Some(list) })
    };
    let mut spec = v1::PodSpec { resources: resources("2", "1Gi"), ..v1::PodSpec::default() };
    spec.containers = vec![container()];
    let limits_of =
        |spec: &v1::PodSpec| first_sandbox(&pod(spec.clone()), 0).map(|spec| spec.limits);
    assert_eq!(limits_of(&spec).unwrap().cpu_millis_max, Some(2_000));
    spec.containers[0].resources = resources("500m", "");
    let limits = limits_of(&spec).unwrap();
    assert_eq!(
        (limits.cpu_millis_max, limits.cpu_millis_requested, limits.memory_bytes_max),
        (Some(500), Some(500), Some(1 << 30))
    );
    spec.containers[0].resources = resources("lots", "");
    assert!(limits_of(&spec).unwrap_err().message.contains("cpu"));
}

#[test]
fn nul_characters_and_invalid_variable_names_are_rejected() {
    let mut reasons = Vec::new();
    for change in [
        |container: &mut v1::Container| container.command = vec!["a\0b".into()],
        |container: &mut v1::Container| container.args = vec!["\0".into()],
        |container: &mut v1::Container| {
            container.env = vec![v1::EnvVar { name: "A=B".into(), ..v1::EnvVar::default() }]
        },
        |container: &mut v1::Container| {
            container.env = vec![v1::EnvVar { value: "x".into(), ..v1::EnvVar::default() }]
        },
        |container: &mut v1::Container| container.working_dir = "/\0".into(),
    ] {
        let mut container = container();
        change(&mut container);
        reasons.push(first_sandbox(&pod_with(container), 0).unwrap_err().reason);
    }
    assert_eq!(reasons, [Reason::InvalidSpec; 5]);
}

#[test]
fn each_container_gets_its_restart_policy_and_the_ports_of_the_whole_pod() {
    let named = |name: &str, restart_policy: &str| v1::Container {
        name: name.into(),
        image: "debian".into(),
        restart_policy: restart_policy.into(),
        ..container()
    };
    let port = v1::ContainerPort { container_port: 80, host_port: 8_080, ..Default::default() };
    let spec = v1::PodSpec {
        sandbox_class: "container".into(),
        restart_policy: "Always".into(),
        init_containers: vec![named("setup", ""), named("proxy", "Always")],
        containers: vec![v1::Container { ports: vec![port], ..named("web", "") }],
        ..v1::PodSpec::default()
    };
    let pod = pod(spec);
    for (container, policy) in [("setup", "OnFailure"), ("proxy", "Always"), ("web", "Always")] {
        let execution = Execution { id: id(), container, restarts: 1, failures_before: 0 };
        let built = sandbox(&pod, execution, node()).unwrap();
        assert_eq!((&*built.container, &*built.restart_policy), (container, policy));
        let Workload::Container(built) = built.workload else {
            panic!("expected a container workload")
        };
        assert!(built.has_sibling_containers);
        assert_eq!(built.ports[0].host, 8_080);
    }
}

#[test]
fn each_provider_mismatch_has_its_reason() {
    let check = |change: fn(&mut v1::PodSpec, &mut v1::Provider)| {
        let mut spec = v1::PodSpec::default();
        let mut provider = process();
        change(&mut spec, &mut provider);
        check_provider(&spec, &provider).err().map(|refusal| refusal.reason)
    };
    let artifact =
        |kind: &str| Some(v1::Artifact { r#type: kind.into(), ..v1::Artifact::default() });
    assert_eq!(check(|_, _| {}), None);
    assert_eq!(check(|spec, _| spec.isolation = "namespaced".into()), None);
    assert_eq!(
        check(|spec, _| spec.isolation = "kernelIsolated".into()),
        Some(Reason::IsolationMismatch)
    );
    assert_eq!(check(|spec, _| spec.isolation = "cosy".into()), Some(Reason::IsolationMismatch));
    assert_eq!(check(|_, provider| provider.healthy = false), Some(Reason::ProviderUnavailable));
    let network = v1::PodSpec {
        network: Some(v1::Network { mode: "nat".into(), ..Default::default() }),
        ..v1::PodSpec::default()
    };
    assert_eq!(
        check_provider(&network, &process()).unwrap_err().reason,
        Reason::ProviderUnavailable
    );
    let wasm = v1::PodSpec { artifact: artifact("WasmModule"), ..v1::PodSpec::default() };
    assert_eq!(check_provider(&wasm, &process()).unwrap_err().reason, Reason::UnsupportedArtifact);
}

#[test]
fn class_errors_have_stable_reasons() {
    let class_of = |sandbox: &str, runtime: &str| {
        class(&v1::PodSpec {
            sandbox_class: sandbox.into(),
            runtime_class: runtime.into(),
            ..v1::PodSpec::default()
        })
        .map_err(|refusal| refusal.reason)
    };
    assert_eq!(class_of("", ""), Ok(SandboxClass::Process));
    assert_eq!(class_of("metal", "process"), Ok(SandboxClass::Process));
    assert_eq!(class_of("teapot", ""), Err(Reason::UnsupportedClass));
    assert_eq!(class_of("process", "wasm"), Err(Reason::InvalidSpec));
}

#[test]
fn a_deletions_grace_period_overrides_the_pods() {
    let mut pod = pod_with(container());
    assert_eq!(grace_period(&pod), Duration::from_secs(30));
    pod.spec.as_mut().unwrap().termination_grace_period_seconds = Some(7);
    assert_eq!(grace_period(&pod), Duration::from_secs(7));
    let annotations = &mut pod.metadata.as_mut().unwrap().annotations;
    annotations.insert(annotations::GRACE.to_owned(), "0".to_owned());
    assert_eq!(grace_period(&pod), Duration::ZERO);
}

fn env_from(source: v1::EnvVarSource) -> Result<String, Refusal> {
    let variable =
        v1::EnvVar { name: "X".into(), value_from: Some(source), ..v1::EnvVar::default() };
    let limits =
        v1::ResourceList { cpu: "1500m".into(), memory: "64Mi".into(), ..Default::default() };
    let container = v1::Container {
        env: vec![variable],
        resources: Some(v1::Resources { limits: Some(limits), requests: None }),
        ..container()
    };
    let mut pod = pod_with(container);
    pod.metadata.as_mut().unwrap().labels = [("app".to_owned(), "shop".to_owned())].into();
    pod.spec.as_mut().unwrap().host_network = true;
    let spec = first_sandbox(&pod, 0)?;
    Ok(spec.env.into_iter().find(|(name, _)| name == "X").unwrap().1)
}

#[test]
fn variables_take_their_values_from_fields_of_the_pod() {
    let field = |path: &str| {
        let field_ref = v1::FieldReference { field_path: path.into(), ..Default::default() };
        env_from(v1::EnvVarSource { field_ref: Some(field_ref), ..Default::default() })
    };
    for (path, expected) in [
        ("metadata.name", "web"),
        ("metadata.labels['app']", "shop"),
        ("metadata.labels['none']", ""),
        ("spec.nodeName", "n1"),
        ("status.podIP", "10.0.0.1"),
    ] {
        assert_eq!(field(path).as_deref(), Ok(expected), "{path}");
    }
    assert!(field("spec.secret").unwrap_err().message.contains("\"spec.secret\""));
}

#[test]
fn variables_take_their_values_from_the_containers_resources() {
    let resource = |resource: &str, divisor: &str| {
        let reference = v1::ResourceFieldReference {
            resource: resource.into(),
            divisor: divisor.into(),
            ..Default::default()
        };
        env_from(v1::EnvVarSource { resource_field_ref: Some(reference), ..Default::default() })
    };
    for (name, divisor, expected) in [
        ("limits.cpu", "", "2"),
        ("limits.cpu", "1m", "1500"),
        ("limits.memory", "", "67108864"),
        ("limits.memory", "1Mi", "64"),
        ("requests.cpu", "1m", "1500"),
        ("limits.ephemeral-storage", "1Gi", "100"),
        ("requests.ephemeral-storage", "", "0"),
    ] {
        assert_eq!(resource(name, divisor).as_deref(), Ok(expected), "{name} {divisor}");
    }
    for (name, divisor) in [("limits.light", ""), ("cpu", ""), ("limits.cpu", "x")] {
        assert_eq!(resource(name, divisor).unwrap_err().reason, Reason::InvalidSpec);
    }
}

#[test]
fn a_missing_limit_defaults_to_the_pods_then_to_node_allocatable() {
    let limits = |cpu: &str, memory: &str| {
        let list =
            v1::ResourceList { cpu: cpu.into(), memory: memory.into(), ..Default::default() };
        Some(v1::Resources { limits: Some(list), requests: None })
    };
    let read = |pod: &v1::Pod| {
        ["limits.cpu", "limits.memory", "requests.memory"].map(|resource| {
            let resource = resource.to_owned();
            let container_name = "main".to_owned();
            let reference =
                v1::ResourceFieldReference { resource, container_name, ..Default::default() };
            let file =
                v1::DownwardApiFile { resource_field_ref: Some(reference), ..Default::default() };
            downward_api_file(pod, node(), &file).unwrap()
        })
    };
    assert_eq!(read(&pod_with(container())), ["4", "8589934592", "0"]);
    let mut pod = pod_with(v1::Container { resources: limits("2", ""), ..container() });
    assert_eq!(read(&pod), ["2", "8589934592", "0"]);
    pod.spec.as_mut().unwrap().resources = limits("3", "1Ki");
    assert_eq!(read(&pod), ["2", "1024", "0"]);
}

#[test]
fn unset_fields_default_to_the_image() {
    let container = v1::Container {
        image: "debian:12".into(),
        args: vec!["-l".into()],
        security_context: Some(v1::SecurityContext { run_as_user: Some(7), ..Default::default() }),
        ..Default::default()
    };
    let pod_level = v1::PodSecurityContext {
        run_as_user: Some(5),
        run_as_group: Some(6),
        ..Default::default()
    };
    let spec = v1::PodSpec {
        sandbox_class: "container".into(),
        containers: vec![container],
        security_context: Some(pod_level),
        ..Default::default()
    };
    let built = first_sandbox(&pod(spec), 0).unwrap();
    assert_eq!(
        (&*built.program, &built.args, built.working_dir),
        ("", &vec!["-l".to_owned()], None)
    );
    assert!(!built.env.iter().any(|(name, _)| name == "PATH"));
    let Workload::Container(built) = built.workload else {
        panic!("expected a container workload")
    };
    assert_eq!((&*built.image, &*built.hostname), ("debian:12", "web"));
    assert_eq!((built.security.user, built.security.group), (Some(7), Some(6)));
}

#[test]
fn a_sidecar_is_not_killed_for_memory_before_its_main_container() {
    let requesting = |memory: &str| {
        let requests = Some(v1::ResourceList { memory: memory.into(), ..Default::default() });
        v1::Container { resources: Some(v1::Resources { requests, limits: None }), ..container() }
    };
    let sidecar = v1::Container {
        name: "sidecar".into(),
        restart_policy: "Always".into(),
        ..requesting("8Mi")
    };
    let mut pod = pod_with(requesting("4Gi"));
    pod.spec.get_or_insert_default().init_containers.push(sidecar);
    pod.status.get_or_insert_default().qos_class = "Burstable".into();
    for container in ["main", "sidecar"] {
        let execution = Execution { id: id(), container, restarts: 0, failures_before: 0 };
        assert_eq!(
            sandbox(&pod, execution, node()).unwrap().limits.oom_score_adj,
            500,
            "{container}"
        );
    }
}
