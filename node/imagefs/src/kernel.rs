//! Probes the kernel's features, and creates loop devices and mounts.

use std::{
    collections::HashSet,
    ffi::CString,
    fs::{self, File},
    io,
    num::NonZeroU64,
    ops::Range,
    os::fd::AsRawFd,
    path::Path,
};

use boss_chunks::Entry;
use rustix::{
    fs::{
        Advice, CWD, FileType, Mode, OFlags, ResolveFlags, XattrFlags, fadvise, fstat, major,
        makedev, minor, mknodat, openat2, setxattr,
    },
    mount::{
        FsOpenFlags, FsPickFlags, MountFlags, UnmountFlags, fsconfig_reconfigure, fsopen, fspick,
    },
};

use crate::{
    Tree,
    erofs::{self, BLOCK},
    set_field,
};

/// The first release with ID-mapped mounts and file handles for EROFS.
const KERNEL_MIN: [u32; 2] = [5, 19];
/// The first release whose EROFS reads blocks that are smaller than a page.
const KERNEL_MIN_FOR_LARGE_PAGES: [u32; 2] = [6, 4];
pub(crate) const FUSE_DEVICE: &str = "/dev/fuse";
const LOOP_CONTROL: &str = "/dev/loop-control";
const LOOP_CONFIGURE: libc::Ioctl = 0x4C0A;
const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4C82;
/// Read-only, detached after the last use, and direct I/O, with which one miss delays no other read.
const LOOP_FLAGS: u32 = 1 | 4 | 16;
/// Another process can take a free loop device first.
const LOOP_ATTEMPTS_MAX: usize = 1_000;

/// Returns the reason why this process cannot mount devices, with the next step. It may mount one
/// in `scratch`, a new directory that it removes again.
pub fn check_support(scratch: &Path) -> Result<(), String> {
    let users = fs::read_to_string("/proc/self/uid_map");
    let has_all_users = users.map_or(true, |map| map.contains(&u32::MAX.to_string()));
    if !rustix::process::geteuid().is_root() || !has_all_users {
        return Err("the agent is not root: run it as root".to_owned());
    }
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    for (path, module) in [(FUSE_DEVICE, "fuse"), (LOOP_CONTROL, "loop")] {
        File::open(path)
            .map_err(|error| format!("cannot open {path}: {error}: run modprobe {module}"))?;
    }
    // This loads the module, if it is installed.
    fsopen("erofs", FsOpenFlags::FSOPEN_CLOEXEC).map_err(|error| {
        format!(
            "cannot use EROFS: {error}: install the kernel module erofs, which Ubuntu has in the \
             package linux-modules-extra-{release}, run modprobe erofs, and restart the agent"
        )
    })?;
    #[expect(unsafe_code, reason = "rustix is built without its wrapper")]
    // SAFETY: the call takes no pointer.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
    let minimum = if page_bytes > BLOCK { KERNEL_MIN_FOR_LARGE_PAGES } else { KERNEL_MIN };
    if release.split(['.', '-', '+']).map_while(|part| part.parse::<u32>().ok()).ge(minimum) {
        return Ok(());
    }
    // A distribution may have backported the features without changing the version.
    let [major, minor] = minimum;
    probe_erofs(scratch).map_err(|error| {
        format!("Linux {release} is too old ({error}): install Linux {major}.{minor} or later")
    })
}

/// Mounts an empty image below `scratch`, and checks that it has file handles.
#[expect(unsafe_code, reason = "rustix has no wrapper for name_to_handle_at")]
pub(crate) fn probe_erofs(scratch: &Path) -> io::Result<()> {
    let (path, target) = (scratch.join("image"), scratch.join("mount"));
    let probe = || {
        let mut root = Entry::default();
        root.mode = libc::S_IFDIR;
        let entries = [root];
        let layout = erofs::layout(&Tree::new(&entries, "")?, &[0; 32], erofs::Options::default())?;
        fs::create_dir_all(scratch)?;
        fs::write(&path, &layout.metadata)?;
        File::options().write(true).open(&path)?.set_len(layout.size)?;
        mount_erofs(&File::open(&path)?, 0..0, &target)?;
        let root = File::open(&target)?;
        // A `struct file_handle` with room for 128 bytes.
        let (mut handle, mut mount_id) = ([0_u32; 34], 0_i32);
        handle[0] = 128;
        // SAFETY: the buffers are as large as the kernel is told, and outlive the call.
        let result = unsafe {
            let (fd, handle) = (root.as_raw_fd(), handle.as_mut_ptr());
            let (call, flags) = (libc::SYS_name_to_handle_at, libc::AT_EMPTY_PATH);
            libc::syscall(call, fd, c"".as_ptr(), handle, &raw mut mount_id, flags)
        };
        if result < 0 { Err(io::Error::other("its EROFS has no file handles")) } else { Ok(()) }
    };
    let result = probe();
    unmount(&target);
    let _ = fs::remove_dir_all(scratch);
    result
}

/// Whether overlayfs follows redirects into data-only layers without `metacopy=on`, as it does since
/// Linux 6.16, for the lowest layer only. That option would leave files without their data in
/// writable layers.
pub(crate) fn follows_redirects(dir: &Path) -> bool {
    let probe = || {
        for name in ["lower", "data", "upper", "work"] {
            fs::create_dir_all(dir.join(name))?;
        }
        let file = dir.join("lower/file");
        fs::write(&file, "0")?;
        fs::write(dir.join("data/object"), "1")?;
        setxattr(&file, "trusted.overlay.metacopy", b"", XattrFlags::empty())?;
        setxattr(&file, "trusted.overlay.redirect", b"/object", XattrFlags::empty())?;
        let options = format!(
            "lowerdir={0}/lower::{0}/data,upperdir={0}/upper,workdir={0}/work,\
             index=off,metacopy=off,redirect_dir=nofollow",
            dir.display()
        );
        mount("overlay", &dir.join("merged"), "overlay", MountFlags::empty(), &options)?;
        fs::read(dir.join("merged/file"))
    };
    let content = probe();
    unmount(&dir.join("merged"));
    content.is_ok_and(|content| content == b"1")
}

/// Drops the unused dentries of the overlays with a layer in `mounts`. They would keep the space of
/// evicted files until their containers end.
pub(crate) fn release_closed_files(mounts: &str) {
    let (mut namespaces, mut released) = (HashSet::new(), HashSet::new());
    for process in fs::read_dir("/proc").into_iter().flatten().flatten().map(|entry| entry.path()) {
        if !fs::read_link(process.join("ns/mnt"))
            .is_ok_and(|namespace| namespaces.insert(namespace))
        {
            continue;
        }
        let table = fs::read(process.join("mountinfo")).unwrap_or_default();
        let is_ours = |line: &&str| {
            line.split_once(" - overlay ").is_some_and(|(_, options)| options.contains(mounts))
        };
        for line in String::from_utf8_lossy(&table).lines().filter(is_ours) {
            if let [_, _, device, _, path, ..] = line.split(' ').collect::<Vec<_>>()[..]
                && !released.contains(device)
                && reconfigure(&process.join("root"), path, device).is_ok()
            {
                released.insert(device.to_owned());
            }
        }
    }
}

/// Reconfigures a file system without any change, which shrinks its dentry cache.
fn reconfigure(root: &Path, path: &str, device: &str) -> io::Result<()> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS;
    let mount =
        openat2(File::open(root)?, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), resolve)?;
    let found = fstat(&mount)?.st_dev;
    if format!("{}:{}", major(found), minor(found)) != device {
        return Err(io::ErrorKind::NotFound.into());
    }
    // A read-only overlay reports an error, but only after the cache was shrunk.
    let _ = fsconfig_reconfigure(fspick(&mount, ".", FsPickFlags::FSPICK_CLOEXEC)?);
    Ok(())
}

/// Mounts an EROFS image through a loop device, and starts to read the bytes `ahead`.
#[expect(unsafe_code, reason = "rustix has no wrappers for the ioctls of loop devices")]
pub(crate) fn mount_erofs(image: &File, ahead: Range<u64>, target: &Path) -> io::Result<()> {
    let control = File::open(LOOP_CONTROL)?;
    let mut config = [0; 304];
    set_field(&mut config, 0, image.as_raw_fd().to_ne_bytes());
    set_field(&mut config, 4, (BLOCK as u32).to_ne_bytes());
    set_field(&mut config, 60, LOOP_FLAGS.to_ne_bytes());
    let checked =
        |result: i32| if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) };
    for _ in 0..LOOP_ATTEMPTS_MAX {
        // SAFETY: the request takes no argument.
        let number = checked(unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_GET_FREE) })?;
        let path = format!("/dev/loop{number}");
        let attached = open_loop_device(&path).and_then(|device| {
            // SAFETY: `config` has the size of `struct loop_config`, which the kernel only reads.
            checked(unsafe { libc::ioctl(device.as_raw_fd(), LOOP_CONFIGURE, config.as_ptr()) })?;
            Ok(device)
        });
        let device = match attached {
            Err(error) if matches!(error.raw_os_error(), Some(libc::EBUSY | libc::ENXIO)) => {
                continue;
            }
            attached => attached
                .map_err(|error| io::Error::other(format!("cannot set up {path}: {error}")))?,
        };
        mount(&path, target, "erofs", MountFlags::RDONLY, "")?;
        // The kernel limits the length of each such request.
        for offset in ahead.clone().step_by(1 << 20) {
            let len = NonZeroU64::new((ahead.end - offset).min(1 << 20));
            let _ = fadvise(&device, offset, len, Advice::WillNeed);
        }
        return Ok(());
    }
    Err(io::Error::other("no loop device is free"))
}

/// Opens a loop device. The `/dev` of a container is a copy, which lacks the devices added since.
fn open_loop_device(path: &str) -> io::Result<File> {
    if !fs::exists(path)? {
        let numbers = fs::read_to_string(path.replace("/dev/", "/sys/block/") + "/dev")?;
        let (major, minor) = numbers.trim().split_once(':').unwrap_or_default();
        let parse = |number: &str| number.parse().map_err(io::Error::other);
        let (mode, device) = (Mode::RUSR | Mode::WUSR, makedev(parse(major)?, parse(minor)?));
        // Another thread may be first.
        let _ = mknodat(CWD, path, FileType::BlockDevice, mode, device);
    }
    File::open(path)
}

/// Creates the mount point, and mounts a file system on it.
pub(crate) fn mount(
    source: &str,
    target: &Path,
    kind: &str,
    flags: MountFlags,
    options: &str,
) -> io::Result<()> {
    fs::create_dir_all(target)?;
    rustix::mount::mount(source, target, kind, flags, CString::new(options)?.as_c_str())
        .map_err(|error| io::Error::other(format!("cannot mount {kind}: {error}")))
}

/// Detaches a mount, if there is one. Removing the mount point detaches it in other namespaces too.
pub(crate) fn unmount(target: &Path) {
    let _ = rustix::mount::unmount(target, UnmountFlags::DETACH);
    let _ = fs::remove_dir(target);
}
