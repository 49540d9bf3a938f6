//! Field selectors, which filter lists and watches by a small set of fields.

use std::fmt;

use super::BadSelector;
use crate::{
    custom,
    intent::{PodPhase, SandboxClass},
    kind::Kind,
    limits::SELECTOR_LEN_MAX,
    v1::{self, object::Body},
};

/// A field that objects can be selected by.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Field {
    /// `metadata.name`
    Name,
    /// `metadata.namespace`
    Namespace,
    /// `metadata.ownerReferences.uid`, which matches any of the owners.
    OwnerUid,
    /// `spec.nodeName` of pods.
    NodeName,
    /// `status.nodeName` of persistent volume claims: the node that holds their files.
    FilesOn,
    /// `status.phase` of pods and namespaces.
    Phase,
    /// `resolved_class` of pods: the resolved sandbox class.
    Class,
    /// `involvedObject.kind` of events.
    InvolvedKind,
    /// `involvedObject.namespace` of events.
    InvolvedNamespace,
    /// `involvedObject.name` of events.
    InvolvedName,
    /// `involvedObject.uid` of events.
    InvolvedUid,
    /// `type` of events and secrets.
    Type,
    /// `reason` of events.
    Reason,
    /// `source` of events: the component that reported it.
    Source,
    /// `spec.restartPolicy` of pods.
    RestartPolicy,
    /// `spec.serviceAccountName` of pods.
    ServiceAccountName,
    /// `status.podIP` of pods.
    PodIp,
    /// `spec.unschedulable` of nodes: true or false.
    Unschedulable,
    /// `spec.type` of services.
    ServiceType,
    /// `spec.clusterIP` of services.
    ClusterIp,
    /// `spec.hostNetwork` of pods: true or false.
    HostNetwork,
    /// `spec.schedulerName` of pods.
    SchedulerName,
    /// `status.nominatedNodeName` of pods, which is always empty.
    NominatedNodeName,
    /// `status.successful` of jobs: the number of pods that have succeeded.
    Successful,
    /// `status.replicas` of replica sets.
    Replicas,
    /// `reportingComponent` of events.
    ReportingComponent,
}

impl Field {
    const ALL: [Field; 26] = [
        Field::Name,
        Field::Namespace,
        Field::OwnerUid,
        Field::NodeName,
        Field::FilesOn,
        Field::Phase,
        Field::Class,
        Field::InvolvedKind,
        Field::InvolvedNamespace,
        Field::InvolvedName,
        Field::InvolvedUid,
        Field::Type,
        Field::Reason,
        Field::Source,
        Field::RestartPolicy,
        Field::ServiceAccountName,
        Field::PodIp,
        Field::Unschedulable,
        Field::ServiceType,
        Field::ClusterIp,
        Field::HostNetwork,
        Field::SchedulerName,
        Field::NominatedNodeName,
        Field::Successful,
        Field::Replicas,
        Field::ReportingComponent,
    ];

    /// The path of the field in selectors.
    #[must_use]
    pub fn path(self) -> &'static str {
        match self {
            Field::Name => "metadata.name",
            Field::Namespace => "metadata.namespace",
            Field::OwnerUid => "metadata.ownerReferences.uid",
            Field::NodeName => "spec.nodeName",
            Field::FilesOn => "status.nodeName",
            Field::Phase => "status.phase",
            Field::Class => "class",
            Field::InvolvedKind => "involvedObject.kind",
            Field::InvolvedNamespace => "involvedObject.namespace",
            Field::InvolvedName => "involvedObject.name",
            Field::InvolvedUid => "involvedObject.uid",
            Field::Type => "type",
            Field::Reason => "reason",
            Field::Source => "source",
            Field::RestartPolicy => "spec.restartPolicy",
            Field::ServiceAccountName => "spec.serviceAccountName",
            Field::PodIp => "status.podIP",
            Field::Unschedulable => "spec.unschedulable",
            Field::ServiceType => "spec.type",
            Field::ClusterIp => "spec.clusterIP",
            Field::HostNetwork => "spec.hostNetwork",
            Field::SchedulerName => "spec.schedulerName",
            Field::NominatedNodeName => "status.nominatedNodeName",
            Field::Successful => "status.successful",
            Field::Replicas => "status.replicas",
            Field::ReportingComponent => "reportingComponent",
        }
    }

    /// Whether objects of the kind have this field.
    #[must_use]
    pub fn is_of(self, kind: Kind) -> bool {
        match self {
            Field::Name | Field::OwnerUid => true,
            Field::Namespace => kind.is_namespaced(),
            Field::NodeName
            | Field::Class
            | Field::RestartPolicy
            | Field::ServiceAccountName
            | Field::HostNetwork
            | Field::SchedulerName
            | Field::NominatedNodeName
            | Field::PodIp => kind == Kind::Pod,
            Field::Successful => kind == Kind::Job,
            Field::Replicas => kind == Kind::ReplicaSet,
            Field::Unschedulable => kind == Kind::Node,
            Field::ServiceType | Field::ClusterIp => kind == Kind::Service,
            Field::Type => matches!(kind, Kind::Event | Kind::Secret),
            Field::FilesOn => kind == Kind::PersistentVolumeClaim,
            Field::Phase => matches!(kind, Kind::Pod | Kind::Namespace),
            Field::InvolvedKind
            | Field::InvolvedNamespace
            | Field::InvolvedName
            | Field::InvolvedUid
            | Field::Source
            | Field::ReportingComponent
            | Field::Reason => kind == Kind::Event,
        }
    }

    fn has_value(self, object: &v1::Object, expected: &str) -> bool {
        if self == Field::OwnerUid {
            return object.metadata().is_some_and(|meta| {
                meta.owner_references.iter().any(|owner| owner.uid == expected)
            });
        }
        match (self, &object.body) {
            (Field::HostNetwork, Some(Body::Pod(pod))) => {
                expected.parse::<bool>()
                    == Ok(pod.spec.as_ref().is_some_and(|spec| spec.host_network))
            }
            (Field::Successful, Some(Body::Job(job))) => {
                expected.parse::<u32>()
                    == Ok(job.status.as_ref().map_or(0, |status| status.succeeded))
            }
            (Field::Replicas, Some(Body::ReplicaSet(set))) => {
                expected.parse::<u32>()
                    == Ok(set.status.as_ref().map_or(0, |status| status.replicas))
            }
            (Field::Reason, Some(Body::Event(event))) => {
                event.reason == expected || crate::kubernetes::event_reason(event) == expected
            }
            _ => self.value(object) == expected,
        }
    }

    /// Returns all of the object's values for the field. Only the owner UID can have several.
    pub fn values(self, object: &v1::Object) -> impl Iterator<Item = &str> {
        let owners = object.metadata().filter(|_| self == Field::OwnerUid).into_iter();
        let owners =
            owners.flat_map(|metadata| &metadata.owner_references).map(|owner| owner.uid.as_str());
        owners.chain((self != Field::OwnerUid).then(|| self.value(object)))
    }

    /// Returns the field's value, or an empty string if the object has no such field.
    fn value(self, object: &v1::Object) -> &str {
        let metadata = object.metadata();
        match (self, &object.body) {
            (Field::Name, _) => metadata.map_or("", |metadata| &metadata.name),
            (Field::Namespace, _) => metadata.map_or("", |metadata| &metadata.namespace),
            (Field::NodeName, Some(Body::Pod(pod))) => {
                pod.spec.as_ref().map_or("", |spec| &spec.node_name)
            }
            (Field::FilesOn, Some(Body::PersistentVolumeClaim(claim))) => {
                claim.status.as_ref().map_or("", |status| &status.node_name)
            }
            (Field::Phase, Some(Body::Pod(pod))) => PodPhase::of(pod).as_str(),
            (Field::Phase, Some(Body::Namespace(namespace))) => namespace_phase(namespace),
            (Field::Class, Some(Body::Pod(pod))) => resolved_class(pod),
            (Field::RestartPolicy, Some(Body::Pod(pod))) => {
                pod.spec.as_ref().map_or("", |spec| &spec.restart_policy)
            }
            (Field::ServiceAccountName, Some(Body::Pod(pod))) => {
                pod.spec.as_ref().map_or("", |spec| &spec.service_account_name)
            }
            (Field::PodIp, Some(Body::Pod(pod))) => {
                pod.status.as_ref().map_or("", |status| &status.pod_ip)
            }
            (Field::Unschedulable, Some(Body::Node(node))) => {
                if node.spec.as_ref().is_some_and(|spec| spec.unschedulable) {
                    "true"
                } else {
                    "false"
                }
            }
            (Field::ServiceType, Some(Body::Service(service))) => {
                service.spec.as_ref().map_or("", |spec| &spec.r#type)
            }
            (Field::ClusterIp, Some(Body::Service(service))) => {
                service.spec.as_ref().map_or("", |spec| &spec.cluster_ip)
            }
            (Field::SchedulerName, Some(Body::Pod(pod))) => {
                let stored = pod.spec.as_ref().map(|spec| spec.scheduler_name.as_str());
                stored
                    .filter(|name| !name.is_empty())
                    .or_else(|| preserved_text(metadata, "/spec/schedulerName"))
                    .unwrap_or("default-scheduler")
            }
            (Field::Type, Some(Body::Secret(secret))) => &secret.r#type,
            (field, Some(Body::Event(event))) => event_value(field, event),
            _ => "",
        }
    }
}

/// Returns a string that only the Kubernetes form of the object has.
fn preserved_text<'a>(metadata: Option<&'a v1::ObjectMeta>, path: &str) -> Option<&'a str> {
    metadata?.preserved_fields.get(path)?.split_once('"')?.1.strip_suffix('"')
}

fn namespace_phase(namespace: &v1::Namespace) -> &str {
    match namespace.status.as_ref().map(|status| &*status.phase) {
        None | Some("") => "Active",
        Some(phase) => phase,
    }
}

fn resolved_class(pod: &v1::Pod) -> &'static str {
    pod.spec
        .as_ref()
        .and_then(|spec| SandboxClass::resolve(spec).ok())
        .map_or("", SandboxClass::as_str)
}

fn event_value(field: Field, event: &v1::Event) -> &str {
    let involved = event.involved_object.as_ref();
    match field {
        Field::InvolvedKind => involved.map_or("", |object| &object.kind),
        Field::InvolvedNamespace => involved.map_or("", |object| &object.namespace),
        Field::InvolvedName => involved.map_or("", |object| &object.name),
        Field::InvolvedUid => involved.map_or("", |object| &object.uid),
        Field::Type => &event.r#type,
        Field::Reason => &event.reason,
        Field::Source => &event.source,
        Field::ReportingComponent => {
            preserved_text(event.metadata.as_ref(), "/reportingComponent").unwrap_or(&event.source)
        }
        _ => "",
    }
}

/// One condition on one field.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Condition<F = Field> {
    field: F,
    equal: bool,
    value: String,
}

/// A set of conditions that must all hold. An empty set matches everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct FieldSelector {
    conditions: Vec<Condition>,
    /// The conditions on the content of custom objects, by path.
    custom: Vec<Condition<String>>,
}

impl FieldSelector {
    /// Parses a comma-separated list of `field=value`, `field==value` and `field!=value`.
    pub fn parse(kind: Kind, text: &str) -> Result<Self, BadSelector> {
        if text.len() > SELECTOR_LEN_MAX {
            return Err(BadSelector::TooLong { len: text.len(), max: SELECTOR_LEN_MAX });
        }
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        let mut position = 1;
        let mut selector = Self::default();
        for part in text.split(',') {
            selector.add(kind, parse_condition(part, position)?, position)?;
            position += part.chars().count() + 1;
        }
        Ok(selector)
    }

    fn add(
        &mut self,
        kind: Kind,
        condition: Condition<String>,
        position: usize,
    ) -> Result<(), BadSelector> {
        let Condition { field: path, equal, value } = condition;
        match Field::ALL.into_iter().find(|field| field.path() == path && field.is_of(kind)) {
            Some(field) => self.conditions.push(Condition { field, equal, value }),
            None if kind.is_custom() => self.custom.push(Condition { field: path, equal, value }),
            None => {
                let possible = supported_fields(kind);
                return Err(BadSelector::UnknownField { position, field: path, kind, possible });
            }
        }
        Ok(())
    }

    /// Returns the paths that the definition of a custom kind must list as selectable.
    pub fn custom_paths(&self) -> impl Iterator<Item = &str> {
        self.custom.iter().map(|condition| condition.field.as_str())
    }

    fn matches_content(&self, object: &v1::Object) -> bool {
        let Some(object) = object.custom().filter(|_| !self.custom.is_empty()) else { return true };
        let content = custom::content(object);
        self.custom.iter().all(|Condition { field, equal, value }| {
            let text = match custom::value_at(&content, field) {
                serde_json::Value::Null => String::new(),
                serde_json::Value::String(text) => text.clone(),
                other => other.to_string(),
            };
            (text == *value) == *equal
        })
    }

    /// Whether everything is selected.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.conditions.is_empty() && self.custom.is_empty()
    }

    /// Whether the object is selected.
    #[must_use]
    pub fn matches(&self, object: &v1::Object) -> bool {
        self.conditions
            .iter()
            .all(|Condition { field, equal, value }| field.has_value(object, value) == *equal)
            && self.matches_content(object)
    }

    /// Returns the exact value that the selector requires for a field, if any. It can be used for
    /// an index lookup.
    #[must_use]
    pub fn exact(&self, field: Field) -> Option<&str> {
        self.conditions
            .iter()
            .find(|condition| condition.equal && condition.field == field)
            .map(|condition| &*condition.value)
    }
}

fn parse_condition(part: &str, position: usize) -> Result<Condition<String>, BadSelector> {
    let operators = [("!=", false), ("==", true), ("=", true)];
    let split = operators
        .into_iter()
        .find_map(|(token, equal)| part.split_once(token).map(|(f, v)| (f, v, equal)));
    let Some((path, value, equal)) = split else {
        let found = if part.trim().is_empty() {
            "nothing".to_owned()
        } else {
            format!("{:?}", part.trim())
        };
        return Err(BadSelector::Syntax {
            position,
            expected: "field=value or field!=value",
            found,
        });
    };
    let path = path.trim();
    let value = value.trim();
    if value.contains(['=', '!']) {
        return Err(BadSelector::Syntax {
            position,
            expected: "one = or !=",
            found: format!("{:?}", part.trim()),
        });
    }
    Ok(Condition { field: path.to_owned(), equal, value: value.to_owned() })
}

fn supported_fields(kind: Kind) -> String {
    Field::ALL
        .into_iter()
        .filter(|field| field.is_of(kind))
        .map(Field::path)
        .collect::<Vec<_>>()
        .join(", ")
}

impl fmt::Display for FieldSelector {
    /// Formats the selector so that it can be parsed again.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let built_in = self
            .conditions
            .iter()
            .map(|Condition { field, equal, value }| (field.path(), equal, value));
        let custom = self
            .custom
            .iter()
            .map(|Condition { field, equal, value }| (field.as_str(), equal, value));
        for (index, (path, equal, value)) in built_in.chain(custom).enumerate() {
            let comma = if index == 0 { "" } else { "," };
            write!(f, "{comma}{path}{}{value}", if *equal { "=" } else { "!=" })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::Resource;

    fn pod() -> v1::Object {
        let owner_references = vec![v1::OwnerReference { uid: "u1".into(), ..Default::default() }];
        v1::Pod {
            metadata: Some(v1::ObjectMeta {
                name: "web".into(),
                namespace: "prod".into(),
                owner_references,
                ..Default::default()
            }),
            spec: Some(v1::PodSpec {
                node_name: "n1".into(),
                sandbox_class: "firecracker".into(),
                ..Default::default()
            }),
            ..Default::default()
        }
        .into_object()
    }

    fn event() -> v1::Object {
        let involved = v1::ObjectReference {
            kind: "Pod".into(),
            namespace: "prod".into(),
            name: "web".into(),
            uid: "u2".into(),
        };
        v1::Event {
            involved_object: Some(involved),
            r#type: "Warning".into(),
            reason: "Failed".into(),
            ..Default::default()
        }
        .into_object()
    }

    fn check(object: &v1::Object, text: &str, selected: bool) {
        let selector = FieldSelector::parse(object.kind().unwrap(), text).unwrap();
        assert_eq!(selector.matches(object), selected, "{text}");
        assert_eq!(
            FieldSelector::parse(object.kind().unwrap(), &selector.to_string()),
            Ok(selector)
        );
    }

    #[test]
    fn pods_are_selected_by_their_fields() {
        let pod = pod();
        check(&pod, "", true);
        check(&pod, "metadata.name=web", true);
        check(&pod, "metadata.name!=web", false);
        check(&pod, "metadata.namespace == prod, spec.nodeName=n1", true);
        check(&pod, "spec.nodeName=", false);
        check(&pod, "status.phase=Pending", true);
        check(&pod, "status.phase!=Running,class=microvm", true);
        check(&pod, "metadata.ownerReferences.uid=u1", true);
        check(&pod, "metadata.ownerReferences.uid=u2", false);
    }

    #[test]
    fn claims_are_selected_by_the_node_of_their_files() {
        let status =
            v1::PersistentVolumeClaimStatus { node_name: "n1".into(), ..Default::default() };
        let claim = v1::PersistentVolumeClaim { status: Some(status), ..Default::default() };
        check(&claim.clone().into_object(), "status.nodeName=n1", true);
        check(&claim.into_object(), "status.nodeName=n2", false);
    }

    #[test]
    fn events_are_selected_by_involved_object_type_and_reason() {
        let event = event();
        check(
            &event,
            "involvedObject.kind=Pod,involvedObject.name=web,involvedObject.namespace=prod,involvedObject.uid=u2",
            true,
        );
        check(&event, "involvedObject.uid=u3", false);
        check(&event, "type=Warning,reason!=Started", true);
    }

    #[test]
    fn the_fields_that_kubernetes_clients_select_by_are_known() {
        for (fields, selector) in [
            ("kind: Secret, type: a", "type=a"),
            ("kind: Event, source: a", "source=a"),
            ("kind: Node, spec: {unschedulable: true}", "spec.unschedulable=true"),
            ("kind: Service, spec: {type: a, clusterIP: b}", "spec.type=a,spec.clusterIP=b"),
            (
                "kind: Pod, spec: {restartPolicy: a, serviceAccountName: b}, status: {podIp: c}",
                "spec.restartPolicy=a,spec.serviceAccountName=b,status.podIP=c",
            ),
        ] {
            let text = format!("{{apiVersion: boss.dev/v1, {fields}}}");
            let object = crate::manifest::from_yaml(&text).unwrap().remove(0);
            check(&object, selector, true);
            check(&v1::Object::empty(object.kind().unwrap()), selector, false);
        }
    }

    #[test]
    fn exact_returns_the_value_of_an_equality_condition() {
        let selector =
            FieldSelector::parse(Kind::Pod, "status.phase!=Failed,spec.nodeName=n1").unwrap();
        assert_eq!(selector.exact(Field::NodeName), Some("n1"));
        assert_eq!(selector.exact(Field::Phase), None);
    }

    #[test]
    fn a_selector_error_includes_the_position() {
        for (text, expected) in
            [("x", 1), ("metadata.name=a,", 17), (",metadata.name=a", 1), ("metadata.name=a=b", 1)]
        {
            let result = FieldSelector::parse(Kind::Pod, text);
            assert!(
                matches!(result, Err(BadSelector::Syntax { position, .. }) if position == expected),
                "{text}: {result:?}"
            );
        }
        for (kind, text, expected) in
            [(Kind::Node, "spec.nodeName=a", 1), (Kind::Pod, "metadata.name=a,spec.x=1", 17)]
        {
            let result = FieldSelector::parse(kind, text);
            assert!(
                matches!(result, Err(BadSelector::UnknownField { position, .. }) if position == expected),
                "{text}: {result:?}"
            );
        }
    }
}
