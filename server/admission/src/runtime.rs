//! Resolves the inputs of provider selection: the pod's RuntimeClass and the minimum isolation of
//! its namespace. The result is written into the pod, so that the scheduler and apply need to read
//! nothing else.

use boss_proto::{
    defaults,
    intent::{Isolation, SandboxClass},
    key::Key,
    kind::Kind,
    object::Resource,
    quantity::Bytes,
    references,
    v1::{Namespace, Object, Pod, PodSpec, ResourceList, RuntimeClass},
};
use boss_raft_state::{ApplyVersion, View, feasible::ResourceAmounts};

use super::{AdmissionContext, checks::Report, policies::PolicyRequest, validate};

/// The namespace label that sets the minimum isolation of new pods.
pub(crate) const MIN_ISOLATION_LABEL: &str = "boss.dev/min-isolation";

/// The built-in RuntimeClasses, with their handlers and isolation.
pub const BUILT_IN: [(&str, &str, Isolation); 2] =
    [("docker", "docker", Isolation::Namespaced), ("gvisor", "runsc", Isolation::RuntimeSandboxed)];

/// The typical memory overhead of the guest kernel and QEMU. The kernel's page tables and
/// descriptors add another 32nd of the pod's memory.
const MACHINE_OVERHEAD_MIB: u64 = 160;

/// Returns the value of a namespace's [`MIN_ISOLATION_LABEL`]; empty if it is unset.
pub(crate) fn min_isolation<'v>(view: &'v View, namespace: &str) -> &'v str {
    let namespace = view.get(&Key::cluster(Kind::Namespace, namespace));
    let label = namespace.and_then(|record| record.metadata().labels.get(MIN_ISOLATION_LABEL));
    label.map_or("", String::as_str)
}

impl AdmissionContext<'_> {
    /// Applies the RuntimeClass and the minimum isolation. Runs before the defaults, which depend
    /// on the class, and again after the policies, which may set a RuntimeClass.
    pub(super) fn fill_runtime(
        &self,
        key: &Key,
        old: Option<&Pod>,
        pod: &mut Pod,
        report: &mut Report,
    ) {
        let Some(spec) = &mut pod.spec else { return };
        match old.and_then(|old| old.spec.as_ref()) {
            Some(stored) => self.keep_runtime(&key.namespace, stored, spec, report),
            None => {
                self.fill_from_runtime_class(spec, report);
                self.fill_from_namespace(&key.namespace, spec, report);
                check_candidates(spec, report);
                if self.view.apply_version() >= ApplyVersion::WITH_LARGE_OBJECTS {
                    fill_machine_overhead(spec);
                }
            }
        }
    }

    pub(super) fn runtime_class(&self, name: &str) -> Option<&RuntimeClass> {
        RuntimeClass::from_object(&self.view.get(&Key::cluster(Kind::RuntimeClass, name))?.object)
    }

    fn fill_from_runtime_class(&self, spec: &mut PodSpec, report: &mut Report) {
        let name = spec.runtime_class_name.clone();
        let class = self.runtime_class(&name);
        if class.is_none() && !name.is_empty() {
            let problem = format!("RuntimeClass {name:?} not found");
            let hint = if SandboxClass::alias_warning(&name).is_some() {
                "for a virtual machine, set spec.sandboxClass to microvm instead"
            } else {
                "`bossctl get runtimeclasses` lists them"
            };
            return report.add("spec.runtimeClassName", problem, hint);
        }
        let handler = class.map_or("", |class| &class.handler);
        if !spec.runtime_handler.is_empty() && spec.runtime_handler != handler {
            let hint = "set spec.runtimeClassName instead";
            return report.add("spec.runtimeHandler", "is set by the servers", hint);
        }
        handler.clone_into(&mut spec.runtime_handler);
        spec.overhead = class.and_then(|class| class.overhead.as_ref()?.pod_fixed.clone());
        let Some(class) = class else { return };
        let required = class.sandbox_class.parse().unwrap_or(SandboxClass::Container);
        match SandboxClass::resolve(spec) {
            // The container class is not a conflict, because it is the default for templates and
            // Kubernetes manifests.
            Ok(current)
                if has_explicit_class(spec)
                    && current != required
                    && current != SandboxClass::Container =>
            {
                let problem =
                    format!("is {current}, but RuntimeClass {name} is for class {required}");
                return report.add("spec.sandboxClass", problem, "remove the field");
            }
            Ok(_) => {}
            // Validation reports the error.
            Err(_) => return,
        }
        required.as_str().clone_into(&mut spec.sandbox_class);
        spec.runtime_class.clear();
        raise_isolation(spec, class.isolation.parse().unwrap_or(defaults::isolation_of(required)));
        let scheduling = class.scheduling.clone().unwrap_or_default();
        for (key, value) in scheduling.node_selector {
            let current = spec.node_selector.entry(key.clone()).or_insert_with(|| value.clone());
            if *current != value {
                let problem = format!("is {current:?}, but RuntimeClass {name} needs {value:?}");
                report.add(format!("spec.nodeSelector[{key:?}]"), problem, "remove the field");
            }
        }
        for toleration in scheduling.tolerations {
            if !spec.tolerations.contains(&toleration) {
                spec.tolerations.push(toleration);
            }
        }
        let resources = class.defaults.as_ref().and_then(|defaults| defaults.resources.as_ref());
        if let Some(resources) = resources.filter(|_| spec.resources.is_none()) {
            for container in &mut spec.containers {
                let current = container.resources.as_ref();
                if current
                    .is_none_or(|current| current.requests.is_none() && current.limits.is_none())
                {
                    container.resources = Some(resources.clone());
                }
            }
        }
    }

    fn fill_from_namespace(&self, namespace: &str, spec: &mut PodSpec, report: &mut Report) {
        let label = min_isolation(self.view, namespace);
        if label.is_empty() {
            return;
        }
        let floor = match label.parse::<Isolation>() {
            Ok(floor) => floor,
            Err(error) => {
                let problem = format!("has an invalid label {MIN_ISOLATION_LABEL}: {error}");
                return report.add("metadata.namespace", problem, "ask an administrator");
            }
        };
        if raise_isolation(spec, floor) {
            defaults::open_class(spec);
        }
        if floor > Isolation::SharedHost && defaults::class_of(spec) == Ok(SandboxClass::Process) {
            let problem = format!(
                "is process, which shares its host, but namespace {namespace} requires the isolation {floor}"
            );
            report.add("spec.sandboxClass", problem, "run it from an image");
        }
    }

    /// Keeps the fields that admission set on the stored pod, because manifests omit them.
    fn keep_runtime(
        &self,
        namespace: &str,
        stored: &PodSpec,
        spec: &mut PodSpec,
        report: &mut Report,
    ) {
        const RECREATE_HINT: &str = "delete the pod and create it again";
        if !["", &stored.runtime_class_name].contains(&&*spec.runtime_class_name) {
            report.add("spec.runtimeClassName", "cannot change", RECREATE_HINT);
        }
        spec.runtime_class_name.clone_from(&stored.runtime_class_name);
        spec.runtime_handler.clone_from(&stored.runtime_handler);
        spec.overhead.clone_from(&stored.overhead);
        let class = self.runtime_class(&stored.runtime_class_name);
        let namespace_floor = min_isolation(self.view, namespace).parse::<Isolation>().ok();
        let has_class = !stored.runtime_class_name.is_empty();
        // Never exceed the pod's stored isolation, so that a pod that predates the label can still
        // be stopped.
        let stored_isolation = stored.isolation.parse::<Isolation>().ok();
        let floor =
            if has_class { stored_isolation } else { namespace_floor.min(stored_isolation) };
        if let Some(floor) = floor {
            raise_isolation(spec, floor);
        }
        let had_candidates = floor > Some(Isolation::Namespaced)
            && SandboxClass::resolve(stored)
                .is_ok_and(|class| defaults::IMAGE_CLASSES.contains(&class));
        if spec.sandbox_class == SandboxClass::Container.as_str() && (has_class || had_candidates) {
            spec.sandbox_class.clone_from(&stored.sandbox_class);
        }
        if has_class && SandboxClass::resolve(spec) != SandboxClass::resolve(stored) {
            report.add("spec.sandboxClass", "is decided by the pod's RuntimeClass", RECREATE_HINT);
        }
        let keeps_candidates = had_candidates || !spec.candidate_classes.is_empty();
        spec.candidate_classes.clear();
        if keeps_candidates && spec.sandbox_class == stored.sandbox_class {
            spec.candidate_classes.clone_from(&stored.candidate_classes);
        }
        let Some(scheduling) = class.and_then(|class| class.scheduling.as_ref()) else { return };
        for (key, value) in &stored.node_selector {
            if scheduling.node_selector.contains_key(key) {
                spec.node_selector.insert(key.clone(), value.clone());
            }
        }
        for toleration in &stored.tolerations {
            if scheduling.tolerations.contains(toleration) && !spec.tolerations.contains(toleration)
            {
                spec.tolerations.push(toleration.clone());
            }
        }
    }

    /// Clears the candidate classes unless validation and the policies accept the pod with each of
    /// them.
    pub(super) fn narrow_candidates(&self, key: &Key, pod: &mut Pod) {
        let Some(spec) = pod.spec.as_ref().filter(|spec| !spec.candidate_classes.is_empty()) else {
            return;
        };
        let notes = self.notes.take();
        let is_accepted = |class: &String| {
            let mut candidate_spec = spec.clone();
            candidate_spec.sandbox_class.clone_from(class);
            candidate_spec.candidate_classes.clear();
            let candidate = Pod { spec: Some(candidate_spec), ..pod.clone() };
            let mut report = Report::default();
            validate::pod::check(None, &candidate, &mut report);
            let candidate = candidate.into_object();
            let operation = boss_policy::Operation::Create;
            let request = PolicyRequest { operation, key, object: Some(&candidate), old: None };
            report.is_empty() && self.evaluate_policies(request).is_ok()
        };
        let mut others =
            spec.candidate_classes.iter().filter(|class| **class != spec.sandbox_class);
        let all_accepted = others.all(is_accepted);
        self.notes.replace(notes);
        if let Some(spec) = pod.spec.as_mut().filter(|_| !all_accepted) {
            spec.candidate_classes.clear();
            spec.overhead = None;
        }
    }

    /// Warns about an alias that suggests another hypervisor. Runs before the defaults replace the
    /// alias.
    pub(super) fn warn_about_alias(&self, object: &Object) {
        let Some(spec) = references::spec_of(object) else { return };
        let mut classes = [spec.sandbox_class.as_str(), spec.runtime_class.as_str()].into_iter();
        if let Some(message) = classes.find_map(SandboxClass::alias_warning) {
            self.warn("system:pods", message);
        }
    }
}

fn has_explicit_class(spec: &PodSpec) -> bool {
    !spec.sandbox_class.is_empty() || !spec.runtime_class.is_empty()
}

/// Sets the overhead of a pod that runs, or may run, in a virtual machine, unless its RuntimeClass
/// has set one. Binding the pod to another class drops it.
fn fill_machine_overhead(spec: &mut PodSpec) {
    let is_machine =
        matches!(SandboxClass::resolve(spec), Ok(SandboxClass::Microvm | SandboxClass::Vm));
    if spec.overhead.is_none() && (is_machine || !spec.candidate_classes.is_empty()) {
        let mib = MACHINE_OVERHEAD_MIB + (ResourceAmounts::total_limits(spec).memory >> 20) / 32;
        let memory = Bytes(mib << 20).to_string();
        spec.overhead = Some(ResourceList { memory, ..ResourceList::default() });
    }
}

/// Raises the pod's isolation to `floor`. Returns whether it was lower.
fn raise_isolation(spec: &mut PodSpec, floor: Isolation) -> bool {
    let requested = match spec.isolation.as_str() {
        "" => defaults::class_of(spec).ok().map(defaults::isolation_of),
        value => value.parse().ok(),
    };
    let is_lower = requested.is_some_and(|requested| requested < floor);
    if is_lower {
        floor.as_str().clone_into(&mut spec.isolation);
    }
    is_lower
}

/// Validates the candidate classes. The scheduler chooses a class only for a container pod without
/// a RuntimeClass, and only among the classes that run images.
fn check_candidates(spec: &mut PodSpec, report: &mut Report) {
    let is_container = defaults::class_of(spec) == Ok(SandboxClass::Container);
    if !is_container || !spec.runtime_class_name.is_empty() {
        spec.candidate_classes.clear();
    }
    let image_classes = defaults::IMAGE_CLASSES.map(SandboxClass::as_str);
    if !spec.candidate_classes.is_empty() && spec.candidate_classes != image_classes {
        let hint = "remove the field, and set spec.isolation without spec.sandboxClass";
        report.add("spec.candidateClasses", "is set by the servers", hint);
    }
}

/// Validates the minimum isolation label, because a misspelled value would reject every pod in the
/// namespace.
pub(super) fn check_label(old: Option<&Namespace>, namespace: &Namespace, report: &mut Report) {
    fn label(namespace: &Namespace) -> Option<&String> {
        namespace.metadata()?.labels.get(MIN_ISOLATION_LABEL)
    }
    if let Some(value) =
        label(namespace).filter(|new_value| old.and_then(label) != Some(*new_value))
    {
        report.check_value::<Isolation>(format!("metadata.labels[{MIN_ISOLATION_LABEL:?}]"), value);
    }
}
