//! Validation of Builds and ImageTags. The build controller reports errors in the Dockerfile.

use boss_proto::{
    builds,
    image::{Digest, Reference},
    intent::RestartPolicy,
    labels,
    snapshots::LAYERS_MAX,
    v1::{BuildSpec, ImageSource},
};

use super::{
    Report,
    workload::{TEMPLATE, check_no_node_name, check_template},
};

const TAGS_MAX: usize = 32;

pub(crate) fn check(spec: &BuildSpec, report: &mut Report) {
    check_no_node_name(spec.template.as_ref(), report);
    check_template(TEMPLATE, spec.template.as_ref(), &[RestartPolicy::Never], report);
    let pod = spec.template.as_ref().and_then(|template| template.spec.as_ref());
    if pod.is_some_and(|pod| pod.containers.len() + pod.init_containers.len() > 1) {
        report.add("spec.template.spec", "has several containers", "keep one");
    }
    if let Some(context) = &spec.context {
        report.check("spec.context.digest", context.digest.parse::<Digest>().map(drop));
        if context.node_name.is_empty() {
            report.add("spec.context.nodeName", "is missing", "upload with `bossctl build`");
        }
    }
    if let Some(source) = &spec.source {
        check_source(spec, source, report);
    }
    if spec.step_timeout_seconds == Some(0) {
        report.add("spec.stepTimeoutSeconds", "is 0", "use at least 1");
    }
    for (key, value) in &spec.tag_labels {
        let result = labels::check_key(key).and(labels::check_value(value));
        report.check(format!("spec.tagLabels[{key:?}]"), result);
    }
    for key in spec.tag_annotations.keys() {
        report.check(format!("spec.tagAnnotations[{key:?}]"), labels::check_key(key));
    }
    if spec.tags.len() > TAGS_MAX {
        let problem = format!("has {} entries, the limit is {TAGS_MAX}", spec.tags.len());
        return report.add("spec.tags", problem, "");
    }
    for (index, image) in spec.tags.iter().enumerate() {
        check_image_name(&format!("spec.tags[{index}]"), image, report);
    }
}

fn check_source(spec: &BuildSpec, source: &ImageSource, report: &mut Report) {
    if !spec.dockerfile.is_empty() {
        report.add("spec.source", "excludes spec.dockerfile", "remove one");
    }
    if source.image.is_empty() == source.layers.is_empty() {
        report.add("spec.source", "needs either an image or layers", "set one");
    } else if source.layers.is_empty() {
        report.check("spec.source.image", source.image.parse::<Reference>().map(drop));
    } else if spec.context.is_none() {
        report.add("spec.context", "is missing", "upload the layers first");
    }
    if source.layers.len() > LAYERS_MAX {
        let problem = format!("has {} entries, the limit is {LAYERS_MAX}", source.layers.len());
        return report.add("spec.source.layers", problem, "flatten the image");
    }
    for (index, layer) in source.layers.iter().enumerate() {
        report.check(format!("spec.source.layers[{index}]"), layer.parse::<Digest>().map(drop));
    }
}

pub(crate) fn check_image_name(field: &str, image: &str, report: &mut Report) {
    if builds::tag_name(image).is_none() {
        let problem = format!("{image:?} is not a valid name for a built image");
        report.add(field, problem, "use NAME[:TAG] in lower case, without a digest");
    }
}
