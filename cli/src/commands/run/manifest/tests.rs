//! Tests of the pod that is built from a command line. They need no cluster.

use bossctl_args::{Cli, Command};
use clap::Parser;

use super::*;

fn parse(line: &str) -> args::Run {
    let cli =
        Cli::try_parse_from(line.split_whitespace()).unwrap_or_else(|error| panic!("{error}"));
    let Command::Run(args) = cli.command else { panic!("{line} is not a run command") };
    *args
}

fn build_pod(line: &str) -> Result<Pod, Failure> {
    let variable = |name: &str| (name == "HERE").then(|| "here".to_owned());
    let env_lines =
        ["# a comment", "A=file", "B=b b"].map(|line| (String::new(), line.to_owned())).to_vec();
    pod(
        &parse(line),
        &RunContext { variable: &variable, env_lines, random: 0xabcde, has_networks: true },
    )
}

fn container(line: &str) -> Container {
    build_pod(line).unwrap().spec.unwrap().containers.remove(0)
}

#[test]
fn arguments_after_the_image_go_to_the_program() {
    for (line, command, args) in [
        ("bossctl run debian", "", ""),
        ("bossctl run --rm debian ls -l --rm -e x", "", "ls -l --rm -e x"),
        ("bossctl run debian -c x --name=y", "", "-c x --name=y"),
        ("bossctl run --entrypoint sh debian -c x", "sh", "-c x"),
        ("bossctl run --entrypoint= debian ls -l", "ls -l", ""),
        ("bossctl run --class process /bin/ls -l", "/bin/ls -l", ""),
        ("bossctl run debian echo $(HOME) $HOME", "", "echo $$(HOME) $HOME"),
    ] {
        let container = container(line);
        let words = (container.command.join(" "), container.args.join(" "));
        assert_eq!(words, (command.to_owned(), args.to_owned()), "{line}");
    }
    assert_eq!(container("bossctl run --class process /bin/ls").image, "");
}

#[test]
fn stdin_and_tty_are_set_when_requested() {
    for (line, expected) in [
        ("bossctl run debian", (false, false, false, true)),
        ("bossctl run -i debian", (true, true, false, true)),
        ("bossctl run -it debian", (true, true, true, true)),
        ("bossctl run -itd debian", (true, false, true, false)),
    ] {
        let pod = build_pod(line).unwrap();
        let is_awaited = pod.metadata.unwrap().annotations.contains_key(annotations::AWAITS_ATTACH);
        let container = &pod.spec.unwrap().containers[0];
        assert_eq!(
            (container.stdin, container.stdin_once, container.tty, is_awaited),
            expected,
            "{line}"
        );
    }
}

#[test]
fn short_flags_can_be_combined() {
    let args = parse("bossctl run -de A=1 -w /srv debian sh");
    assert!(args.detach);
    assert_eq!((&*args.env[0], args.workdir.as_deref()), ("A=1", Some("/srv")));
}

#[test]
fn the_pod_name_is_explicit_or_derived_from_the_image() {
    for (line, name) in [
        ("bossctl run --name web debian", "web"),
        ("bossctl run debian", "debian-abcde"),
        ("bossctl run host:5000/a/My_App:1.2@sha256:00", "my-app-abcde"),
        ("bossctl run --class process /", "pod-abcde"),
    ] {
        assert_eq!(build_pod(line).unwrap().metadata.unwrap().name, name, "{line}");
    }
}

#[test]
fn flags_override_env_files_and_bare_names_come_from_the_environment() {
    let env = container("bossctl run -e A=1 -e HERE -e NOWHERE -e C= debian").env;
    let env: Vec<String> =
        env.iter().map(|variable| format!("{}={}", variable.name, variable.value)).collect();
    assert_eq!(env, ["B=b b", "A=1", "HERE=here", "C="]);
    assert!(build_pod("bossctl run -e =x debian").is_err());
}

#[test]
fn limits_users_and_policies_become_manifest_fields() {
    let pod = build_pod(
        "bossctl run --cpus 0.5 -m 512m -u 1000:50 --restart on-failure:3 --network host --ttl 1m debian",
    );
    let spec = pod.unwrap().spec.unwrap();
    let container = &spec.containers[0];
    let limits = container.resources.clone().unwrap().limits.unwrap();
    assert_eq!((&*limits.cpu, &*limits.memory), ("0.5", "512Mi"));
    let security = container.security_context.clone().unwrap();
    assert_eq!((security.run_as_user, security.run_as_group), (Some(1000), Some(50)));
    assert_eq!((&*spec.restart_policy, spec.ttl_seconds_after_finished), ("OnFailure", Some(60)));
    assert_eq!(spec.network.unwrap().mode, "host");
    assert_eq!(container.image_pull_policy, "IfNotPresent");
    let spec = build_pod("bossctl run -d --rm debian").unwrap().spec.unwrap();
    assert_eq!((&*spec.restart_policy, spec.ttl_seconds_after_finished), ("Never", Some(0)));
    assert_eq!(
        build_pod("bossctl run --rm debian").unwrap().spec.unwrap().ttl_seconds_after_finished,
        Some(300)
    );
    let named =
        |line| build_pod(line).unwrap().spec.unwrap().containers[0].security_context.clone();
    let named = named("bossctl run -u web:logs debian").unwrap();
    assert_eq!((named.run_as_user, &*named.run_as_user_name), (None, "web:logs"));
    for line in ["--restart sometimes debian", "--class cloud debian"] {
        assert!(build_pod(&format!("bossctl run {line}")).is_err(), "{line}");
    }
}

#[test]
fn volumes_become_host_paths_claims_or_empty_dirs() {
    let spec = build_pod("bossctl run -v /src:/dst:ro -v data:/data -v /own debian")
        .unwrap()
        .spec
        .unwrap();
    let [host, claim, anonymous] = &spec.volumes[..] else { panic!("{:?}", spec.volumes) };
    assert_eq!(host.host_path.clone().unwrap().path, "/src");
    assert_eq!(claim.persistent_volume_claim.clone().unwrap().claim_name, "data");
    assert!(anonymous.empty_dir.is_some());
    let mounts = &spec.containers[0].volume_mounts;
    let mounts: Vec<_> =
        mounts.iter().map(|mount| (&*mount.name, &*mount.mount_path, mount.read_only)).collect();
    let expected =
        [("volume-1", "/dst", true), ("volume-2", "/data", false), ("volume-3", "/own", false)];
    assert_eq!(mounts, expected);
    for text in ["./src:/dst", "/src:dst", "/src:/dst:rx", "src"] {
        assert!(build_pod(&format!("bossctl run -v {text} debian")).is_err(), "{text}");
    }
}

#[test]
fn volume_names_of_docker_become_claim_names_that_never_collide() {
    for (volume, expected) in
        [("pg-data", "pg-data"), ("pg_data", "pg-data-637efa87"), ("PG_data", "pg-data-657a6113")]
    {
        let spec =
            build_pod(&format!("bossctl run -v {volume}:/data debian")).unwrap().spec.unwrap();
        assert_eq!(spec.volumes[0].persistent_volume_claim.clone().unwrap().claim_name, expected);
    }
}

#[test]
fn security_options_can_satisfy_the_restricted_profile() {
    let line = "bossctl run --security-opt run-as-non-root --security-opt seccomp=builtin debian";
    let security = container(line).security_context.unwrap();
    assert_eq!(security.run_as_non_root, Some(true));
    assert_eq!(security.seccomp_profile.unwrap().r#type, "RuntimeDefault");
}

#[test]
fn ports_use_docker_syntax() {
    for (text, expected) in [
        ("8080:80", Some((8080, 80, "", "TCP"))),
        ("127.0.0.1:8080:80", Some((8080, 80, "127.0.0.1", "TCP"))),
        ("[::1]:53:53/udp", Some((53, 53, "::1", "UDP"))),
        ("80", Some((61_630, 80, "", "TCP"))),
        ("0:80/udp", Some((61_630, 80, "", "UDP"))),
        ("127.0.0.1::80", Some((61_630, 80, "127.0.0.1", "TCP"))),
        ("80 --network host", Some((80, 80, "", "TCP"))),
        ("0", None),
        ("80:", None),
        ("127.0.0.1:80", None),
        ("80:http", None),
        ("8000-8010:8000-8010", None),
    ] {
        let built = build_pod(&format!("bossctl run -p {text} debian"));
        let found = built.map(|pod| pod.spec.unwrap().containers.remove(0).ports.remove(0)).ok();
        let found = found.as_ref();
        let found = found
            .map(|port| (port.host_port, port.container_port, &*port.host_ip, &*port.protocol));
        assert_eq!(found, expected, "{text}");
    }
}

#[test]
fn only_randomly_chosen_ports_are_announced_and_retried() {
    let line = "bossctl run -p 8080:80 -p 81 -p 82/udp debian";
    let args = parse(line);
    let pod = build_pod(line).unwrap();
    let [first, second] = [1, 2].map(|index| container(line).ports[index].host_port);
    assert_ne!(first, second);
    let expected = [
        format!("port 81/tcp is published on port {first} of its node"),
        format!("port 82/udp is published on port {second} of its node"),
    ];
    assert_eq!(ports::announcements(&args, &pod), expected);
    let is_retried = |port| {
        ports::is_chosen_port_taken(&args, &pod, &format!("port {port}/TCP taken by another pod"))
    };
    assert!(is_retried(first) && !is_retried(8080));
}

#[test]
fn volumes_are_populated_from_the_image() {
    let is_marked = |line| {
        build_pod(line)
            .unwrap()
            .metadata
            .unwrap()
            .annotations
            .contains_key("boss.dev/populate-volumes")
    };
    assert!(
        is_marked("bossctl run -v data:/data debian") && is_marked("bossctl run -v /data debian")
    );
    assert!(!is_marked("bossctl run --tmpfs /data debian"));
}

#[test]
fn containers_get_nat_networking_by_default() {
    for (line, expected) in [
        ("bossctl run debian", Some("nat")),
        ("bossctl run --network none debian", Some("none")),
        ("bossctl run --egress none debian", Some("nat")),
        ("bossctl run --class process ls", None),
    ] {
        let network = build_pod(line).unwrap().spec.unwrap().network;
        assert_eq!(network.as_ref().map(|network| &*network.mode), expected, "{line}");
    }
}

#[test]
fn docker_sizes_are_converted_and_quantities_are_unchanged() {
    for (text, expected) in
        [("512M", "512Mi"), ("64MB", "64Mi"), ("1.5g", "1.5Gi"), ("9b", "9"), ("2Gi", "2Gi")]
    {
        assert_eq!(bytes(text), expected);
    }
    assert_eq!((&*cores(".5"), &*cores("500m")), ("0.5", "500m"));
}

#[test]
fn less_common_docker_options_map_to_pod_fields() {
    let line = "bossctl run -u 5 --cap-drop all --cap-add cap_kill --read-only --init=false --net bridge \
        --security-opt no-new-privileges:true --tmpfs /run --shm-size 1g --ulimit nofile=8:9 --hostname h \
        --add-host db:::1 --group-add 7 --stop-signal int --stop-timeout 3 debian";
    let spec = build_pod(line).unwrap().spec.unwrap();
    let container = &spec.containers[0];
    let security = container.security_context.clone().unwrap();
    let capabilities = security.capabilities.unwrap();
    assert_eq!((&*capabilities.add[0], &*capabilities.drop[0]), ("KILL", "ALL"));
    assert_eq!((security.run_as_user, security.privileged), (Some(5), None));
    assert_eq!(security.read_only_root_filesystem, Some(true));
    assert_eq!((security.allow_privilege_escalation, container.init), (Some(false), Some(false)));
    assert_eq!((container.rlimits[0].soft, container.rlimits[0].hard), (8, 9));
    assert_eq!(container.lifecycle.clone().unwrap().stop_signal, "SIGINT");
    assert_eq!(container.volume_mounts[1].mount_path, "/dev/shm");
    assert_eq!(spec.volumes[1].empty_dir.clone().unwrap().size_limit, "1Gi");
    assert_eq!((&*spec.hostname, &*spec.host_aliases[0].ip), ("h", "::1"));
    assert_eq!(spec.security_context.unwrap().supplemental_groups, [7]);
    assert_eq!(spec.termination_grace_period_seconds, Some(3));
    assert_eq!(spec.network.unwrap().mode, "nat");
    assert_eq!(self::container("bossctl run --init debian").security_context, None);
    for wrong in ["--tmpfs /a:noexec", "--ulimit nofile", "--add-host db", "--security-opt x"] {
        assert!(build_pod(&format!("bossctl run {wrong} debian")).is_err(), "{wrong}");
    }
}
