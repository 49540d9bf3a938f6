//! Requests from a shim to configure and control the VM itself. Snapshots contain the agent
//! that reads these messages, so they are append-only.

/// The name of the virtio-serial port that carries the multiplexer.
pub const AGENT_PORT: &str = "boss.agent";
/// The name of the port that carries FUSE. Each request gets one response: a little-endian `u32`
/// length and the FUSE reply. The length is 0 for a request that has no reply.
pub const VOLUMES_PORT: &str = "boss.volumes";
/// The largest FUSE message: a write of 1 MiB and its headers.
pub const FUSE_BYTES_MAX: usize = (1 << 20) + 4096;
/// The directory of the initramfs with the kernel modules, as `NUMBER-NAME.ko`. Each has a higher number than its dependencies.
pub const MODULES: &str = "modules";
/// The index file in the directory of `NAME.ko` modules that the node serves. Each line has a name
/// or alias and the modules to load for it, in order. A key that ends with `*` is a prefix.
pub const MODULE_INDEX: &str = "modules.index";
/// The file next to the index that lists the device nodes whose use loads a module, in the format
/// of depmod(8).
pub const MODULE_DEVICES: &str = "modules.devname";
/// A marker that the agent sends as the node ID of `FUSE_INIT`, to announce that it retries
/// blocking lock requests after `EAGAIN`.
pub const RETRIES_LOCKS: u64 = u64::MAX;
/// The serial number of the disk with the image, in EROFS.
pub const IMAGE_DISK: &str = "image";
/// The serial number of the writable disk, in ext4.
pub const WRITABLE_DISK: &str = "writable";
/// If a volume has this mount point, the agent exports the writable layer to it when the main process
/// has exited.
pub const EXPORT_VOLUME: &str = "/dev/.boss-export";
/// The file in that volume with the complete layer archive.
pub const EXPORT_ARCHIVE: &str = "layer.tar";
/// The file in that volume with the reason why there is no archive.
pub const EXPORT_ERROR: &str = "error";

/// A request to the VM.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Request {
    /// The action. `None` only checks that the VM still responds.
    #[prost(oneof = "Action", tags = "1, 2, 3, 4, 5, 6, 7, 8")]
    pub action: Option<Action>,
}

/// An operation on the VM.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Action {
    /// Configures the VM for a pod, or for another pod after a fork, and then thaws it.
    #[prost(message, boxed, tag = "1")]
    Configure(Box<Configuration>),
    /// Freezes all processes except the agent, syncs, and pauses the volumes, so that the VM can be
    /// saved.
    #[prost(message, tag = "2")]
    Freeze(()),
    /// Resumes after a freeze.
    #[prost(message, tag = "3")]
    Thaw(SeedAndClock),
    /// Writes the page cache to the disk.
    #[prost(message, tag = "4")]
    Sync(()),
    /// Kills all processes and syncs. The machine can be turned off afterwards.
    #[prost(message, tag = "5")]
    Finish(()),
    /// Reads the image's most common files into the page cache.
    #[prost(message, tag = "6")]
    Preload(()),
    /// Loads the optional drivers in advance, so that [`Action::Configure`] need not load them for
    /// each pod that uses them.
    #[prost(message, tag = "7")]
    LoadDrivers(()),
    /// Moves the wall clock by this many milliseconds. Only for an agent that reports
    /// [`Response::unix_millis`].
    #[prost(sint64, tag = "8")]
    AdjustClock(i64),
}

/// The state that a restored VM must refresh: its random seed and its clock.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SeedAndClock {
    /// A seed for the kernel's random number generator.
    #[prost(bytes = "vec", tag = "1")]
    pub seed: Vec<u8>,
    /// The wall clock.
    #[prost(uint64, tag = "2")]
    pub unix_millis: u64,
}

/// All pod-specific settings of a VM.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Configuration {
    /// The seed and clock, which are applied first.
    #[prost(message, optional, tag = "1")]
    pub seed_and_clock: Option<SeedAndClock>,
    /// The host name.
    #[prost(string, tag = "2")]
    pub hostname: String,
    /// Files that replace the image's in `/etc`.
    #[prost(message, repeated, tag = "3")]
    pub etc_files: Vec<Setting>,
    /// The network, or `None` for a VM with loopback only.
    #[prost(message, optional, tag = "4")]
    pub network: Option<Network>,
    /// The mount points of the volumes. The file server identifies each by its index.
    #[prost(string, repeated, tag = "5")]
    pub volumes: Vec<String>,
    /// Kernel parameters, with dots in their names.
    #[prost(message, repeated, tag = "6")]
    pub sysctls: Vec<Setting>,
    /// Files of the processes' cgroup, such as `memory.max`.
    #[prost(message, repeated, tag = "7")]
    pub limits: Vec<Setting>,
    /// Whether the root file system is read-only.
    #[prost(bool, tag = "8")]
    pub read_only_root: bool,
    /// Directories that stay writable in a read-only root.
    #[prost(string, repeated, tag = "9")]
    pub writable_paths: Vec<String>,
    /// The bounding set of capabilities.
    #[prost(uint64, tag = "10")]
    pub capabilities: u64,
    /// The path of the termination message file, or empty for none.
    #[prost(string, tag = "11")]
    pub termination_message: String,
    /// The entries of `volumes` that are mounted as a tmpfs in the guest.
    #[prost(string, repeated, tag = "12")]
    pub tmpfs_volumes: Vec<String>,
    /// The kernel release whose modules the file server exports, at the index after the last
    /// volume. Empty if it exports none.
    #[prost(string, tag = "13")]
    pub modules_release: String,
    /// Whether to add the user `user` if the image lacks it. The agent of 0.3.0 ignores this.
    #[prost(bool, tag = "14")]
    pub has_default_user: bool,
    /// Whether to create `/.dockerenv`.
    #[prost(bool, tag = "15")]
    pub has_dockerenv: bool,
    /// The PEM certificate of the credential proxy's CA, or empty for none.
    #[prost(string, tag = "20")]
    pub trusted_ca: String,
    /// The variables of the credential proxy, which sudo must keep.
    #[prost(string, repeated, tag = "21")]
    pub sudo_variables: Vec<String>,
    /// The CA files that the image names in variables which the credential proxy replaces.
    #[prost(string, repeated, tag = "22")]
    pub image_bundles: Vec<String>,
    /// The entries of `volumes` that are a subPath of another one, each with `INDEX/SUBPATH`.
    #[prost(message, repeated, tag = "23")]
    pub sub_paths: Vec<Setting>,
}

/// A name and its value.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Setting {
    /// The name of a file or parameter.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The complete content or value.
    #[prost(string, tag = "2")]
    pub value: String,
}

/// The configuration of `eth0`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Network {
    /// The MAC address.
    #[prost(bytes = "vec", tag = "1")]
    pub mac: Vec<u8>,
    /// The MTU.
    #[prost(uint32, tag = "2")]
    pub mtu: u32,
    /// The MAC address of every gateway.
    #[prost(bytes = "vec", tag = "3")]
    pub gateway_mac: Vec<u8>,
    /// The addresses, at most one for each IP version.
    #[prost(message, repeated, tag = "4")]
    pub addresses: Vec<Address>,
}

/// An address without a subnet, and its default gateway. Each has 4 or 16 bytes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Address {
    /// The VM's address.
    #[prost(bytes = "vec", tag = "1")]
    pub local: Vec<u8>,
    /// The next hop.
    #[prost(bytes = "vec", tag = "2")]
    pub gateway: Vec<u8>,
}

/// The response to a machine request.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Response {
    /// The termination message. Set in response to [`Action::Finish`].
    #[prost(bytes = "vec", tag = "1")]
    pub termination_message: Vec<u8>,
    /// The guest's wall clock, in response to a request without an action. The agent of 0.3.0
    /// leaves it 0.
    #[prost(uint64, tag = "2")]
    pub unix_millis: u64,
}
