//! Validation of RuntimeClasses.

use boss_proto::{
    intent::{Isolation, SandboxClass},
    labels,
    quantity::Amounts,
    v1::{PodSpec, RuntimeClass},
};

use super::{Report, pod};

pub(crate) fn check(stored: Option<&RuntimeClass>, class: &RuntimeClass, report: &mut Report) {
    if class.handler.is_empty() {
        let hint = "use a provider that `bossctl get sandboxclasses` lists, such as runsc";
        report.add("handler", "is empty", hint);
    } else {
        report.check("handler", labels::check_name(&class.handler));
    }
    report.check_value::<SandboxClass>("sandboxClass", &class.sandbox_class);
    report.check_value::<Isolation>("isolation", &class.isolation);
    let overhead = class.overhead.as_ref().and_then(|overhead| overhead.pod_fixed.as_ref());
    if let Some(Err(error)) = overhead.map(Amounts::try_from) {
        let field = format!("overhead.podFixed.{}", error.field);
        report.add(field, error.source, "use a quantity such as 250m or 120Mi");
    }
    let resources = class.defaults.as_ref().and_then(|defaults| defaults.resources.as_ref());
    pod::check_resources("defaults.resources", resources, report);
    let scheduling = class.scheduling.clone().unwrap_or_default();
    let pod_spec = PodSpec {
        node_selector: scheduling.node_selector,
        tolerations: scheduling.tolerations,
        ..PodSpec::default()
    };
    let mut problems = Report::default();
    pod::placement::check(&pod_spec, &mut problems);
    report.merge(problems, "spec", "scheduling");
    let Some(stored) = stored else { return };
    for (field, is_changed) in [
        ("handler", stored.handler != class.handler),
        ("sandboxClass", stored.sandbox_class != class.sandbox_class),
    ] {
        if is_changed {
            report.add(field, "cannot change", "delete the RuntimeClass and create it again");
        }
    }
}
