//! Tests what a sandbox needs to continue after a wake, a move or a fork, and what it keeps.

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec, WAIT_TIMEOUT},
    net,
    registry::{LOGIN, Registry, RegistryAuth},
    requirements,
    snapshots::shell,
    wait,
};
use boss_client::Sandbox;
use boss_proto::v1;

use super::apply;
use crate::hibernation::{assert_fails, cluster};

const SOURCES: [&str; 4] = [
    "kind: Secret\nmetadata: {name: database}\nstringData: {password: hunter2}",
    "kind: ConfigMap\nmetadata: {name: settings}\ndata: {COLOR: blue}",
    "kind: ServiceAccount\nmetadata: {name: robot}",
    "kind: Secret\nmetadata: {name: api}\nstringData: {key: k, username: u, password: p}",
];
const DEPENDENT: &str = "kind: Pod
metadata: {name: dependent}
spec:
  terminationGracePeriodSeconds: 0
  serviceAccountName: robot
  network:
    mode: nat
    credentials: [{env: KEY, secretKeyRef: {name: api, key: key}, hosts: [api.test]}]
    proxy: {url: 'socks5://proxy.test:1080', secretName: api}
  volumes: [{name: setup, secret: {secretName: database}}]
  initContainers:
  - name: setup
    image: localhost/shell
    imagePullPolicy: Never
    command: [cat, /setup/password]
    volumeMounts: [{name: setup, mountPath: /setup}]
  containers:
  - name: main
    image: localhost/shell
    imagePullPolicy: Never
    command: [sleep, '600']
    envFrom: [{configMapRef: {name: settings}}]
    env:
    - {name: PASSWORD, valueFrom: {secretKeyRef: {name: database, key: password}}}
    - {name: URL, value: 'db://$(PASSWORD)'}";
const STOPPED: &str = "kind: Pod
metadata: {name: stopped}
spec:
  terminationGracePeriodSeconds: 0
  serviceAccountName: stopped
  network:
    mode: nat
    credentials: [{env: KEY, secretKeyRef: {name: stopped, key: key}, hosts: [api.test]}]
    proxy: {url: 'socks5://proxy.test:1080', secretName: stopped}
  volumes:
  - {name: secret, secret: {secretName: stopped, items: [{key: key, path: keys/key}]}}
  - {name: settings, projected: {sources: [{configMap: {name: stopped}}]}}
  containers:
  - name: main
    image: localhost/shell
    imagePullPolicy: Never
    command: [sleep, '600']
    envFrom: [{configMapRef: {name: stopped}}]
    env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: stopped, key: password}}}]
    volumeMounts:
    - {name: secret, mountPath: /secret}
    - {name: secret, mountPath: /keys, subPath: keys}
    - {name: settings, mountPath: /color, subPath: COLOR}";
const EXPANDING: &str = "kind: Pod
metadata: {name: expanding}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: localhost/shell
    imagePullPolicy: Never
    command: [sh, -c, 'echo $0 >> /starts; exec sleep 600', '$(DATA)']
    env:
    - {name: ROOT, value: /app}
    - {name: DATA, value: '$(ROOT)/data'}
    - {name: ESCAPED, value: '$$(ROOT)'}
    - {name: PATH, value: '$(PATH):/app'}
    - {name: TOKEN, valueFrom: {secretKeyRef: {name: token, key: value}}}
    - {name: HEADER, value: 'Bearer $(TOKEN)'}";

async fn run(cluster: &Cluster, line: &str) -> String {
    Bossctl::of(cluster).succeed(&line.split(' ').collect::<Vec<_>>()).await
}

async fn ready(cluster: &Cluster, name: &str) -> Sandbox {
    let sandbox = Sandbox::named(&cluster.client(1), "default", name.trim());
    sandbox.wait_ready(WAIT_TIMEOUT).await.unwrap();
    sandbox
}

#[test]
fn a_sandbox_continues_with_what_it_had() {
    if !requirements::are_met(&[]) {
        return;
    }
    let placement = Placement::Isolated(Isolation::default());
    let spec = Spec { servers: 1, nodes: 2, placement, ..Spec::default() };
    let run_cases = async || {
        let Some(cluster) = cluster(spec, |_| ()).await else { return };
        tokio::join!(
            Box::pin(a_wake_and_a_move_need_no_deleted_source(&cluster)),
            Box::pin(the_files_of_a_stopped_sandbox_need_no_deleted_source(&cluster)),
            Box::pin(a_snapshot_has_the_expanded_variables_but_no_secret(&cluster)),
            Box::pin(resolved_addresses_stay_allowed(&cluster)),
        );
    };
    net::in_new_namespaces(async || run_cases().await).unwrap();
}

async fn a_wake_and_a_move_need_no_deleted_source(cluster: &Cluster) {
    let bossctl = Bossctl::of(cluster);
    apply(&bossctl, &[&SOURCES[..], &[DEPENDENT]].concat()).await;
    let sandbox = ready(cluster, "dependent").await;
    sandbox.hibernate(None).await.unwrap();
    for object in ["secret database", "configmap settings", "serviceaccount robot", "secret api"] {
        run(cluster, &format!("delete {object}")).await;
    }
    let variables = async || shell(&sandbox, "echo $PASSWORD $URL $COLOR").await.unwrap();
    assert_eq!(variables().await, "hunter2 db://hunter2 blue\n");
    sandbox.move_to(None).await.unwrap();
    assert_eq!(variables().await, "hunter2 db://hunter2 blue\n");

    let mounting = "kind: Pod\nmetadata: {name: mounting}\nspec: {terminationGracePeriodSeconds: 0, \
        volumes: [{name: files, secret: {secretName: files}}], containers: [{name: main, \
        image: localhost/shell, imagePullPolicy: Never, command: [sleep, '600'], \
        volumeMounts: [{name: files, mountPath: /files}]}]}";
    apply(&bossctl, &["kind: Secret\nmetadata: {name: files}\nstringData: {a: b}", mounting]).await;
    let sandbox = ready(cluster, "mounting").await;
    run(cluster, "delete secret files").await;
    assert_fails(&bossctl, "move mounting", "was deleted").await;
    assert_eq!(shell(&sandbox, "cat /files/a").await.unwrap(), "b");
}

async fn the_files_of_a_stopped_sandbox_need_no_deleted_source(cluster: &Cluster) {
    let bossctl = Bossctl::of(cluster);
    let sources = [
        "kind: Secret\nmetadata: {name: stopped}\nstringData: {key: k, username: u, password: p}",
        "kind: ConfigMap\nmetadata: {name: stopped}\ndata: {COLOR: blue}",
        "kind: ServiceAccount\nmetadata: {name: stopped}",
    ];
    apply(&bossctl, &[&sources[..], &[STOPPED]].concat()).await;
    let sandbox = ready(cluster, "stopped").await;
    shell(&sandbox, "echo kept > /result").await.unwrap();
    // The next start would hide such a file behind the volume.
    let assert_volumes_are_read_only = async || {
        for path in ["/secret/added", "/keys/added", "/color"] {
            let error = sandbox.write_file(path, b"hidden").await.expect_err(path).to_string();
            assert!(error.to_lowercase().contains("read-only"), "{path}: {error}");
        }
    };
    sandbox.stop(Some(0)).await.unwrap();
    assert_volumes_are_read_only().await;
    sandbox.move_to(None).await.unwrap();
    for kind in ["secret", "configmap", "serviceaccount"] {
        run(cluster, &format!("delete {kind} stopped")).await;
    }
    assert_eq!(sandbox.read_file("/result", 16).await.unwrap(), b"kept\n");
    sandbox.write_file("/added", b"added\n").await.unwrap();
    assert_volumes_are_read_only().await;
    run(cluster, "snapshot create stopped stopped").await;

    apply(&bossctl, &sources).await;
    run(cluster, "start stopped").await;
    let sandbox = ready(cluster, "stopped").await;
    let output =
        shell(&sandbox, "cat /result /added /secret/keys/key /keys/key /color; echo $PASSWORD");
    assert_eq!(output.await.unwrap(), "kept\nadded\nkkbluep\n");
}

async fn a_snapshot_has_the_expanded_variables_but_no_secret(cluster: &Cluster) {
    let token = "kind: Secret\nmetadata: {name: token}\nstringData: {value: hunter2}";
    apply(&Bossctl::of(cluster), &[token, EXPANDING]).await;
    let source = ready(cluster, "expanding").await;
    let script = "until test -s /starts; do sleep 0.02; done
        echo $DATA $ESCAPED $PATH $(cat /starts) $HEADER";
    let expected = shell(&source, script).await.unwrap();
    assert!(expected.starts_with("/app/data $(ROOT) "), "{expected}");
    let fork = ready(cluster, &run(cluster, "fork expanding --memory").await).await;
    assert_eq!(shell(&fork, script).await.unwrap(), expected);

    run(cluster, "snapshot create expanding saved --memory").await;
    run(cluster, "run -d --name copy --stop-timeout 0 --from saved").await;
    let copy = ready(cluster, "copy").await;
    assert_eq!(shell(&copy, script).await.unwrap(), expected.replace("hunter2", "$(TOKEN)"));
}

async fn resolved_addresses_stay_allowed(cluster: &Cluster) {
    const BOX: &str = "--pull never --stop-timeout 0";
    let service =
        "kind: Service\nmetadata: {name: web}\nspec: {selector: {app: web}, ports: [{port: 80}]}";
    apply(&Bossctl::of(cluster), &[service]).await;
    let server = "busybox httpd -f -h /etc";
    run(cluster, &format!("run -d --name web --label app=web {BOX} localhost/shell {server}"))
        .await;
    let egress = "--egress no-cluster --egress web.default.svc.cluster.local";
    run(cluster, &format!("run -d --name client {BOX} {egress} localhost/shell sleep 600")).await;
    let client = ready(cluster, "client").await;
    let service = cluster.admin().get::<v1::Service>("default", "web").await.unwrap();
    let reaches = async |sandbox: &Sandbox, host: &str| {
        let script = format!("busybox timeout 2 busybox wget -qO- http://{host}/passwd");
        shell(sandbox, &script).await
    };
    let address = service.spec.unwrap().cluster_ip;
    reaches(&client, &address).await.unwrap_err();
    let by_name = async || reaches(&client, "web.default.svc.cluster.local").await;
    cluster.wait("the Service responds", by_name).await;

    client.hibernate(None).await.unwrap();
    cluster.wait("the woken pod connects", async || reaches(&client, &address).await).await;
    client.move_to(None).await.unwrap();
    cluster.wait("the moved pod connects", async || reaches(&client, &address).await).await;
    let fork = ready(cluster, &run(cluster, "fork client --memory").await).await;
    cluster.wait("the fork connects", async || reaches(&fork, &address).await).await;

    run(cluster, "snapshot create client resolved --memory").await;
    let other = "--egress no-cluster --egress other.test";
    run(cluster, &format!("run -d --name other --stop-timeout 0 {other} --from resolved")).await;
    reaches(&ready(cluster, "other").await, &address).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sandbox_takes_its_private_image_along_and_no_other_pod_gets_it() {
    let registry = Registry::start(RegistryAuth::Password).await.unwrap();
    let spec = Spec { servers: 1, nodes: 3, ..Spec::default() };
    let prepare = |cluster: &mut Cluster| registry.configure_nodes(cluster).unwrap();
    let Some(cluster) = cluster(spec, prepare).await else { return };
    let bossctl = Bossctl::of(&cluster);
    let archive = registry.dir().join("shell.tar");
    std::fs::write(&archive, bossctl_bootstrap::dev::shell_image::build().unwrap()).unwrap();
    // A layer of its own distinguishes the image from the preloaded one.
    let script = "tar -xf shell.tar layer.tar; tar -cf own.tar registry.yml";
    boss_chaos_tests::vms::run_script(registry.dir(), script, &[]).await;
    let source = format!("tarball:{0}/layer.tar:{0}/own.tar", registry.dir().display());
    let image = registry.push(&source, "private:1").await.unwrap();
    let (user, password) = LOGIN;
    let login = format!(
        "kind: Secret\nmetadata: {{name: login}}\ntype: kubernetes.io/dockerconfigjson\nstringData: \
         {{.dockerconfigjson: '{{\"auths\": {{\"{}\": {{\"username\": \"{user}\", \"password\": \"{password}\"}}}}}}'}}",
        registry.name()
    );
    let pod = |name: &str, image: &str, settings: &str| {
        format!(
            "kind: Pod\nmetadata: {{name: {name}}}\nspec: {{terminationGracePeriodSeconds: 0, {settings}, \
             network: {{mode: none}}, containers: [{{name: main, image: '{image}', command: [sleep, '600']}}]}}"
        )
    };
    run(&cluster, "cordon node-2 node-3").await;
    apply(&bossctl, &[&login, &pod("owner", &image, "imagePullSecrets: [{name: login}]")]).await;
    let owner = ready(&cluster, "owner").await;
    run(&cluster, "delete secret login").await;
    run(&cluster, "uncordon node-2 node-3").await;
    owner.move_to(Some("node-2")).await.unwrap();

    run(&cluster, "cordon node-1 node-2").await;
    let fork = ready(&cluster, &run(&cluster, "fork owner").await).await;
    shell(&fork, "test -s /registry.yml").await.unwrap();
    run(&cluster, "snapshot create owner saved").await;
    run(&cluster, "uncordon node-2").await;
    let status = owner.pod().await.unwrap().status.unwrap();
    let digest = status.container_statuses[0].image_id.rsplit('@').next().unwrap().to_owned();
    let by_digest = format!("{}/private@{digest}", registry.name());
    for (name, image) in
        [("tag", &*image), ("digest", &by_digest), ("copy", "snapshot.boss.dev/saved")]
    {
        apply(&bossctl, &[&pod(name, image, "nodeSelector: {kubernetes.io/hostname: node-2}")])
            .await;
        let is_refused = |pod: &v1::Pod| {
            let status = format!("{:?}", pod.status);
            wait::holds(
                status.contains("ErrImagePull") || status.contains("ImagePullBackOff"),
                status,
            )
        };
        cluster.wait_for_pod(name, "cannot pull", is_refused).await;
    }
}

mod long {
    use std::{fs, os::unix::fs::PermissionsExt};

    use boss_chaos_tests::{
        bucket::Bucket,
        criu,
        moves::{counter, read},
    };
    use boss_proto::hibernation;

    use super::*;
    use crate::hibernation::{assert_continues, event, start};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_pod_from_the_bucket_wakes_on_a_node_that_can_restore_it() {
        let (Some(bucket), Some(program)) = (Bucket::start().await, criu::program()) else {
            return;
        };
        let prepare = |cluster: &mut Cluster| {
            bucket.configure(cluster, "");
            let wrapper = cluster.dir().join("criu-without-restore");
            let script =
                format!("#!/bin/sh\ntest $1 != restore && exec {} \"$@\"\n", program.display());
            fs::write(&wrapper, script).unwrap();
            fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();
            let layout = cluster.layout();
            let config = layout.node_directory(&layout.plan().nodes[1]).join("node.toml");
            let text = fs::read_to_string(&config).unwrap();
            fs::write(config, text.replace(program.to_str().unwrap(), wrapper.to_str().unwrap()))
                .unwrap();
        };
        let spec = Spec { servers: 1, nodes: 2, ..Spec::default() };
        let Some(mut cluster) = cluster(spec, prepare).await else { return };
        let bossctl = Bossctl::of(&cluster);
        run(&cluster, "cordon node-2").await;
        let agent = start(&cluster.client(1), counter("agent")).await;
        let first = read(&agent).await.unwrap();
        run(&cluster, "suspend --hibernate --bucket agent").await;
        let stored = agent.pod().await.unwrap();
        let required = hibernation::progress(&stored).restore_requirements.clone();
        assert!(required.concat().contains("restore.cgroup."), "{required:?}");

        // The nodes of this cluster are alike, so one is made to look different. Its agent would undo that.
        cluster.kill_node(0);
        let nodes = cluster.client(1).api::<boss_proto::v1::Node>("");
        let mut node = nodes.get("node-1").await.unwrap();
        let capabilities = node.status.as_mut().unwrap().runtime_capabilities.as_mut().unwrap();
        for feature in capabilities.providers.iter_mut().flat_map(|provider| &mut provider.features)
        {
            if feature.starts_with("restore.xsave.") {
                "restore.xsave.1-1".clone_into(feature);
            }
        }
        nodes.update_status(node).await.unwrap();
        assert_fails(&bossctl, "resume agent", "XSAVE size").await;
        run(&cluster, "cordon node-1").await;
        cluster.start_node(0);
        run(&cluster, "uncordon node-2").await;
        // The first attempts may still see that no node fits.
        let fails_to_restore = async || {
            let output = bossctl.run(&["resume", "agent"]).await;
            wait::holds(output.stderr.contains("cannot restore"), output.stderr)
        };
        cluster.wait("node-2 fails to restore the pod", fails_to_restore).await;
        run(&cluster, "uncordon node-1").await;
        assert!(event(&cluster, "agent", "Rescheduling").await.contains("moves to node node-1"));
        assert_continues(&agent, &first).await;
    }
}
