//! Tests of the conversion of typical Kubernetes manifests.

use super::*;
use crate::manifest;

fn convert(text: &str) -> Result<(String, Vec<String>), Refused> {
    let mut value = manifest::value_from_yaml(text).unwrap();
    let ignored = adapt(&mut value)?;
    let mut object =
        manifest::from_value(value.clone()).unwrap_or_else(|error| panic!("{error}: {value}"));
    let has_pods = references::spec_of(&object).is_some();
    assert_eq!(crate::defaults::kubernetes::take_mark(&mut object), has_pods);
    Ok((manifest::to_yaml(&object), ignored))
}

#[track_caller]
fn check(kubernetes_yaml: &str, boss_yaml: &str, ignored: &[&str]) {
    let (actual, actual_ignored) = convert(kubernetes_yaml).unwrap();
    let expected =
        manifest::from_yaml(&format!("apiVersion: boss.dev/v1\n{boss_yaml}")).unwrap().remove(0);
    assert_eq!(actual, manifest::to_yaml(&expected));
    assert_eq!(actual_ignored, ignored);
}

#[track_caller]
fn check_refused(kubernetes_yaml: &str, paths: &[&str]) {
    let Refused(fields) = convert(kubernetes_yaml).unwrap_err();
    let actual: Vec<&str> = fields.iter().map(|field| field.path.as_str()).collect();
    assert_eq!(actual, paths);
}

#[test]
fn a_pod_defaults_to_the_container_class_and_restart_policy_always() {
    check(
        "apiVersion: v1
kind: Pod
metadata: {name: web, resourceVersion: '', creationTimestamp: null}
spec:
  serviceAccount: robot
  schedulerName: other
  priority: 0
  topologySpreadConstraints:
    - {maxSkew: 1, topologyKey: zone, whenUnsatisfiable: ScheduleAnyway, nodeTaintsPolicy: Honor}
  affinity:
    podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: []}
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - {weight: 5, podAffinityTerm: {labelSelector: {matchLabels: {app: web}}, topologyKey: zone, matchLabelKeys: [x]}}
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms: [{matchExpressions: [{key: a, operator: Exists}]}]
  containers:
    - name: web
      image: nginx
      livenessProbe: {httpGet: {path: /, port: 8080}}
      resources: {requests: {cpu: 500m, ephemeral-storage: 1Gi}}
status: {phase: Running}",
        "kind: Pod
metadata: {name: web}
spec:
  sandboxClass: container
  network: {mode: nat, egress: [0.0.0.0/0, '::/0']}
  restartPolicy: Always
  serviceAccountName: robot
  priority: 0
  affinity:
    required: [{matchExpressions: [{key: a, operator: Exists}]}]
    podAntiAffinity:
      preferred: [{weight: 5, podAffinityTerm: {labelSelector: {matchLabels: {app: web}}, topologyKey: zone}}]
  topologySpreadConstraints: [{maxSkew: 1, topologyKey: zone, whenUnsatisfiable: ScheduleAnyway}]
  containers:
    - name: web
      image: nginx
      livenessProbe: {httpGet: {path: /, port: '8080'}}
      resources: {requests: {cpu: 500m, ephemeralStorage: 1Gi}}",
        &[
            "spec.affinity.podAntiAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].podAffinityTerm.matchLabelKeys",
            "spec.schedulerName",
            "spec.topologySpreadConstraints[0].nodeTaintsPolicy",
        ],
    );
}

#[test]
fn pods_of_templates_are_adapted_too() {
    check(
        "apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  strategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 25%}}
  template:
    metadata: {creationTimestamp: null, labels: {app: web}}
    spec: {containers: [{name: web, image: nginx, resizePolicy: []}]}",
        "kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  strategy: {rollingUpdate: {maxSurge: '1', maxUnavailable: 25%}}
  template:
    metadata: {labels: {app: web}}
    spec: {sandboxClass: container, network: {mode: nat, egress: [0.0.0.0/0, '::/0']}, containers: [{name: web, image: nginx}]}",
        &["spec.template.spec.containers[0].resizePolicy"],
    );
}

#[test]
fn a_service_keeps_its_meaning() {
    check(
        "apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ipFamilyPolicy: SingleStack
  externalIPs: [192.0.2.1]
  ports: [{port: 80, targetPort: 8080}, {name: b, port: 81, targetPort: web}]",
        "kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 80, targetPort: '8080'}, {name: b, port: 81, targetPort: web}]",
        &["spec.externalIPs"],
    );
}

#[test]
fn all_unsupported_fields_are_reported_at_once() {
    check_refused(
        "apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  hostnameOverride: web
  affinity:
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms: [{matchFields: [{key: metadata.name, operator: In, values: [a]}]}]
  volumes: [{name: a, nfs: {server: a, path: /}}]
  containers: [{name: web, image: nginx, imagepullpolicy: Always, resources: {limits: {hugepages-2Mi: 1}}}]",
        &[
            "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0].matchFields",
            "spec.containers[0].imagepullpolicy",
            "spec.containers[0].resources.limits[\"hugepages-2Mi\"]",
            "spec.hostnameOverride",
            "spec.volumes[0].nfs",
        ],
    );
    for (version, kind, expected) in [
        ("extensions/v1beta1", "Ingress", "use apiVersion networking.k8s.io/v1"),
        ("v1", "PersistentVolume", "PersistentVolumeClaim"),
        ("v1", "PodTemplate", "is not supported"),
    ] {
        let text = format!("apiVersion: {version}\nkind: {kind}\nmetadata: {{name: a}}");
        let Refused(fields) = convert(&text).unwrap_err();
        assert!(fields[0].problem.contains(expected), "{fields:?}");
    }
}

#[test]
fn unimplemented_features_are_reported_with_the_other_errors() {
    use crate::features::{Feature, NOT_YET};
    let spec = "{hostnameOverride: web, hostIPC: true, containers: [{name: web, image: nginx}]}";
    let text = format!(
        "apiVersion: apps/v1\nkind: DaemonSet\nmetadata: {{name: a}}\nspec: {{template: {{spec: {spec}}}}}"
    );
    let host_ipc = NOT_YET.contains(&Feature::HostIpc).then_some("spec.template.spec.hostIPC");
    let expected: Vec<&str> =
        host_ipc.into_iter().chain(["spec.template.spec.hostnameOverride"]).collect();
    check_refused(&text, &expected);
}

#[test]
fn ingresses_and_autoscalers_keep_all_their_fields() {
    check(
        "apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  ingressClassName: nginx
  rules:
    - host: a.example
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}",
        "kind: Ingress
metadata: {name: web}
spec:
  ingressClassName: nginx
  rules:
    - host: a.example
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}",
        &[],
    );
    let boss_yaml = "kind: HorizontalPodAutoscaler
metadata: {name: web}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  minReplicas: 2
  maxReplicas: 5
  metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 80}}}]";
    let v1_yaml = "apiVersion: autoscaling/v1
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  minReplicas: 2
  maxReplicas: 5
  targetCPUUtilizationPercentage: 80";
    check(v1_yaml, boss_yaml, &[]);
    let v2_yaml =
        boss_yaml.replace("kind: Horizontal", "apiVersion: autoscaling/v2\nkind: Horizontal");
    let behavior = "\n  behavior: {scaleDown: {}}";
    check(&format!("{v2_yaml}{behavior}"), &format!("{boss_yaml}{behavior}"), &[]);
}

#[test]
fn a_priority_class_keeps_its_meaning() {
    check(
        "apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: high}
value: 1000000
globalDefault: false
preemptionPolicy: Never
description: Pods that people wait for.",
        "kind: PriorityClass
metadata: {name: high}
value: 1000000
preemptionPolicy: Never
description: Pods that people wait for.",
        &[],
    );
}

#[test]
fn a_converted_role_grants_no_more_than_in_kubernetes() {
    check(
        "apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: reader}
rules:
  - {apiGroups: [''], resources: [pods, podtemplates], verbs: [get]}
  - {apiGroups: [extensions], resources: ['*'], verbs: ['*']}
  - {nonResourceURLs: [/metrics], verbs: [get]}",
        "kind: ClusterRole
metadata: {name: reader}
rules:
  - {apiGroups: [''], resources: [pods], verbs: [get]}
  - {nonResourcePaths: [/metrics], verbs: [get]}",
        &["rules[0].resources \"podtemplates\"", "rules[1].apiGroups \"extensions\""],
    );
    let without_groups = "apiVersion: rbac.authorization.k8s.io/v1\nkind: Role\nmetadata: {name: a}\nrules: \
                   [{resources: [pods], verbs: [get]}]";
    check_refused(without_groups, &["rules[0].apiGroups"]);
}

#[test]
fn quota_resource_names_are_translated() {
    check(
        "apiVersion: v1
kind: ResourceQuota
metadata: {name: a}
spec: {hard: {cpu: '10', limits.memory: 1Gi, pods: '5', services.nodeports: '0', services: '3', count/deployments.apps: '2'}}",
        "kind: ResourceQuota
metadata: {name: a}
spec: {hard: {requests.cpu: '10', limits.memory: 1Gi, pods: '5', services.nodeports: '0', count/deployments: '2', count/services: '3'}}",
        &[],
    );
}

#[test]
fn boss_manifests_are_left_unchanged() {
    let boss_yaml = "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {name: a, uid: b}\nspec: {containers: [{command: [c]}]}";
    let mut value = manifest::value_from_yaml(boss_yaml).unwrap();
    let before = value.clone();
    assert_eq!(adapt(&mut value), Ok(Vec::new()));
    assert_eq!(value, before);
}

#[test]
fn the_last_of_two_variables_with_the_same_name_wins() {
    let pod = |env: &str| {
        let text = "apiVersion: v1\nkind: Pod\nmetadata: {name: p}\nspec: {containers: [{name: c, env: [ENV]}]}";
        convert(&text.replace("ENV", env)).unwrap()
    };
    let (twice, ignored) = pod("{name: A, value: a}, {name: B, value: b}, {name: A, value: c}");
    assert_eq!(twice, pod("{name: B, value: b}, {name: A, value: c}").0);
    assert_eq!(ignored, ["spec.containers[0].env[0]"]);
    let (used, ignored) = pod("{name: A, value: first}, {name: A, value: '$(A):more'}");
    assert!(used.contains("first") && ignored.is_empty(), "{used}");
}

#[test]
fn the_version_and_the_uid_are_preconditions_for_replace_and_apply_and_not_for_create() {
    let text = "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: a, uid: u, resourceVersion: '7'}\n\
                spec: {template: {metadata: {uid: t, resourceVersion: '8'}}}";
    let parsed = manifest::manifests(text).next().unwrap().unwrap();
    let metadata = json!({"name": "a", "uid": "u", "resourceVersion": "7"});
    assert_eq!(manifest::to_value(&parsed.to_replace())["metadata"], metadata);
    assert_eq!(parsed.to_apply()["metadata"], metadata);
    assert_eq!(parsed.to_apply()["spec"]["template"]["metadata"], json!({}));
    assert_eq!(manifest::to_value(&parsed.object)["metadata"], json!({"name": "a"}));
}

#[test]
fn a_blank_limit_or_budget_is_refused_in_both_forms() {
    for (version, rest) in [
        ("v1", "kind: Pod\nspec: {containers: [{resources: {limits: {memory: ''}}}]}"),
        ("policy/v1", "kind: PodDisruptionBudget\nspec: {minAvailable: ' '}"),
    ] {
        for version in [version, API_VERSION] {
            let result = manifest::from_yaml(&format!("apiVersion: {version}\n{rest}"));
            assert!(result.unwrap_err().to_string().contains("is blank"), "{rest}");
        }
    }
}

#[test]
fn the_selectors_of_an_aggregated_role_keep_their_meaning_or_are_rejected() {
    let role = |selector: &str| {
        format!(
            "apiVersion: rbac.authorization.k8s.io/v1\nkind: ClusterRole\nmetadata: {{name: a}}
aggregationRule: {{clusterRoleSelectors: [{selector}]}}"
        )
    };
    let boss_yaml = "kind: ClusterRole\nmetadata: {name: a}\naggregationRule: {clusterRoleSelectors: ['a=b,c']}";
    check(
        &role("{matchLabels: {a: b}, matchExpressions: [{key: c, operator: Exists}]}"),
        boss_yaml,
        &[],
    );
    check_refused(&role("{matchLabels: {a: 'b,c'}}"), &["aggregationRule.clusterRoleSelectors[0]"]);
}
