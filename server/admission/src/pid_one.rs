//! Applies the defaults of a Kubernetes manifest, under which a container's command is PID 1.

use boss_proto::{
    defaults,
    intent::Isolation,
    references,
    v1::{Object, PodSpec},
};
use boss_server_objects::pods::NATIVE_PROVIDER;

use super::{AdmissionContext, runtime::min_isolation};

impl AdmissionContext<'_> {
    /// Fills in the defaults. `init` stays as written if the pod needs a provider that always has
    /// an init, because no node could run it with `init: false`.
    pub(super) fn fill_kubernetes_defaults(
        &self,
        namespace: &str,
        old: Option<&Object>,
        object: &mut Object,
    ) {
        // An existing pod keeps its stored values, which are immutable.
        let is_existing_pod = old.is_some() && object.template().is_none();
        let written: Vec<Option<bool>> = references::spec_of(object)
            .filter(|spec| !is_existing_pod && self.requires_init(namespace, spec))
            .into_iter()
            .flat_map(|spec| spec.containers.iter().chain(&spec.init_containers))
            .map(|container| container.init)
            .collect();
        defaults::kubernetes::fill(old, object, self.has_service_links());
        let Some(spec) = defaults::spec_mut(object) else { return };
        let containers = spec.containers.iter_mut().chain(&mut spec.init_containers);
        for (container, init) in containers.zip(written) {
            container.init = init;
        }
    }

    /// Only the built-in container provider can run a program without an init.
    fn requires_init(&self, namespace: &str, spec: &PodSpec) -> bool {
        let name = spec.runtime_class_name.as_str();
        let is_native = name.is_empty()
            || self.runtime_class(name).is_some_and(|class| class.handler == NATIVE_PROVIDER);
        let is_isolated = [spec.isolation.as_str(), min_isolation(self.view, namespace)]
            .iter()
            .any(|text| text.parse().is_ok_and(|floor: Isolation| floor > Isolation::Namespaced));
        !is_native || is_isolated
    }
}
