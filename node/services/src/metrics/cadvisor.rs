//! Renders samples in the Prometheus text format, with the metric names and labels of cAdvisor in
//! the kubelet. Pure: no I/O and no clock.

mod families;

use std::{fmt::Write, sync::Arc};

use boss_node_runtime::guest::Usage;
use boss_proto::quantity::Amounts;
use boss_sandbox::spec::Limits;

use self::families::{FAMILIES, Family, LabelSet};
use super::sample::{ContainerInfo, ContainerSample, NodeSample, PodSample};

/// The number of series in one chunk of a response, which has several megabytes on a full node.
const CHUNK_SERIES: usize = 128;

/// The fixed properties of the node.
pub(super) struct Node {
    pub(super) name: String,
    pub(super) capacity: Amounts,
}

/// A container or the whole machine, with its rendered labels.
struct Target {
    labels: String,
    /// Set for only one container of each pod, because they share the interface.
    network_labels: Option<String>,
    info: Option<Arc<ContainerInfo>>,
    usage: Usage,
    unix_millis: u64,
}

/// Returns the text in chunks, each of which is rendered on demand.
pub(super) fn render(
    node: &Node,
    machine: Option<NodeSample>,
    pods: &[Arc<PodSample>],
) -> Box<dyn Iterator<Item = String> + Send> {
    let mut targets = Vec::with_capacity(pods.len() + 1);
    targets.extend(machine.map(|sample| Target::machine(&node.name, sample)));
    for pod in pods {
        targets.extend(
            (0..pod.containers.len()).map(|index| Target::container(&node.name, pod, index)),
        );
    }
    let chunks_per_family = targets.len().div_ceil(CHUNK_SERIES);
    let chunks = (0..FAMILIES.len() * chunks_per_family).map(move |index| {
        let family = &FAMILIES[index / chunks_per_family];
        let first = index % chunks_per_family * CHUNK_SERIES;
        let mut text = if first == 0 { header(family.name, family.help) } else { String::new() };
        for target in targets.iter().skip(first).take(CHUNK_SERIES) {
            target.write(family, &mut text);
        }
        text
    });
    Box::new(std::iter::once(capacity(node)).chain(chunks))
}

fn capacity(node: &Node) -> String {
    let labels = labels(&[("node", &node.name)]);
    let gauges = [
        ("machine_cpu_cores", "The node's CPU capacity.", node.capacity.cpu.0 as f64 / 1e3),
        ("machine_memory_bytes", "The node's memory capacity.", node.capacity.memory.0 as f64),
    ];
    gauges
        .map(|(name, help, value)| format!("{}{name}{{{labels}}} {value}\n", header(name, help)))
        .concat()
}

impl Target {
    fn machine(node: &str, sample: NodeSample) -> Self {
        let network = |name: String| labels(&[("id", "/"), ("node", node), ("interface", &name)]);
        Self {
            labels: labels(&[("id", "/"), ("node", node)]),
            network_labels: sample.interface.map(network),
            info: None,
            usage: sample.usage,
            unix_millis: sample.time.unix_millis,
        }
    }

    fn container(node: &str, pod: &PodSample, index: usize) -> Self {
        let ContainerSample { info, usage } = &pod.containers[index];
        let with = |name: &str, last: (&str, &str)| {
            labels(&[
                ("id", &format!("/boss/{name}")),
                ("name", name),
                ("image", &info.image),
                ("node", node),
                ("namespace", &info.namespace),
                ("pod", &info.pod),
                last,
            ])
        };
        Self {
            labels: with(&info.id.to_string(), ("container", info.name.as_str())),
            network_labels: (index == 0).then(|| with(&info.id.uid, ("interface", "eth0"))),
            info: Some(Arc::clone(info)),
            usage: *usage,
            unix_millis: pod.time.unix_millis,
        }
    }

    fn limits(&self) -> Option<&Limits> {
        Some(&self.info.as_ref()?.limits)
    }

    fn if_cpu_limited(&self, value: u64) -> Option<f64> {
        self.limits()?.cpu_millis_max.map(|_| value as f64)
    }

    /// Writes one series with the time of its sample. With the time of the scrape, rates would be
    /// off by up to a sampling interval.
    fn write(&self, family: &Family, text: &mut String) {
        let Some(value) = (family.value)(self) else { return };
        let (labels, extra) = match (&family.labels, &self.network_labels) {
            (LabelSet::Container, _) => (&self.labels, ""),
            (LabelSet::Cpu, _) => (&self.labels, r#",cpu="total""#),
            // Dashboards select devices by patterns such as `/dev.+`.
            (LabelSet::Disk, _) => (&self.labels, r#",device="/dev/total""#),
            (LabelSet::Network, Some(labels)) => (labels, ""),
            (LabelSet::Network, None) => return,
        };
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{}{{{labels}{extra}}} {value} {}", family.name, self.unix_millis);
    }
}

fn header(name: &str, help: &str) -> String {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    format!("# HELP {name} {help}\n# TYPE {name} {kind}\n")
}

fn labels(pairs: &[(&str, &str)]) -> String {
    let mut text = String::new();
    for (name, value) in pairs {
        let separator = if text.is_empty() { "" } else { "," };
        let value = value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        let _ = write!(text, "{separator}{name}=\"{value}\"");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_value_cannot_end_its_label_or_its_line() {
        assert_eq!(
            labels(&[("image", "a\"} 1\nb\\"), ("pod", "c")]),
            r#"image="a\"} 1\nb\\",pod="c""#
        );
    }

    #[test]
    fn the_manual_lists_every_metric() {
        let page = include_str!("../../../../docs/operate/metrics.md");
        for family in FAMILIES {
            assert!(page.contains(&format!("`{}`", family.name)), "{}", family.name);
        }
    }
}
