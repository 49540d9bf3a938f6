//! Native containers. The types here describe a container, and the submodules create its
//! namespaces, root file system and privileges in the monitor's child processes.

pub(crate) mod apparmor;
mod cgroup_mounts;
mod copying;
mod detached_mounts;
mod devices;
pub mod external;
mod fork;
mod identity;
pub(crate) mod init;
pub mod lazy_layers;
mod masks;
mod mount_table;
mod mounts;
mod namespaces;
mod network;
mod pause;
mod private_users;
mod privileges;
mod root;
mod root_device;
mod sealed;
mod seccomp;
mod sibling;
mod sysctls;
mod template;
mod user_namespace;
pub mod vm_support;
mod volumes;

use std::{
    fmt::{self, Display},
    io,
    net::IpAddr,
    path::PathBuf,
};

use boss_guest::{default_user, root_dir};
use boss_proto::image::Credentials;
use serde::{Deserialize, Serialize};

use crate::SandboxId;

pub(crate) use copying::{CopyTarget, enter_for_copy};
pub(crate) use detached_mounts::DetachedMounts;
pub(crate) use fork::{
    ChildStatus, Forked, StatusSender, check_single_threaded, fork, set_undumpable,
};
pub use identity::Identity;
pub(crate) use mount_table::{ExternalMount, external_mounts};
pub(crate) use namespaces::{
    ContainerConfig, Namespaces, build, clone_flags, failure_status, join_cgroups, unshare_cgroups,
};
pub(crate) use network::enter_network;
pub(crate) use pause::Pause;
pub use private_users::ID_RANGE_SIZE;
pub(crate) use private_users::PrivateUsers;
pub(crate) use privileges::Privileges;
pub use root_device::RootDevice;
pub(crate) use root_dir::change_directory;
pub(crate) use sealed::seal;
pub use seccomp::compile::SeccompFilter;
pub(crate) use sibling::Sibling;
pub(crate) use template::Template;
pub(crate) use user_namespace::gain_capabilities;
pub use user_namespace::has_subordinate_ids;
pub use volumes::copy_contents;

/// The directory, next to a container's plan, that holds its writable layer and the overlayfs work
/// directory.
pub const FILES: &str = "files";
/// The container's writable layer, in [`FILES`].
pub const UPPER: &str = "upper";
/// The overlayfs work directory, in [`FILES`].
pub const WORK: &str = "work";

/// A placeholder for the pod's IP address in environment values, until the address is assigned. It
/// is a NUL character, which no user-supplied value can contain.
pub const POD_ADDRESS: &str = "\0";

/// The specification of a container. New fields need a default, because plans outlive the build
/// that wrote them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Container {
    /// The image reference from the pod.
    pub image: String,
    /// The artifact to run if there is no image.
    pub artifact: Option<Artifact>,
    /// Settings for WebAssembly modules.
    pub wasm: Wasm,
    /// The image pull policy: `Always`, `IfNotPresent` or `Never`.
    pub image_pull_policy: String,
    /// If not empty, the image needs a signature by one of these keys.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub image_keys: Vec<String>,
    /// Registry credentials, in the order to try them. They are never written to disk.
    #[serde(skip)]
    pub pull_credentials: Vec<Credentials>,
    /// The host name.
    pub hostname: String,
    /// The DNS domain in which the host name resolves, or empty for none.
    pub domain: String,
    /// Additional lines for `/etc/hosts`.
    pub hosts: Vec<String>,
    /// Lines for `/etc/resolv.conf`, appended after the host's.
    pub resolver: Vec<String>,
    /// Whether to omit the host's lines from `/etc/resolv.conf`.
    pub without_host_resolver: bool,
    /// Whether to omit the search domains for short service names.
    pub without_services: bool,
    /// Whether to use the cluster's DNS even on the host network.
    pub with_services: bool,
    /// Whether to set environment variables with the addresses of the namespace's services.
    pub service_links: bool,
    /// The network mode.
    pub network: Network,
    /// The uid of the pod whose network namespace the container joins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network_owner: Option<String>,
    /// Whether to create `/.dockerenv`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_dockerenv: bool,
    /// Whether the container has a private user namespace that maps to unprivileged host IDs.
    #[serde(rename = "own_users")]
    pub has_user_namespace: bool,
    /// The host ports to forward to the container, if it has its own network.
    pub ports: Vec<Port>,
    /// The pod's egress list. Empty allows the internet.
    pub egress: Vec<String>,
    /// The number of GPUs.
    pub gpus: u32,
    /// The host device nodes to expose in the container, at the same paths.
    pub host_devices: Vec<PathBuf>,
    /// Whether the container may connect to the cluster's API servers.
    #[serde(rename = "speaks")]
    pub allows_api_access: bool,
    /// Whether the program itself is PID 1, without an init.
    pub without_init: bool,
    /// Whether the pod's containers share one PID namespace. PID 1 is then a pause process, and
    /// there is no init.
    pub shares_processes: bool,
    /// Whether the container is in the host's PID namespace. There is no init.
    pub has_host_pid: bool,
    /// The running container of the pod whose PID namespace this one joins. There is no init.
    pub pid_target: Option<String>,
    /// The sysctl names and values to set in the pod's namespaces.
    pub sysctls: Vec<(String, String)>,
    /// The user and privileges.
    pub security: Security,
    /// Whether the pod asks for the AppArmor profile `Unconfined`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub without_apparmor: bool,
    /// The volume mounts, in mount order.
    pub mounts: Vec<Mount>,
    /// Whether the pod has other containers. They share the UTS, IPC and network namespaces.
    #[serde(rename = "has_others")]
    pub has_sibling_containers: bool,
    /// The path of the termination message file, or empty for none.
    pub termination_message: PathBuf,
    /// Set for a virtual machine that boots a disk image or its own kernel, and therefore has no command.
    pub boot_disk: Option<BootDisk>,
    /// Whether to add the user `user` and `/home/user` if the image lacks them.
    pub has_default_user: bool,
    /// The PEM certificate of the credential proxy's CA, or empty for none.
    pub trusted_ca: String,
    /// The variables of the credential proxy, which sudo must keep.
    pub sudo_variables: Vec<String>,
    /// The CA files that the image names in variables which the credential proxy replaces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub image_bundles: Vec<String>,
    /// The mounts that a virtual machine keeps in its own memory.
    pub tmpfs: Vec<Tmpfs>,
    /// Whether the pod requests the isolation level `hardwareVirtualized`.
    pub needs_kvm: bool,
}

impl Container {
    /// Whether the container's first process is PID 1 of a new namespace.
    pub(crate) fn has_own_pid_namespace(&self) -> bool {
        !self.shares_processes && !self.has_host_pid && self.pid_target.is_none()
    }
}

/// A volume in memory that no other running container uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tmpfs {
    /// The mount path in the container.
    pub target: PathBuf,
    /// The volume's `sizeLimit`.
    pub bytes_max: Option<u64>,
}

/// A pod's reference to a module, a disk or a directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Artifact {
    /// An `ArtifactType`.
    pub kind: String,
    /// The URI to fetch, without the digest.
    pub uri: String,
    /// The path on the node.
    pub path: String,
    /// `sha256:HEX` if the URI ends in `#sha256=HEX`, and otherwise empty.
    pub digest: String,
}

/// The settings of a pod's disk image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootDisk {
    /// `raw` or `qcow2`. If empty, the format is inferred from the file name.
    pub format: String,
    /// The user data for cloud-init.
    pub user_data: String,
    /// The kernel's arguments, if the artifact is a kernel. The disk is then optional.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kernel_args: Option<String>,
}

/// The invocation settings of a WebAssembly module.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Wasm {
    /// The export to call, or empty for the default.
    pub function: String,
    /// The container's first TCP port, on which a `wasi:http` component is served.
    pub port: Option<u32>,
}

/// A host binary that is the only executable in a container and interprets the modules that
/// commands name. Such a container has no `/proc`, `/sys` or `/dev`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interpreter {
    /// The path of the static `boss-wasm` binary.
    pub program: PathBuf,
    /// The interpreter's options for the main process.
    pub args: Vec<String>,
    /// The module that the main process runs.
    pub module: Module,
    /// The program name by which a command refers to the same module.
    pub name: String,
}

/// The module that an [`Interpreter`] runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Module {
    /// The host file with the module's compiled code.
    Compiled(PathBuf),
    /// The module does not exist. The start fails with this message.
    Missing(String),
    /// The module cannot be compiled or linked. The start fails with this message.
    Invalid(String),
}

/// The network mode of a container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Network {
    /// Loopback only.
    #[default]
    None,
    /// The host's network.
    Host,
    /// The pod's own network with external connectivity, in the namespace at [`RootFs::network`].
    Nat,
}

/// A host port that is forwarded to a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    /// The port on the host.
    pub host: u16,
    /// The port in the container.
    pub container: u16,
    /// True for UDP, false for TCP.
    pub is_udp: bool,
    /// The host address to listen on, or `None` for all addresses.
    pub address: Option<IpAddr>,
}

impl Port {
    /// Returns whether the two ports cannot both be published.
    #[must_use]
    pub fn conflicts_with(&self, other: &Self) -> bool {
        let is_all = self.address.is_none() || other.address.is_none();
        self.host == other.host
            && self.is_udp == other.is_udp
            && (is_all || self.address == other.address)
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.host, if self.is_udp { "UDP" } else { "TCP" })
    }
}

/// The security context of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Security {
    /// The user ID, which overrides the image's user.
    pub user: Option<u32>,
    /// The user as `name` or `name:group`, or empty if the pod names none.
    pub user_name: String,
    /// The group ID, which overrides the user's primary group.
    pub group: Option<u32>,
    /// Supplementary groups, in addition to those from the image.
    pub groups: Vec<u32>,
    /// Whether to refuse to run as root.
    pub never_root: bool,
    /// Whether the root file system is read-only.
    pub read_only_root: bool,
    /// Whether the container has the privileges of root on the host.
    pub privileged: bool,
    /// Capabilities to add to the default set, without `CAP_`, or `ALL`.
    pub add_capabilities: Vec<String>,
    /// Capabilities to drop, without `CAP_`, or `ALL`.
    pub drop_capabilities: Vec<String>,
    /// Whether to prevent privilege escalation, for example through setuid binaries.
    pub no_new_privileges: bool,
    /// The seccomp profile.
    pub seccomp: Seccomp,
    /// A profile of the node that applies in addition to `seccomp`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub localhost_profile: Option<LocalhostProfile>,
}

/// A seccomp profile that is installed on the node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalhostProfile {
    /// The path in the node's directory of profiles.
    pub name: String,
    /// The filter. It is empty, which the kernel rejects, until the provider has compiled it.
    pub filter: SeccompFilter,
}

/// The seccomp profile of a container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seccomp {
    /// Blocks system calls that change the host.
    #[default]
    Default,
    /// Allows all system calls.
    Unconfined,
}

/// The layers, mounts and devices of a container's root file system.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RootFs {
    /// The image digest, for the image store.
    pub image: String,
    /// Directories of the image's layers, lowest first.
    pub layers: Vec<PathBuf>,
    /// The directory with [`UPPER`] and [`WORK`].
    pub files: PathBuf,
    /// The image's user: `name` or `uid`, optionally followed by `:group`.
    pub user: String,
    /// The first of the [`ID_RANGE_SIZE`] host IDs of the container's private user namespace, if it
    /// has one.
    pub users: Option<u32>,
    /// The host paths to mount, in mount order.
    pub mounts: Vec<Mount>,
    /// The absolute paths that the image declares with `VOLUME`.
    pub volumes: Vec<PathBuf>,
    /// The file of the network namespace to enter, if one was created for the pod.
    pub network: Option<PathBuf>,
    /// The CDI names of the container's devices.
    pub device_names: Vec<String>,
    /// The nodes of those devices. They are the only mounts through which a device can be opened.
    pub devices: Vec<Mount>,
    /// Symbolic links that are created after the mounts, replacing image files of the same name.
    pub links: Vec<Link>,
    /// The interpreter, if any. Set it with [`crate::files::Plan::set_interpreter`].
    pub interpreter: Option<Interpreter>,
    /// Whether programs run with [`boss_base::apparmor::PROFILE`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_apparmor_profile: bool,
}

/// A symbolic link in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The path of the link.
    pub path: PathBuf,
    /// The target of the link.
    pub target: PathBuf,
}

/// A host file or directory that is mounted in a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The path on the host.
    pub source: PathBuf,
    /// The subPath within the source, or empty for all of it. Symlinks cannot lead out of the
    /// source. If it does not exist, it is created as a directory.
    #[serde(default, rename = "part")]
    pub sub_path: PathBuf,
    /// The path in the container.
    pub target: PathBuf,
    /// Whether the mount is read-only.
    pub read_only: bool,
    /// Whether an empty source gets the owner, mode and files of the image's directory at the
    /// target.
    #[serde(default)]
    pub populate: bool,
    /// Whether the container's mounts below the target propagate to the host.
    #[serde(default)]
    pub is_bidirectional: bool,
    /// Whether setuid programs and file capabilities take effect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allows_setuid: bool,
}

impl Mount {
    /// Whether this is a writable directory in an emptyDir volume of the sandbox's pod. Unlike
    /// claims and host paths, those are stored under the pod's uid.
    #[must_use]
    pub fn is_empty_dir_of(&self, id: &SandboxId) -> bool {
        self.source.parent().is_some_and(|dir| dir.ends_with(&id.uid))
            && !self.read_only
            && self.source.join(&self.sub_path).is_dir()
    }
}

/// Adds the failed operation to an I/O error, because users see only the message.
trait Context<T> {
    fn context(self, operation: impl Display) -> io::Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, operation: impl Display) -> io::Result<T> {
        self.map_err(|error| {
            let error = error.into();
            io::Error::new(error.kind(), format!("cannot {operation}: {error}"))
        })
    }
}
