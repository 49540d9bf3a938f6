//! Derives a VM's size, and QEMU's limits on the host, from a container's limits. Pure: no I/O.

use boss_sandbox::{cgroup::Cgroup, spec::Limits};
use boss_vm::hardware::{CPUS_MAX, MachineType, Shape};

const MIB: u64 = 1 << 20;
const MEMORY_MIB_MIN: u64 = 256;
/// The memory that the guest's kernel and agent use, in addition to 1/32 of the memory for page
/// tables and page descriptors.
const KERNEL_MIB: u64 = 96;
/// The host memory for QEMU with its translated code, the shim, and the second QEMU that saves
/// a guest.
const OVERHEAD_MIB: u64 = 256;
/// The host task limit, for the threads of QEMU and the shim and for command relays. The pod's
/// own limit is enforced in the guest.
const HOST_TASKS_MAX: u64 = 2_048;

/// The node's capacity and defaults.
#[derive(Debug, Clone, Copy)]
pub(super) struct Node {
    pub(super) cpus: u32,
    pub(super) memory_mib: u64,
    /// The size of a VM without a memory limit.
    pub(super) default_memory_mib: u64,
}

/// Computes the VM's size. With the Boss kernel, the memory limit applies to the container's
/// processes, and sizes are rounded up so that a few warm guests serve all pods. A disk image gets
/// exactly the limit.
/// Without a limit, the default size grows to hold the memory request and the `sizeLimit` of each
/// tmpfs.
pub(super) fn shape(
    machine_type: MachineType,
    limits: &Limits,
    tmpfs_bytes: u64,
    has_agent: bool,
    node: Node,
) -> Shape {
    let memory_mib_for = |bytes: u64| {
        let mib = bytes.div_ceil(MIB).min(node.memory_mib);
        if !has_agent {
            return mib;
        }
        let needed = (mib + mib / 32 + KERNEL_MIB).max(MEMORY_MIB_MIN);
        needed.next_multiple_of((needed.next_power_of_two() / 8).max(128))
    };
    let requested_bytes = limits.memory_bytes_requested.unwrap_or(0).saturating_add(tmpfs_bytes);
    let memory_mib = match limits.memory_bytes_max {
        Some(limit) => memory_mib_for(limit),
        None if requested_bytes == 0 => node.default_memory_mib,
        None => memory_mib_for(requested_bytes).max(node.default_memory_mib),
    };
    let millis = limits.cpu_millis_max.or(limits.cpu_millis_requested).unwrap_or(0);
    let cpus = u32::try_from(millis.div_ceil(1_000)).unwrap_or(u32::MAX);
    Shape {
        board: machine_type,
        memory_mib,
        cpus: cpus.min(node.cpus).clamp(1, CPUS_MAX),
        has_balloon: has_agent,
        mapped_image_mib: 0,
    }
}

/// Returns the disk size: at least twice the limit, so that the agent terminates a pod that exceeds
/// the limit before its writes fail, as for containers.
pub(super) fn disk_bytes(limits: &Limits, default_gib: u64) -> u64 {
    limits.disk_bytes_max.map_or(0, |limit| limit.saturating_mul(2)).max(default_gib << 30)
}

/// Raises the limits of the sandbox's cgroups to fit the whole VM.
pub(super) fn raise_cgroup_limits(groups: &mut [Cgroup], shape: Shape) {
    for (name, value) in groups.iter_mut().flat_map(|group| &mut group.settings) {
        match name.as_str() {
            "memory.max" | "memory.limit_in_bytes" | "memory.memsw.limit_in_bytes" => {
                *value = ((shape.ram_mib() + OVERHEAD_MIB) * MIB).to_string();
            }
            "pids.max" => *value = HOST_TASKS_MAX.to_string(),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vm_size_fits_its_limits_and_is_capped_by_the_node() {
        let node = Node { cpus: 4, memory_mib: 8_192, default_memory_mib: 512 };
        let size = |memory_mib: Option<u64>, cpu_millis_max, has_agent| {
            let memory_bytes_max = memory_mib.map(|mib| mib * MIB);
            let limits = Limits { memory_bytes_max, cpu_millis_max, ..Limits::default() };
            let shape = shape(MachineType::Microvm, &limits, 0, has_agent, node);
            (shape.memory_mib, shape.cpus)
        };
        assert_eq!(size(None, None, true), (512, 1));
        assert_eq!(size(Some(16), Some(100), true), (256, 1));
        assert_eq!(size(Some(512), Some(1_001), true), (640, 2));
        assert_eq!(size(Some(1 << 40), Some(u64::MAX), true), (10_240, 4));
        assert_eq!(size(Some(300), None, false), (300, 1));
    }

    #[test]
    fn a_machine_without_a_limit_has_room_for_its_request_and_its_tmpfs() {
        let node = Node { cpus: 4, memory_mib: 8_192, default_memory_mib: 512 };
        let size = |request_mib: u64, tmpfs_mib: u64, has_agent| {
            let memory_bytes_requested = Some(request_mib * MIB);
            let limits = Limits { memory_bytes_requested, ..Limits::default() };
            shape(MachineType::Microvm, &limits, tmpfs_mib * MIB, has_agent, node).memory_mib
        };
        assert_eq!(size(64, 0, true), 512);
        assert_eq!(size(2_048, 0, true), 2_560);
        assert_eq!(size(64, 1_024, true), 1_280);
        assert_eq!(size(2_048, 0, false), 2_048);
    }
}
