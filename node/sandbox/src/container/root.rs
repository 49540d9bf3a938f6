//! Builds the container's root file system and moves this process into it. The process must have
//! its own mount namespace. Host paths are first cloned as detached mounts, so that the host's
//! files are unreachable before any path from the image is used.

use std::{ffi::CString, fs::File, io, os::fd::OwnedFd, path::Path};

use rustix::{
    fd::AsRawFd,
    fs::{AtFlags, CWD, FileType, Mode, OFlags, StatxFlags, fstat, open, statx},
    mount::{
        MountAttrFlags, MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change,
        unmount,
    },
    process::{chdir, fchdir, pivot_root},
    thread::{UnshareFlags, unshare_unsafe},
};

use super::{
    ContainerConfig, Context, Mount, PrivateUsers, RootFs, UPPER, WORK,
    cgroup_mounts::CgroupMounts,
    default_user,
    devices::Devices,
    masks,
    mounts::{self, NOSUID_NODEV_NOEXEC, Submounts},
    root_dir::{Kind, RootDir, is_normalized},
    sysctls::{self, Owner},
    user_namespace, volumes,
};

/// Builds the root file system and makes it this process's root.
pub(super) fn enter(config: ContainerConfig<'_>, is_real_root: bool) -> io::Result<RootDir> {
    let ContainerConfig { container, root, cgroups: limits, users, .. } = config;
    let is_privileged = container.security.privileged;
    let clone_volume = |spec| clone_mount(spec, is_privileged && users.is_none(), users);
    // A clone that is made now stays a peer of the host's mount. Later ones only receive mounts.
    let shared: Vec<_> = root
        .mounts
        .iter()
        .map(|spec| {
            spec.is_bidirectional
                .then(|| check_shared(&spec.source).and_then(|()| clone_volume(spec)))
        })
        .collect();
    stop_mount_propagation()?;
    let proc = mounts::create("proc", &[], NOSUID_NODEV_NOEXEC)?;
    // If this container joined the pod's namespaces, the pod's first container has already set the
    // sysctls.
    let set_sysctls =
        |owner| if config.has_joined { Ok(()) } else { sysctls::set(&proc, container, owner) };
    set_sysctls(Owner::Node)?;
    let volumes = root
        .mounts
        .iter()
        .zip(shared)
        .map(|(spec, shared)| shared.unwrap_or_else(|| clone_volume(spec)));
    let nodes = root.devices.iter().map(|node| self::clone_mount(node, true, None));
    let detached: Vec<(OwnedFd, &Mount)> = volumes.chain(nodes).collect::<Result<_, _>>()?;
    let populated =
        volumes::mounts_to_populate(root, |spec| Ok(self::clone_mount(spec, false, users)?.0))?;
    let cgroup_mounts = CgroupMounts::prepare(limits, is_privileged)?;
    mount_root(config, is_real_root).context("mount the image's layers")?;
    chdir(&root.files)?;
    // A private user namespace does not own the pod's network, so it could not mount that sysfs.
    let has_pod_network = users.is_some() && container.network == super::Network::Nat;
    let pod_sysfs = has_pod_network.then(|| create_sysfs(false)).transpose()?;
    if let Some(users) = users {
        let files = mounts::clone_tree(CWD, ".", Submounts::Exclude)?;
        users.become_root(container.network, config.has_joined)?;
        // Rebind the root, because the earlier mount belongs to the host's root user, and only that
        // user could unmount it.
        mounts::attach(&files, open(".", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?)?;
        fchdir(&files)?;
    }
    if container.network == super::Network::None && !config.has_joined {
        super::network::set_default_sysctls(&proc);
    }
    set_sysctls(Owner::Container)?;
    let is_real_root = is_real_root && users.is_none();
    // Through /proc, a module could write to its interpreter's memory.
    let system = match root.interpreter {
        None => {
            let sysfs = pod_sysfs.map_or_else(|| create_sysfs(is_privileged), Ok)?;
            Some((sysfs, Devices::prepare(is_privileged, is_real_root)?))
        }
        Some(_) => None,
    };
    pivot_to_working_dir().context("switch to the container's root")?;

    let root_dir = RootDir::new(open("/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?);
    if container.has_dockerenv && !config.is_restored {
        root_dir
            .find_or_create(Path::new("/.dockerenv"), Kind::File)
            .context("create /.dockerenv")?;
    }
    if container.has_default_user {
        default_user::add(&root_dir).context("add the user `user` to the image")?;
    }
    boss_guest::trust::install(
        &root_dir,
        &container.trusted_ca,
        &container.sudo_variables,
        &container.image_bundles,
    )
    .context("install the credential proxy's CA")?;
    volumes::prepare(&root_dir, root, &populated, container.security.read_only_root)?;
    if config.is_restored && container.security.read_only_root {
        // CRIU pivots the root through /tmp, and cannot create another directory instead.
        root_dir.find_or_create(Path::new("/tmp"), Kind::Directory)?;
    }
    if let Some((sys, devices)) = system {
        for (mount, path) in [(&proc, "/proc"), (&sys, "/sys")] {
            let mount_point = root_dir.find_or_create(Path::new(path), Kind::Directory)?;
            mounts::attach(mount, mount_point).context(format_args!("mount {path}"))?;
        }
        cgroup_mounts.attach(&root_dir)?;
        devices.attach(&root_dir)?;
        if !is_privileged {
            masks::apply(&proc, &sys)?;
        }
    }
    for (mount, spec) in detached {
        attach_mount(&root_dir, &mount, spec)
            .context(format_args!("mount {}", spec.target.display()))?;
    }
    for link in &root.links {
        root_dir
            .link(&link.path, &link.target)
            .context(format_args!("create the link {}", link.path.display()))?;
    }
    Ok(root_dir)
}

/// Moves this process into an empty, read-only root. The mount point can be any directory.
pub(super) fn enter_empty(mount_point: &Path) -> io::Result<()> {
    stop_mount_propagation()?;
    let empty = create_empty()?;
    mounts::attach(&empty, open(mount_point, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?)?;
    fchdir(&empty)?;
    pivot_to_working_dir()
}

fn create_empty() -> io::Result<OwnedFd> {
    mounts::create(
        "tmpfs",
        &[("mode", "555")],
        NOSUID_NODEV_NOEXEC | MountAttrFlags::MOUNT_ATTR_RDONLY,
    )
}

/// Stops later mounts from propagating to the host.
pub(super) fn stop_mount_propagation() -> io::Result<()> {
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)
        .context("stop mount propagation to the host")
}

/// Fails unless the path is on a shared mount, since no other propagates mounts.
fn check_shared(path: &Path) -> io::Result<()> {
    let id = statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID)?.stx_mnt_id;
    let prefix = format!("{id} ");
    let mounts = std::fs::read("/proc/self/mountinfo")?;
    if String::from_utf8_lossy(&mounts)
        .lines()
        .any(|line| line.starts_with(&prefix) && line.contains(" shared:"))
    {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "mountPropagation is Bidirectional, but {} is not on a shared mount: use mount --make-shared on the node",
        path.display()
    )))
}

/// Makes the root file system read-only.
pub(super) fn make_read_only() -> io::Result<()> {
    let root = open("/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let read_only = MountAttrFlags::MOUNT_ATTR_RDONLY;
    mounts::change_attributes(root, Submounts::Exclude, read_only, MountAttrFlags::empty())
}

fn create_sysfs(is_privileged: bool) -> io::Result<OwnedFd> {
    let attributes = if is_privileged {
        NOSUID_NODEV_NOEXEC
    } else {
        NOSUID_NODEV_NOEXEC | MountAttrFlags::MOUNT_ATTR_RDONLY
    };
    match mounts::create("sysfs", &[], attributes) {
        // Only the owner of the network namespace may mount a new sysfs.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let host = mounts::clone_tree(CWD, "/sys", Submounts::Include)?;
            mounts::change_attributes(
                &host,
                Submounts::Include,
                attributes,
                MountAttrFlags::empty(),
            )?;
            Ok(host)
        }
        created => created,
    }
}

pub(super) fn clone_mount<'m>(
    spec: &'m Mount,
    allow_devices: bool,
    users: Option<&PrivateUsers>,
) -> io::Result<(OwnedFd, &'m Mount)> {
    let Mount { source, sub_path, .. } = spec;
    let mut attributes = MountAttrFlags::empty();
    if !allow_devices {
        attributes |= MountAttrFlags::MOUNT_ATTR_NODEV;
        attributes.set(MountAttrFlags::MOUNT_ATTR_NOSUID, !spec.allows_setuid);
    }
    if spec.read_only {
        attributes |= MountAttrFlags::MOUNT_ATTR_RDONLY;
    }
    let cloned = open_source(source, sub_path).and_then(|path| {
        let mount = mounts::clone_tree(path, "", Submounts::Include)?;
        mounts::change_attributes(&mount, Submounts::Include, attributes, MountAttrFlags::empty())?;
        if let Some(users) = users {
            // Some file systems do not support ID-mapped mounts. There, the container gets only the
            // permissions of "other".
            let _ = mounts::map_users(&mount, Submounts::Include, users.namespace());
        }
        Ok((mount, spec))
    });
    cloned.context(format_args!("mount {} into the container", source.join(sub_path).display()))
}

/// Opens the subPath of a source. It is resolved and opened in one step, because another container
/// of the pod may change the source concurrently.
fn open_source(source: &Path, sub_path: &Path) -> io::Result<OwnedFd> {
    let source = open(source, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    if sub_path.as_os_str().is_empty() {
        Ok(source)
    } else {
        RootDir::for_volume(source)?.find_or_create(sub_path, Kind::Directory)
    }
}

fn attach_mount(root_dir: &RootDir, mount: &OwnedFd, spec: &Mount) -> io::Result<()> {
    if !is_normalized(&spec.target) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "the path must be absolute, without ..",
        ));
    }
    let is_dir = FileType::from_raw_mode(fstat(mount)?.st_mode) == FileType::Directory;
    let kind = if is_dir { Kind::Directory } else { Kind::File };
    let mount_point = root_dir.find_or_create(&spec.target, kind)?;
    let problem = match (
        kind,
        FileType::from_raw_mode(fstat(&mount_point)?.st_mode) == FileType::Directory,
    ) {
        (Kind::File, true) => {
            "the mount path is a directory, but the volume is a file: add the file's name to mountPath"
        }
        (Kind::Directory, false) => {
            "the mount path is a file, but the volume is a directory: select one of its files with subPath"
        }
        _ => return mounts::attach(mount, mount_point),
    };
    Err(io::Error::new(io::ErrorKind::InvalidInput, problem))
}

fn mount_root(config: ContainerConfig<'_>, is_real_root: bool) -> io::Result<()> {
    let ContainerConfig { container, root, users, .. } = config;
    if let Some(users) = users {
        root.layers.iter().try_for_each(|layer| map_layer(layer, users))?;
        let owner = Some(users.to_host_id(0));
        std::os::unix::fs::chown(root.files.join(UPPER), owner, owner)?;
    }
    let is_privileged = container.security.privileged;
    let flags = if is_privileged { MountFlags::empty() } else { MountFlags::NODEV };
    let mount = || mount_overlay(root, UpperLayer::Writable, flags, is_real_root);
    if config.is_restored {
        super::root_device::mount_with_earlier_number(root, mount)
    } else {
        mount()
    }
}

/// The use of the container's writable layer in an overlay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UpperLayer {
    /// Used as the overlay's writable upper layer.
    Writable,
    /// Used as the topmost read-only layer.
    ReadOnly,
}

/// Mounts the overlay. Layers are named by descriptor number, relative to `/proc/self/fd`. That way
/// hundreds of them fit into the kernel's one page of options, and none can be swapped for a
/// symlink.
pub(super) fn mount_overlay(
    root: &RootFs,
    upper_layer: UpperLayer,
    flags: MountFlags,
    is_real_root: bool,
) -> io::Result<()> {
    let directory = |path: &Path| {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        open(path, flags, Mode::empty()).context(format_args!("open {}", path.display()))
    };
    let layers: Vec<OwnedFd> =
        root.layers.iter().rev().map(|layer| directory(layer)).collect::<Result<_, _>>()?;
    let upper = directory(&root.files.join(UPPER))?;
    let work = directory(&root.files.join(WORK))?;
    let read_only_upper = (upper_layer == UpperLayer::ReadOnly).then_some(&upper);
    let names =
        read_only_upper.into_iter().chain(&layers).map(|layer| layer.as_raw_fd().to_string());
    let mut options = format!("lowerdir={}", names.collect::<Vec<_>>().join(":"));
    options.push_str(&super::lazy_layers::overlay_options(&root.layers));
    if upper_layer == UpperLayer::Writable {
        let upper = upper.as_raw_fd();
        let work = work.as_raw_fd();
        options.push_str(&format!(",upperdir={upper},workdir={work},volatile"));
    }
    options.push_str(boss_guest::overlay::feature_options(&root.files.join(UPPER)));
    if !is_real_root {
        options.push_str(",userxattr");
    }
    chdir("/proc/self/fd")?;
    Ok(mount("overlay", &root.files, "overlay", flags, CString::new(options)?.as_c_str())?)
}

/// Mounts the files of a stopped container and moves this process, which must be single-threaded,
/// into them. File ownership is mapped to `users`. Returns the mount paths of the volumes that no
/// longer exist.
pub(super) fn enter_stopped<'r>(
    root: &'r RootFs,
    users: Option<&PrivateUsers>,
    is_writable: bool,
) -> io::Result<Vec<&'r Path>> {
    user_namespace::gain_capabilities()?;
    unshare_mounts()?;
    stop_mount_propagation()?;
    // Cover a missing volume with an empty mount. Writes would otherwise reach the layer below,
    // where the next start would hide them.
    let mut detached = Vec::new();
    let mut missing = Vec::new();
    for spec in &root.mounts {
        detached.push(clone_mount(spec, false, users).or_else(|_| {
            missing.push(&*spec.target);
            create_empty().map(|empty| (empty, spec))
        })?);
    }
    if let Some(users) = users {
        root.layers.iter().try_for_each(|layer| map_layer(layer, users))?;
    }
    let upper_layer = if is_writable { UpperLayer::Writable } else { UpperLayer::ReadOnly };
    if is_writable {
        // Remove the kernel's marker of an earlier volatile mount. The data is intact: either the
        // host has not crashed, or the data was synced before it did.
        let _ = std::fs::remove_dir_all(root.files.join(WORK).join("work/incompat"));
    }
    mount_overlay(root, upper_layer, MountFlags::NODEV, user_namespace::is_initial()?)
        .context("mount the image's layers")?;
    chdir(&root.files)?;
    pivot_to_working_dir().context("switch to the container's root")?;
    let root_dir = RootDir::new(open("/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?);
    for (mount, spec) in detached {
        let _ = attach_mount(&root_dir, &mount, spec);
    }
    Ok(missing)
}

#[expect(unsafe_code, reason = "unshare is unsafe because it can unshare the descriptor table")]
pub(super) fn unshare_mounts() -> io::Result<()> {
    // SAFETY: the descriptor table is not unshared, and the process is single-threaded.
    Ok(unsafe { unshare_unsafe(UnshareFlags::NEWNS) }?)
}

/// Covers the layer with an ID-mapped mount of itself, so that its files belong to the container's
/// users. Only this process and its children see that mount.
fn map_layer(layer: &Path, users: &PrivateUsers) -> io::Result<()> {
    let path = layer.to_str().ok_or(io::ErrorKind::InvalidInput)?;
    let mapped = mounts::clone_tree(CWD, path, Submounts::Exclude)?;
    mounts::map_users(&mapped, Submounts::Exclude, users.namespace())
        .context("map the image to the container's users, which needs Linux 5.19 and ext4, xfs or btrfs below the node's state directory")?;
    mounts::attach(&mapped, open(layer, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?)
}

/// Makes the working directory the root, and unmounts the host's root.
pub(super) fn pivot_to_working_dir() -> io::Result<()> {
    let host = File::open("/")?;
    pivot_root(".", ".")?;
    fchdir(&host)?;
    unmount(".", UnmountFlags::DETACH)?;
    Ok(chdir("/")?)
}
