//! Applies unmodified Kubernetes manifests of each kind, and runs kubectl-style command lines.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    wait,
};
use boss_proto::manifest;

/// Manifests, each with the warning that applying it prints, or an empty string for none.
const SAMPLES: &[(&str, &str)] = &[
    (
        "apiVersion: v1
kind: Namespace
metadata: {name: shop}",
        "",
    ),
    (
        "apiVersion: v1
kind: ServiceAccount
metadata: {name: robot, namespace: shop}",
        "",
    ),
    (
        "apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: shop}
data: {color: blue}",
        "",
    ),
    (
        "apiVersion: v1
kind: Secret
metadata: {name: key, namespace: shop}
type: Opaque
stringData: {password: example}",
        "",
    ),
    (
        "apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: shop-front}
value: 1000
globalDefault: false",
        "",
    ),
    (
        "apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop, labels: {app: web}}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      priorityClassName: shop-front
      schedulerName: other
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                labelSelector: {matchExpressions: [{key: app, operator: In, values: [web]}]}
                topologyKey: kubernetes.io/hostname
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: web}}
      containers:
        - name: web
          image: example.invalid/web:1
          envFrom: [{configMapRef: {name: settings}}]
          ports: [{containerPort: 80}]
          resources: {requests: {cpu: 10m, memory: 16Mi}}",
        "ignored fields: spec.template.spec.schedulerName",
    ),
    (
        "apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: 80}]",
        "",
    ),
    (
        "apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: shop}
spec:
  rules:
    - host: shop.example
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}",
        "the Ingress is stored and has no effect yet",
    ),
    (
        "apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web, namespace: shop}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  minReplicas: 1
  maxReplicas: 4
  metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 80}}}]",
        "",
    ),
    (
        "apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web, namespace: shop}
spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}",
        "",
    ),
    (
        "apiVersion: batch/v1
kind: Job
metadata: {name: import, namespace: shop}
spec:
  backoffLimit: 2
  ttlSecondsAfterFinished: 60
  template: {spec: {restartPolicy: Never, containers: [{name: import, image: example.invalid/import:1}]}}",
        "",
    ),
    (
        "apiVersion: batch/v1
kind: CronJob
metadata: {name: report, namespace: shop}
spec:
  schedule: '0 4 * * *'
  jobTemplate:
    spec:
      template: {spec: {restartPolicy: OnFailure, containers: [{name: report, image: example.invalid/report:1}]}}",
        "",
    ),
    (
        "apiVersion: apps/v1
kind: DaemonSet
metadata: {name: logs, namespace: shop}
spec:
  selector: {matchLabels: {app: logs}}
  template:
    metadata: {labels: {app: logs}}
    spec:
      priorityClassName: system-node-critical
      tolerations: [{operator: Exists}]
      containers: [{name: logs, image: example.invalid/logs:1}]",
        "",
    ),
    (
        "apiVersion: v1
kind: ResourceQuota
metadata: {name: all, namespace: shop}
spec: {hard: {pods: '20', requests.cpu: '4'}}",
        "",
    ),
    (
        "apiVersion: v1
kind: LimitRange
metadata: {name: all, namespace: shop}
spec: {limits: [{type: Container, default: {memory: 64Mi}, defaultRequest: {cpu: 10m, memory: 32Mi}}]}",
        "",
    ),
    (
        "apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reader, namespace: shop}
rules: [{apiGroups: [''], resources: [pods], verbs: [get, list]}]",
        "",
    ),
    (
        "apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: readers, namespace: shop}
subjects: [{kind: ServiceAccount, name: robot, namespace: shop}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: reader}",
        "",
    ),
    (include_str!("kubernetes/rights.yaml"), ""),
    (include_str!("kubernetes/database.yaml"), "StorageClass fast not found"),
    (include_str!("kubernetes/hardened.yaml"), ""),
    (include_str!("kubernetes/node-agent.yaml"), ""),
];

#[tokio::test(flavor = "multi_thread")]
async fn kubernetes_manifests_apply_unmodified() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    for (manifest, warning) in SAMPLES {
        let applied = bossctl.run_with_input(&["apply", "-f", "-"], manifest).await;
        assert_eq!(applied.code, 0, "{manifest}\n{}{}", applied.stdout, applied.stderr);
        match *warning {
            "" => assert!(!applied.stderr.contains("effect"), "{manifest}\n{}", applied.stderr),
            warning => assert!(applied.stderr.contains(warning), "{manifest}\n{}", applied.stderr),
        }
    }
    // Reapplying changes nothing: defaults that the server fills in do not count as a change.
    let all: Vec<&str> = SAMPLES.iter().map(|(manifest, _)| *manifest).collect();
    let all = all.join("\n---\n");
    cluster
        .wait("applying them again changes nothing", async || {
            // Controllers may still be updating the status.
            let again = bossctl.run_with_input(&["apply", "-f", "-"], &all).await;
            let is_unchanged = again.stdout.lines().all(|line| line.ends_with("unchanged"));
            wait::holds(
                again.code == 0 && is_unchanged,
                format!("{}{}", again.stdout, again.stderr),
            )
        })
        .await;
}

/// Third-party manifests are not kept in this repository. `BOSS_MANIFESTS` can name a directory of
/// them to try in addition.
#[tokio::test(flavor = "multi_thread")]
async fn each_manifest_file_is_accepted_or_rejected_with_a_clear_error() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let builtin_dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/kubernetes");
    let dirs = [builtin_dir].into_iter().chain(env::var_os("BOSS_MANIFESTS").map(PathBuf::from));
    let files = dirs.flat_map(|dir| fs::read_dir(dir).expect("the directory is readable"));
    let files = files.map(|entry| entry.expect("the directory is readable").path());
    for file in files.filter(|file| file.extension().is_some_and(|extension| extension == "yaml")) {
        let text = fs::read_to_string(&file).expect("the file is readable");
        for object in manifest::documents(&text).flatten() {
            let namespace = object.metadata().map_or("", |metadata| &metadata.namespace);
            if !namespace.is_empty() {
                // The namespace may already exist.
                bossctl.run(&["create", "namespace", namespace]).await;
            }
        }
        let dry_run = bossctl.run_with_input(&["apply", "--dry-run", "-f", "-"], &text).await;
        let is_accepted = dry_run.code == 0 && !dry_run.stdout.is_empty();
        let mut errors = dry_run.stderr.lines().filter(|line| line.starts_with("error: "));
        let is_clear = |error: &str| {
            (error.contains("spec.") || error.contains(": kind ")) && !error.contains("unknown")
        };
        let is_explained = errors.clone().next().is_some() && errors.all(is_clear);
        assert!(is_accepted || is_explained, "{}: {dry_run:?}", file.display());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kubectl_command_lines_work_as_in_kubectl() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let run_line = async |line: &str| bossctl.succeed(&line.split(' ').collect::<Vec<_>>()).await;
    for line in ["create namespace shop", "create configmap settings --from-literal=a=b"] {
        let manifest = run_line(&format!("{line} --dry-run=client -o yaml")).await;
        let applied = bossctl.run_with_input(&["apply", "-f", "-"], &manifest).await;
        assert!(applied.stdout.ends_with(" created\n"), "{applied:?}");
    }
    for line in [
        "create deployment web --image=example.invalid/web:1 --port=80",
        "create deployment api --image=example.invalid/api:1",
        "create cronjob report --image=example.invalid/report:1 --schedule=@yearly",
        "create job now --from=cronjob/report",
        "set env deployment web A=1",
        r#"patch deployment.apps/web --type strategic -p {"spec":{"template":{"spec":{"containers":[{"name":"main","image":"example.invalid/web:2"}]}}}}"#,
        r#"patch deploy web --type=json -p [{"op":"add","path":"/spec/template/spec/containers/0/env/-","value":{"name":"B","value":"2"}}]"#,
        "scale deploy --all --replicas=0",
        "rollout restart deploy -l app=api",
        "wait --for=create pod -l job-name=now",
    ] {
        run_line(line).await;
    }
    let output =
        run_line("get deploy web -o jsonpath={..image},{..env[*].name},{..containerPort}").await;
    assert_eq!(output, "example.invalid/web:2,A B,80");
    assert_eq!(run_line("get deploy -o jsonpath={.items[*].spec.replicas}").await, "0 0");
    assert_eq!(run_line("get job now -o jsonpath={..image}").await, "example.invalid/report:1");
    let rows = run_line("get deploy --no-headers --show-labels -L app").await;
    let last_columns: Vec<_> =
        rows.lines().map(|row| row.split_whitespace().skip(5).collect::<Vec<_>>()).collect();
    assert_eq!(last_columns, [["api", "app=api"], ["web", "app=web"]]);
    assert_eq!(run_line("get deploy none --ignore-not-found").await, "");
    assert_eq!(run_line("describe deployments").await.matches("Kind:").count(), 2);
    run_line("delete all --all --wait=false").await;
    assert_eq!(run_line("get deploy,cronjobs,jobs -o name").await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn all_unsupported_fields_are_reported_in_one_message() {
    let cluster = Cluster::start(Spec { servers: 1, nodes: 0, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let pod = "apiVersion: v1
kind: Pod
metadata: {name: far}
spec:
  hostnameOverride: far
  hostIPC: true
  volumes: [{name: data, nfs: {server: files, path: /}}]
  containers: [{name: far, image: example.invalid/far:1}]";
    let refused = bossctl.run_with_input(&["apply", "-f", "-"], pod).await;
    assert_ne!(refused.code, 0);
    for field in ["spec.hostIPC", "spec.hostnameOverride", "spec.volumes[0].nfs"] {
        assert!(refused.stderr.contains(field), "{}", refused.stderr);
    }
}
