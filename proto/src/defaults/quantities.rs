//! Finds the quantities in objects and rounds each according to its unit.

use crate::{
    quantity::rounding,
    v1::{PersistentVolumeClaim, PodSpec, ResourceList, object::Body},
};

/// Rewrites the quantities that only Kubernetes' syntax allows.
pub(super) fn round(body: &mut Body) {
    match body {
        Body::Pod(pod) => pod.spec.iter_mut().for_each(round_pod),
        Body::PersistentVolumeClaim(claim) => round_claim(claim),
        Body::RuntimeClass(class) => {
            class
                .overhead
                .iter_mut()
                .flat_map(|overhead| &mut overhead.pod_fixed)
                .for_each(round_list);
            for resources in class.defaults.iter_mut().flat_map(|defaults| &mut defaults.resources)
            {
                resources.requests.iter_mut().chain(&mut resources.limits).for_each(round_list);
            }
        }
        Body::StatefulSet(set) => {
            set.spec
                .iter_mut()
                .flat_map(|spec| &mut spec.volume_claim_templates)
                .for_each(round_claim);
        }
        Body::LimitRange(range) => {
            for item in range.spec.iter_mut().flat_map(|spec| &mut spec.limits) {
                let lists = [
                    &mut item.min,
                    &mut item.max,
                    &mut item.default_limit,
                    &mut item.default_request,
                ];
                lists.into_iter().flatten().for_each(round_list);
                rounding::bytes(&mut item.min_storage);
                rounding::bytes(&mut item.max_storage);
            }
        }
        Body::ResourceQuota(quota) => {
            for (key, amount) in quota.spec.iter_mut().flat_map(|spec| &mut spec.hard) {
                match key.strip_prefix("requests.").or_else(|| key.strip_prefix("limits.")) {
                    Some("cpu") => rounding::cpu(amount),
                    Some("gpu") | None => rounding::count(amount),
                    Some(_) => rounding::bytes(amount),
                }
            }
        }
        _ => {}
    }
    body.template_mut().into_iter().flat_map(|template| &mut template.spec).for_each(round_pod);
}

fn round_pod(spec: &mut PodSpec) {
    let containers = spec.containers.iter_mut().chain(&mut spec.init_containers);
    for resources in
        containers.flat_map(|container| &mut container.resources).chain(&mut spec.resources)
    {
        resources.requests.iter_mut().chain(&mut resources.limits).for_each(round_list);
    }
    for empty_dir in spec.volumes.iter_mut().flat_map(|volume| &mut volume.empty_dir) {
        rounding::bytes(&mut empty_dir.size_limit);
    }
}

fn round_claim(claim: &mut PersistentVolumeClaim) {
    for resources in claim.spec.iter_mut().flat_map(|spec| &mut spec.resources) {
        for amount in resources.requests.iter_mut().chain(&mut resources.limits) {
            rounding::bytes(&mut amount.storage);
        }
    }
}

fn round_list(list: &mut ResourceList) {
    let ResourceList { cpu, memory, disk, ephemeral_storage, gpu, network_bandwidth, extended } =
        list;
    rounding::cpu(cpu);
    rounding::count(gpu);
    extended.values_mut().for_each(rounding::count);
    [memory, disk, ephemeral_storage, network_bandwidth].into_iter().for_each(rounding::bytes);
}
