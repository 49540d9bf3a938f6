//! Validation of SandboxPools.

use boss_proto::{
    image::Reference,
    intent::{RestartPolicy, RunState},
    pools::{IMAGES_MAX, SIZE_MAX},
    v1::SandboxPoolSpec,
};

use super::{
    Report,
    workload::{TEMPLATE, check_max, check_no_node_name, check_template, require_spec},
};

pub(crate) fn check(spec: Option<&SandboxPoolSpec>, report: &mut Report) {
    let Some(spec) = require_spec(spec, report) else { return };
    check_no_node_name(spec.template.as_ref(), report);
    check_template(TEMPLATE, spec.template.as_ref(), RestartPolicy::ALL, report);
    let pod = spec.template.as_ref().and_then(|template| template.spec.as_ref());
    if let Some(Ok(state)) = pod.map(RunState::of)
        && state != RunState::Running
    {
        let problem = format!("is {state}, but a pool keeps running pods");
        report.add("spec.template.spec.runState", problem, "remove the field");
    }
    if pod.is_some_and(|pod| pod.active_deadline_seconds.is_some()) {
        let hint = "use expiry.afterSeconds, which counts from the claim";
        report.add(
            "spec.template.spec.activeDeadlineSeconds",
            "would terminate unclaimed pods",
            hint,
        );
    }
    check_max("spec.buffer", spec.buffer, SIZE_MAX, report);
    check_max("spec.min", Some(spec.min), SIZE_MAX, report);
    for (field, count) in [("spec.min", spec.min), ("spec.buffer", spec.buffer.unwrap_or(0))] {
        if spec.max != 0 && count > spec.max {
            let problem = format!("is {count}, which is more than spec.max ({})", spec.max);
            report.add(field, problem, "lower it, or raise spec.max");
        }
    }
    if spec.images.len() > IMAGES_MAX {
        let problem = format!("has {} entries, the limit is {IMAGES_MAX}", spec.images.len());
        return report.add("spec.images", problem, "");
    }
    for (index, image) in spec.images.iter().enumerate() {
        report.check(format!("spec.images[{index}]"), image.parse::<Reference>().map(drop));
    }
}
