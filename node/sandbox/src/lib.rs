//! Creates and supervises a single sandbox on this host: launcher, monitor, cgroups, namespaces and
//! logs. It is independent of pods, nodes and the registry.

pub mod files;
pub mod spec;
pub mod stop_signal;
pub mod user;
pub mod values;
pub mod variables;

pub mod attach;
pub mod checkpoint;
pub mod commands;
pub mod control;
pub mod copy;
mod descriptors;
pub mod launcher;
mod monitor;
pub mod netns;
pub mod process;
mod title;
pub mod wire;

pub mod cgroup;
pub mod container;
pub mod disk_usage;
pub mod file_group;
pub mod inodes;
pub mod logs;
pub mod mark;
pub mod meter;

pub use boss_base::proc_stat;

pub use file_group::FileGroup;
pub use spec::{Fence, SandboxId, Spec, Workload};
pub use user::User;
pub use values::Values;
