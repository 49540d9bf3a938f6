//! Resolves a pod's priority from its PriorityClass when the pod is created. Two classes for
//! critical system pods are built in.

use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    references,
    v1::{Object, Pod, PodSpec, PriorityClass},
};
use boss_raft_state::{ApplyVersion, rbac::Attributes};
use boss_server_access::error::Refusal;

use super::{AdmissionContext, checks::Report};

/// The built-in classes, which rank above all user-defined ones.
pub const BUILT_IN: [(&str, i32, &str); 2] = [
    ("system-cluster-critical", 2_000_000_000, "For system pods that are critical to the cluster."),
    ("system-node-critical", 2_000_001_000, "For system pods that are critical to their node."),
];
/// The highest value of a user-defined class.
const VALUE_MAX: i32 = 1_000_000_000;
/// The name prefix reserved for built-in classes.
const RESERVED_PREFIX: &str = "system-";

/// The value and the preemption policy of a class.
struct ResolvedPriority {
    value: i32,
    preemption_policy: String,
}

impl From<&PriorityClass> for ResolvedPriority {
    fn from(class: &PriorityClass) -> Self {
        Self { value: class.value, preemption_policy: class.preemption_policy.clone() }
    }
}

impl AdmissionContext<'_> {
    /// Copies the priority of its class into a new pod. A priority of 0 is left unset.
    pub(super) fn fill_priority(&self, pod: &mut Pod, report: &mut Report) {
        let Some(spec) = &mut pod.spec else { return };
        // Older servers would drop the field.
        if self.view.apply_version() < ApplyVersion::WITH_SERVICES {
            return;
        }
        let resolved = match spec.priority_class_name.as_str() {
            "" => self.default_class(spec),
            name => match self.class(name) {
                Some(class) => Some(class),
                None => {
                    let problem = format!("priority class {name} not found");
                    let hint = "create it first, or remove the field";
                    return report.add("spec.priorityClassName", problem, hint);
                }
            },
        };
        let value = resolved.as_ref().map_or(0, |class| class.value);
        if let Some(priority) = spec.priority.filter(|priority| *priority != value) {
            let problem = format!("is {priority}, but its priority class has the value {value}");
            report.add("spec.priority", problem, "set spec.priorityClassName instead");
        }
        spec.priority = (value != 0).then_some(value);
        if let Some(class) = resolved.filter(|found| found.preemption_policy == "Never") {
            spec.preemption_policy = class.preemption_policy;
        }
    }

    fn class(&self, name: &str) -> Option<ResolvedPriority> {
        let stored = self.view.get(&Key::cluster(Kind::PriorityClass, name));
        let stored = stored.and_then(|record| PriorityClass::from_object(&record.object));
        let built_in = || {
            let (_, value, _) =
                BUILT_IN.into_iter().find(|(built_in_name, ..)| *built_in_name == name)?;
            Some(ResolvedPriority { value, preemption_policy: String::new() })
        };
        stored.map(ResolvedPriority::from).or_else(built_in)
    }

    /// Resolves the default class. If there are several, the lowest wins, as in Kubernetes.
    fn default_class(&self, spec: &mut PodSpec) -> Option<ResolvedPriority> {
        let default = self.default_classes().min_by_key(|(_, class)| class.value);
        default.map(|(name, class)| {
            spec.priority_class_name = name;
            ResolvedPriority::from(class)
        })
    }

    fn default_classes(&self) -> impl Iterator<Item = (String, &PriorityClass)> {
        let classes = self.view.list(Kind::PriorityClass, None).filter_map(|record| {
            Some((record.key.name.clone(), PriorityClass::from_object(&record.object)?))
        });
        classes.filter(|(_, class)| class.global_default)
    }

    /// Validates a PriorityClass.
    pub(super) fn check_class(
        &self,
        old: Option<&PriorityClass>,
        class: &PriorityClass,
        report: &mut Report,
    ) {
        let name = class.metadata.as_ref().map_or("", |metadata| &metadata.name);
        let built_in = BUILT_IN.iter().find(|(built_in_name, ..)| *built_in_name == name);
        match built_in {
            Some((_, value, _)) if class.value != *value => {
                report.add(
                    "value",
                    "cannot be changed in a built-in class",
                    "create another class",
                );
            }
            None if name.starts_with(RESERVED_PREFIX) => {
                let problem = format!(
                    "begins with {RESERVED_PREFIX}, which is reserved for built-in classes"
                );
                report.add("metadata.name", problem, "choose another name");
            }
            None if class.value > VALUE_MAX => {
                let problem = format!("is {}, the maximum is {VALUE_MAX}", class.value);
                report.add("value", problem, "");
            }
            _ => {}
        }
        check_preemption_policy("preemptionPolicy", &class.preemption_policy, report);
        if old.is_some_and(|old| old.value != class.value) {
            let hint = "delete the class and create it again: existing pods keep their priority";
            report.add("value", "cannot change", hint);
        }
        let other = self.default_classes().find(|(other, _)| other != name);
        if let Some((other, _)) = other.filter(|_| class.global_default) {
            let problem = format!("is true, but {other} is already the default");
            report.add("globalDefault", problem, "set it to false in one of them");
        }
    }

    /// Restricts the use of the built-in classes, whose pods can preempt all others.
    pub(super) fn check_critical(
        &self,
        old: Option<&Object>,
        object: &Object,
    ) -> Result<(), Refusal> {
        let class =
            |object: &Object| Some(references::spec_of(object)?.priority_class_name.clone());
        let built_in_class = class(object)
            .filter(|name| BUILT_IN.iter().any(|(built_in_name, ..)| built_in_name == name));
        let Some(name) = built_in_class.filter(|name| old.and_then(class).as_ref() != Some(name))
        else {
            return Ok(());
        };
        let key = Key::cluster(Kind::PriorityClass, &*name);
        let decision = self.view.authorize(self.caller, &Attributes::for_object("create", &key));
        if decision.allowed {
            return Ok(());
        }
        let reason = format!(
            "pods of class {name} preempt all others, so using it requires permission to create such classes: {}",
            decision.reason
        );
        Err(Refusal::Forbidden { reason })
    }
}

/// Validates a preemption policy.
pub(super) fn check_preemption_policy(field: &str, value: &str, report: &mut Report) {
    if !matches!(value, "" | "PreemptLowerPriority" | "Never") {
        let problem = format!("is {value:?}");
        report.add(field, problem, "use PreemptLowerPriority or Never");
    }
}
