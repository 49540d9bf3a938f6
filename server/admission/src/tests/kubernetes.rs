//! Writes to the Kubernetes form of objects, from the request to the registry.

use boss_kubernetes::{Form, export, last_applied, preserved};
use boss_proto::references;
use serde_json::{Value, json};
use v1::kubernetes_patch::Type;

use super::*;

const ROLES: &str = "---
kind: Role
metadata: {name: patcher, namespace: default}
rules: [{verbs: [patch], resources: [configmaps, secrets, deployments/scale]}]
---
kind: RoleBinding
metadata: {name: patcher, namespace: default}
roleRef: {kind: Role, name: patcher}
subjects: [{kind: User, name: pat}]
---
kind: SealingKey
metadata: {name: 'KEY'}
spec: {phase: Active}
";

struct Cluster(State, Sealer);

impl Cluster {
    fn at_version(version: ApplyVersion) -> Self {
        let ring = KeyRing::parse(&boss_base::sealing::new_key_line().unwrap()).unwrap();
        let roles = ROLES.replace("KEY", ring.ids().next().unwrap());
        let view = registry_at_version(version, &format!("{CLUSTER}{roles}"));
        Self(view.to_state(), Sealer::with_keys("c1".into(), ring))
    }

    fn new() -> Self {
        Self::at_version(ApplyVersion::NEWEST)
    }

    /// Admits and commits a write. Returns its warnings.
    fn write_as(&mut self, caller: &Identity, write: Write) -> Result<Vec<String>, Refusal> {
        let view = self.0.view();
        let operation =
            admit(&view, caller, write, LeaderInputs { sealer: &self.1, ..leader_inputs() })?;
        let messages = warnings(&operation);
        let format = view.apply_version().number();
        let index = view.applied_index() + 1;
        let command = Command { format, proposed_at_ms: index, operations: vec![operation] };
        let applied = apply(&mut self.0, Position { term: 1, index }, &command);
        assert!(matches!(applied.outcomes[0], Outcome::Written { .. }), "{:?}", applied.outcomes);
        Ok(messages)
    }

    fn write(&mut self, write: Write) -> Vec<String> {
        self.write_as(&admin(), write).unwrap()
    }

    fn stored(&self, kind: Kind) -> Object {
        Object::clone(&self.0.view().get(&key(kind)).unwrap().object)
    }

    fn exported(&self, kind: Kind) -> Value {
        export(&self.stored(kind), Form::preferred(kind))
    }

    fn pod_spec(&self) -> v1::PodSpec {
        references::spec_of(&self.stored(Kind::Deployment)).unwrap().clone()
    }
}

fn key(kind: Kind) -> Key {
    Key::new(kind, "default", "web")
}

fn request(kind: Kind, patch_type: Type, body: &Value) -> v1::PatchRequest {
    let patch = v1::KubernetesPatch {
        r#type: patch_type.into(),
        api_version: Form::preferred(kind).api_version().to_owned(),
        body: body.to_string().into(),
        ..Default::default()
    };
    v1::PatchRequest {
        key: Some(key(kind).to_proto()),
        kubernetes: Some(patch),
        field_manager: "helm".into(),
        ..Default::default()
    }
}

fn patch(kind: Kind, patch_type: Type, body: &Value) -> Write {
    Write::Patch(request(kind, patch_type, body))
}

fn deployment(spec: &str) -> Value {
    let text = format!(
        "apiVersion: apps/v1\nkind: Deployment\nmetadata: {{name: web, namespace: default}}
spec: {{template: {{metadata: {{labels: {{app: web}}}}, spec: {spec}}}}}"
    );
    manifest::value_from_yaml(&text).unwrap()
}

fn apply_deployment(spec: &str) -> Write {
    patch(Kind::Deployment, Type::Apply, &deployment(spec))
}

/// Builds the request that `bossctl apply` sends.
fn bossctl_apply(spec: &str) -> Write {
    let mut parsed = manifest::manifests(&deployment(spec).to_string()).next().unwrap().unwrap();
    preserved::add_to(&mut parsed);
    let request = manifest::apply_request(&parsed.to_apply());
    Write::Apply(v1::ApplyRequest { field_manager: "bossctl".into(), ..request })
}

const WEB: &str = "{containers: [{name: web, image: 'a:1'}]}";
const SCHEDULED: &str =
    "{schedulerName: other, containers: [{name: web, image: 'a:1', ports: [{containerPort: 80}]}]}";

#[test]
fn a_write_that_changes_nothing_keeps_the_resource_version() {
    let mut cluster = Cluster::new();
    let messages = cluster.write(apply_deployment(SCHEDULED));
    assert_eq!(
        messages,
        ["policy system:fields: spec.template.spec.schedulerName has no effect in Boss"]
    );
    let stored = cluster.stored(Kind::Deployment);
    let exported = cluster.exported(Kind::Deployment);
    assert_eq!(exported["spec"]["template"]["spec"]["schedulerName"], "other");
    assert_eq!(exported["spec"]["template"]["spec"]["serviceAccountName"], "default");
    let full_manifest = deployment(SCHEDULED);
    for (patch_type, body) in [
        (Type::Apply, &full_manifest),
        (Type::Strategic, &full_manifest),
        (Type::Replace, &exported),
    ] {
        cluster.write(patch(Kind::Deployment, patch_type, body));
        assert_eq!(cluster.stored(Kind::Deployment), stored, "{patch_type:?}");
    }
    cluster.write(apply_deployment(WEB));
    assert_eq!(
        cluster.exported(Kind::Deployment)["spec"]["template"]["spec"]["schedulerName"],
        "default-scheduler"
    );
}

#[test]
fn a_manifest_is_applied_before_the_upgrade_and_restarts_nothing_after_it() {
    let mut cluster = Cluster::at_version(ApplyVersion::WITH_DISRUPTION_BUDGETS);
    cluster.write(bossctl_apply(SCHEDULED));
    let before = cluster.stored(Kind::Deployment);
    assert!(before.metadata().unwrap().preserved_fields.is_empty());

    let servers = log::Caller { groups: vec![SERVERS_GROUP.into()], ..Default::default() };
    let mut namespace = object("kind: Namespace\nmetadata: {name: later}");
    namespace.metadata_mut().unwrap().uid = "later".into();
    propose(
        &mut cluster.0,
        900,
        &servers,
        Proposed::Create(log::Create { object: Some(namespace) }),
    );
    cluster.write(bossctl_apply(SCHEDULED));
    let after = cluster.stored(Kind::Deployment);
    assert_eq!((after.template(), after.metadata().unwrap().generation), (before.template(), 1));
    assert_eq!(
        cluster.exported(Kind::Deployment)["spec"]["template"]["spec"]["schedulerName"],
        "other"
    );
}

#[test]
fn a_kubernetes_patch_is_not_forwarded_to_a_leader_that_may_be_older() {
    let result = crate::upgrade::check_before_forwarding(
        ApplyVersion::WITH_DISRUPTION_BUDGETS,
        &admin(),
        &apply_deployment(WEB),
    );
    assert!(matches!(result, Err(Refusal::NotYetSupported { .. })), "{result:?}");
}

#[test]
fn a_kubernetes_patch_is_forwarded_at_apply_version_9() {
    let write = apply_deployment(WEB);
    let version = ApplyVersion::WITH_LARGE_OBJECTS;
    assert_eq!(crate::upgrade::check_before_forwarding(version, &admin(), &write), Ok(()));
}

#[test]
fn an_apply_that_spells_out_defaults_restarts_nothing() {
    let mut cluster = Cluster::new();
    cluster.write(apply_deployment(WEB));
    let before = cluster.pod_spec();
    cluster.write(apply_deployment(
        "{dnsPolicy: ClusterFirst, containers: [{name: web, image: 'a:1', resources: {}}]}",
    ));
    assert_eq!(cluster.pod_spec(), before);
}

#[test]
fn a_partial_apply_leaves_a_restricted_network_alone() {
    let mut cluster = Cluster::new();
    cluster.write(bossctl_apply(
        "{network: {egress: [none]}, containers: [{name: web, image: 'a:1'}]}",
    ));
    cluster.write(apply_deployment("{containers: [{name: web, env: [{name: A, value: b}]}]}"));
    let spec = cluster.pod_spec();
    assert_eq!(
        (spec.network.unwrap().egress, spec.containers[0].env.len()),
        (vec!["none".to_owned()], 1)
    );
    assert_eq!(spec.service_account_name, "");
}

#[test]
fn a_conflict_names_the_manager_and_the_field_and_zero_replicas_are_kept() {
    let mut cluster = Cluster::new();
    let mut stopped = deployment(WEB);
    stopped["spec"]["replicas"] = 0.into();
    cluster.write(patch(Kind::Deployment, Type::Apply, &stopped));
    assert_eq!(cluster.stored(Kind::Deployment).replicas(), Some(0));

    let scale = request(Kind::Deployment, Type::Merge, &json!({"spec": {"replicas": 3}}));
    let scale = v1::PatchRequest { scale: true, field_manager: "kubectl".into(), ..scale };
    cluster.write_as(&identity(Role::User, "pat", &[]), Write::Patch(scale)).unwrap();
    let refused = cluster.write_as(&admin(), patch(Kind::Deployment, Type::Apply, &stopped));
    assert_eq!(refused.unwrap_err().to_string(), "spec.replicas is owned by \"kubectl\"");
}

#[test]
fn a_client_that_switches_to_server_side_apply_keeps_its_fields() {
    let mut cluster = Cluster::new();
    let map = |data: Value| json!({"metadata": {"name": "web"}, "data": data});
    let object =
        boss_kubernetes::import(map(json!({"a": "1", "b": "2"})), Form::preferred(Kind::ConfigMap));
    let object = Some(object.unwrap().object);
    let field_manager = "helm".into();
    cluster.write(Write::Create(v1::CreateRequest { object, field_manager, ..Default::default() }));
    let switch =
        json!([{"op": "replace", "path": "/metadata/managedFields/0/operation", "value": "Apply"}]);
    cluster.write(patch(Kind::ConfigMap, Type::Json, &switch));
    cluster.write(patch(Kind::ConfigMap, Type::Apply, &map(json!({"a": "1"}))));
    assert_eq!(cluster.exported(Kind::ConfigMap)["data"], json!({"a": "1"}));
}

fn apply_as(manager: &str, kind: Kind, body: &Value) -> Write {
    let request = request(kind, Type::Apply, body);
    Write::Patch(v1::PatchRequest { field_manager: manager.into(), ..request })
}

#[test]
fn a_server_side_apply_by_kubectl_keeps_the_last_applied_annotation_current() {
    let mut cluster = Cluster::new();
    let body = |value: &str| json!({"metadata": {"name": "web"}, "data": {"a": value}});
    let mut annotate = json!({"metadata": {"annotations": {}}});
    annotate["metadata"]["annotations"][last_applied::KEY] = "{}\n".into();
    let annotation = |cluster: &Cluster, kind: Kind| {
        let stored = cluster.stored(kind);
        let text = stored.metadata().unwrap().annotations.get(last_applied::KEY);
        text.map(|text| serde_json::from_str::<Value>(text).unwrap()["data"].clone())
    };
    let kinds = [(Kind::ConfigMap, json!({"a": "Yw=="})), (Kind::Secret, json!({"a": null}))];
    for (kind, data) in kinds {
        cluster.write(apply_as("kubectl", kind, &body("Yg==")));
        assert_eq!(annotation(&cluster, kind), None);
        cluster.write(patch(kind, Type::Merge, &annotate));
        cluster.write(apply_as("kubectl", kind, &body("Yw==")));
        assert_eq!(annotation(&cluster, kind), Some(data));
    }
    let large = "a".repeat(boss_proto::limits::ANNOTATIONS_BYTES_MAX);
    cluster.write(apply_as("kubectl", Kind::ConfigMap, &body(&large)));
    assert_eq!(annotation(&cluster, Kind::ConfigMap), None);
}

#[test]
fn two_managers_may_apply_the_same_volume_claim_templates() {
    let mut cluster = Cluster::new();
    let mut set = deployment(WEB);
    set["kind"] = "StatefulSet".into();
    set["spec"]["serviceName"] = "web".into();
    let claim = json!({"resources": {"requests": {"storage": "1Gi"}}});
    set["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": claim}]);
    cluster.write(apply_as("one", Kind::StatefulSet, &set));
    let before = cluster.exported(Kind::StatefulSet);
    cluster.write(apply_as("two", Kind::StatefulSet, &set));
    assert_eq!(cluster.exported(Kind::StatefulSet)["spec"], before["spec"]);
}

#[test]
fn a_patch_needs_only_its_own_permission_and_reveals_no_secret() {
    let mut cluster = Cluster::new();
    let pat = identity(Role::User, "pat", &[]);
    let body = json!({"metadata": {"name": "web"}, "data": {"a": "Yg=="}});
    let copy = json!([{"op": "copy", "from": "/data", "path": "/metadata/annotations"}]);
    for kind in [Kind::ConfigMap, Kind::Secret] {
        check_forbidden(cluster.write_as(&pat, patch(kind, Type::Apply, &body)), "may not create");
        cluster.write(patch(kind, Type::Apply, &body));
        cluster
            .write_as(&pat, patch(kind, Type::Strategic, &json!({"data": {"c": "ZA=="}})))
            .unwrap();
        check_forbidden(
            cluster.write_as(&pat, patch(kind, Type::Replace, &body)),
            "may not update",
        );
    }
    cluster.write_as(&pat, patch(Kind::ConfigMap, Type::Json, &copy)).unwrap();
    check_forbidden(
        cluster.write_as(&pat, patch(Kind::Secret, Type::Json, &copy)),
        "permission to get the Secret",
    );
    let secret = v1::Secret::try_from_object(cluster.stored(Kind::Secret)).unwrap();
    assert!(secret.data.is_empty() && secret.sealed.is_some());
}

#[test]
fn unknown_fields_follow_field_validation_and_a_patch_cannot_change_the_key() {
    let mut cluster = Cluster::new();
    cluster.write(apply_deployment(WEB));
    let mut patch_with = |validation: v1::FieldValidation, body: Value| {
        let mut request = request(Kind::Deployment, Type::Merge, &body);
        request.kubernetes.as_mut().unwrap().set_field_validation(validation);
        cluster.write_as(&admin(), Write::Patch(request)).map_err(|refusal| refusal.to_string())
    };
    let unknown = || json!({"spec": {"replicass": 1}});
    let message = "unknown field \"spec.replicass\"";
    assert_eq!(patch_with(v1::FieldValidation::Ignore, unknown()), Ok(Vec::new()));
    assert!(patch_with(v1::FieldValidation::Warn, unknown()).unwrap()[0].ends_with(message));
    assert!(patch_with(v1::FieldValidation::Strict, unknown()).unwrap_err().ends_with(message));
    for metadata in [json!({"name": "other"}), json!({"namespace": "other"})] {
        let refused =
            patch_with(v1::FieldValidation::Warn, json!({"metadata": metadata})).unwrap_err();
        assert!(refused.starts_with("kubernetes.body"), "{refused}");
    }
}

#[test]
fn host_network_can_be_patched_on_and_off() {
    let set = |value: Value| json!({"spec": {"template": {"spec": {"hostNetwork": value}}}});
    let mut cluster = Cluster::new();
    cluster.write(apply_deployment(WEB));
    let before = cluster.pod_spec();
    let native = patch_request(&key(Kind::Deployment), &set(true.into()).to_string());
    for enable in [native, patch(Kind::Deployment, Type::Merge, &set(true.into()))] {
        cluster.write(enable);
        assert_eq!(cluster.pod_spec().network.unwrap().mode, "host");
        cluster.write(patch(Kind::Deployment, Type::Merge, &set(Value::Null)));
        assert_eq!(cluster.pod_spec(), before);
    }
}
