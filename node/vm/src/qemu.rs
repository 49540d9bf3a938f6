//! One QEMU process: its command line, and restoring and saving its guest. The only pod-supplied
//! text on the command line is the value of `-append`, in which QEMU parses no options. Files have
//! fixed names in the jail or are passed as descriptors.

use std::{
    fs::{self, File, Permissions},
    io,
    os::{
        fd::{AsFd, AsRawFd, OwnedFd},
        unix::{
            fs::{OpenOptionsExt, PermissionsExt, fchown},
            net::UnixStream,
        },
    },
    path::{Path, PathBuf},
    process::Command,
};

use boss_guest::protocol::machine::{AGENT_PORT, IMAGE_DISK, VOLUMES_PORT, WRITABLE_DISK};
use serde_json::{Value, json};

use crate::{
    Context,
    disk::{self, Format},
    hardware::{Accelerator, Host, KernelBoot, MachineType, SavedGuest, Shape},
    jail::{self, Jail, Jailed},
    kernel::{INITRAMFS, KERNEL},
    network,
    qmp::Qmp,
};

const SECCOMP: &str = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny";
const KERNEL_ARGUMENTS: &str =
    "console=ttyS0 quiet panic=-1 reboot=t cryptomgr.notests no_timer_check";
/// An emulated CPU does not speculate, so it needs no mitigations. Security modules that have no policy here, auditing, pressure
/// statistics and the lockup detector are off because their code would be translated again at each start.
const EMULATION_ARGUMENTS: &str =
    "tsc=reliable mitigations=off lsm=landlock,lockdown,yama,bpf audit=0 psi=0 nowatchdog";
/// A fifth level of page tables would slow down every miss of the emulated TLB, and the "fast" string instructions are emulated
/// one byte at a time.
const EMULATED_CPU: &str = "max,la57=off,erms=off,fsrm=off";
/// Masks all lines of the 8259 interrupt controller, which neither a microvm's firmware nor Linux
/// programs. QEMU emulates it and the PIT under KVM too. The PIT ticks from the start, and a first
/// tick that comes after the firmware would reach the kernel as vector 0, a divide error. The
/// controller cannot be left out, because snapshots have its state.
const MASK_PIC: &str = "o /b 0x21 0xff";

/// The content of a virtual disk.
pub(crate) enum Disk {
    /// A placeholder of the maximum disk size that reads as zeros. A warm guest keeps this size
    /// after a restore, but never reads beyond the end of its file systems.
    Empty,
    /// A raw file.
    Raw(File),
    /// A qcow2 overlay, created by Boss, on top of a tenant's image.
    Overlay { top: File, base: File, format: Format },
    /// A FAT file system with these files, for cloud-init.
    Seed(Vec<(&'static str, String)>),
}

/// QEMU's ends of all devices. They outlive the process, so the next QEMU continues with the same
/// ones.
pub(crate) struct Devices {
    /// Whether the guest runs the Boss kernel and agent.
    pub(crate) has_agent: bool,
    /// The kernel of a guest without the agent. If `None`, it boots from the writable disk.
    pub(crate) kernel: Option<KernelBoot>,
    pub(crate) errors: OwnedFd,
    pub(crate) console: OwnedFd,
    pub(crate) agent: OwnedFd,
    pub(crate) volumes: OwnedFd,
    pub(crate) tap: OwnedFd,
    pub(crate) mac: [u8; 6],
    pub(crate) read_only: Disk,
    pub(crate) writable: Disk,
    /// The file of `read_only`, for a guest that maps its image.
    pub(crate) image: Option<PathBuf>,
    /// Whether a restored guest's memory is [private memory](crate::private_memory).
    pub(crate) discards_pages: bool,
}

/// The host's ends of the agent's ports.
pub(crate) struct Ports {
    pub(crate) agent: UnixStream,
    pub(crate) volumes: UnixStream,
}

impl Devices {
    /// Creates devices with empty disks and an unconnected tap. The console and QEMU's errors go to
    /// `output`.
    pub(crate) fn unconnected(output: &OwnedFd, has_agent: bool) -> io::Result<(Self, Ports)> {
        Self::new(output, has_agent, network::unconnected_tap()?)
    }

    pub(crate) fn new(
        output: &OwnedFd,
        has_agent: bool,
        tap: OwnedFd,
    ) -> io::Result<(Self, Ports)> {
        let (agent, qemu_agent) = UnixStream::pair()?;
        let (volumes, qemu_volumes) = UnixStream::pair()?;
        let devices = Self {
            has_agent,
            kernel: None,
            errors: output.try_clone()?,
            console: output.try_clone()?,
            agent: qemu_agent.into(),
            volumes: qemu_volumes.into(),
            tap,
            mac: [0x0a, 0x58, 0, 0, 0, 0],
            read_only: Disk::Empty,
            writable: Disk::Empty,
            image: None,
            discards_pages: true,
        };
        Ok((devices, Ports { agent, volumes }))
    }
}

/// The location of a guest's memory and the source of its state.
#[derive(Clone, Copy)]
pub(crate) enum Start<'a> {
    /// Boots in anonymous memory.
    Boot,
    /// Boots with its memory in these files, in order to be saved.
    BootInto(&'a SavedGuest),
    /// Receives a migration from another QEMU over the socket, in order to be saved in these files.
    ReceiveInto(&'a SavedGuest, &'a UnixStream),
    /// Resumes from these files, without modifying them.
    Restore(&'a SavedGuest),
}

/// A running QEMU process.
pub(crate) struct Qemu {
    pub(crate) process: Jailed,
    qmp: Qmp,
    /// Whether the guest is paused before its first instruction, for [`MASK_PIC`].
    masks_pic: bool,
}

impl Qemu {
    /// Starts the process. Call [`Qemu::initialize`] next.
    pub(crate) fn spawn(
        host: &Host,
        shape: Shape,
        devices: &Devices,
        start: Start<'_>,
    ) -> io::Result<Self> {
        let (qmp, qemu_qmp) = UnixStream::pair()?;
        let mut line = CommandLine { command: Command::new(&host.qemu), jail: Jail::default() };
        line.command.args(["-nodefaults", "-no-user-config", "-display", "none"]);
        line.add("-sandbox", SECCOMP);
        line.chardev("qmp", &qemu_qmp);
        line.add("-mon", "chardev=qmp,mode=control");
        line.machine(host, shape);
        line.memory(shape, start, devices.discards_pages)?;
        let masks_pic = matches!(start, Start::Boot | Start::BootInto(_))
            && shape.board == MachineType::Microvm;
        line.command.args(masks_pic.then_some("-S"));
        line.devices(shape.board, devices);
        line.memory_devices(shape, devices.image.as_deref())?;
        if devices.has_agent {
            line.kernel(host, shape.board);
        } else if let Some(boot) = &devices.kernel {
            line.tenant_kernel(host, boot);
        }
        // Add the firmware and libraries of a QEMU that is installed outside /usr.
        if let Some(prefix) =
            host.qemu.ancestors().nth(2).filter(|prefix| prefix.parent().is_some())
        {
            line.jail.files.extend(
                (!prefix.starts_with("/usr")).then(|| (prefix.into(), prefix.into(), false)),
            );
        }
        line.command.stderr(devices.errors.try_clone()?);
        let process = line.jail.start(line.command)?;
        Ok(Self { process, qmp: Qmp::new(into_async(qmp)?), masks_pic })
    }

    /// Loads the guest's state, if it has one. A restored guest runs afterwards.
    pub(crate) async fn initialize(&mut self, start: Start<'_>) -> io::Result<()> {
        self.call("qmp_capabilities").await?;
        match start {
            Start::Boot | Start::BootInto(_) if self.masks_pic => {
                self.qmp.call("human-monitor-command", json!({"command-line": MASK_PIC})).await?;
                self.call("cont").await
            }
            Start::Boot | Start::BootInto(_) => Ok(()),
            Start::ReceiveInto(_, socket) => {
                self.pass_socket(socket).await?;
                self.qmp.migrate("migrate-incoming", "fd:stream", false).await
            }
            Start::Restore(_) => {
                self.qmp.migrate("migrate-incoming", "file:/devices", true).await?;
                self.call("cont").await
            }
        }
    }

    /// Runs a QMP command without arguments.
    pub(crate) async fn call(&mut self, command: &str) -> io::Result<()> {
        self.qmp.call(command, json!({})).await.map(drop)
    }

    /// Migrates the guest, which must be stopped, to a receiving QEMU.
    pub(crate) async fn send(&mut self, socket: UnixStream) -> io::Result<()> {
        self.pass_socket(&socket).await?;
        drop(socket);
        self.qmp.migrate("migrate", "fd:stream", false).await
    }

    /// Saves the guest to the files given in `Start::BootInto` or `Start::ReceiveInto`, and kills
    /// QEMU. The guest must never run again, because it would modify the files.
    pub(crate) async fn save(mut self, saved: &SavedGuest) -> io::Result<()> {
        self.call("stop").await?;
        self.qmp.migrate("migrate", "file:/devices", true).await?;
        self.process.kill().await;
        for path in [&saved.memory, &saved.devices] {
            fchown(File::open(path)?, Some(0), Some(0))?;
        }
        Ok(())
    }

    async fn pass_socket(&mut self, socket: &UnixStream) -> io::Result<()> {
        self.qmp.call_with("getfd", json!({"fdname": "stream"}), &[socket.as_fd()]).await.map(drop)
    }
}

pub(crate) fn into_async(socket: UnixStream) -> io::Result<tokio::net::UnixStream> {
    socket.set_nonblocking(true)?;
    tokio::net::UnixStream::from_std(socket)
}

struct CommandLine<'a> {
    command: Command,
    jail: Jail<'a>,
}

impl<'a> CommandLine<'a> {
    fn add(&mut self, option: &str, value: impl ToString) {
        self.command.arg(option).arg(value.to_string());
    }

    fn descriptor(&mut self, descriptor: &'a impl AsFd) -> i32 {
        self.jail.descriptors.push(descriptor.as_fd());
        descriptor.as_fd().as_raw_fd()
    }

    fn chardev(&mut self, id: &str, socket: &'a impl AsFd) {
        let fd = self.descriptor(socket);
        self.add("-chardev", format!("socket,id={id},fd={fd}"));
    }

    fn machine(&mut self, host: &Host, shape: Shape) {
        let machine_type = match shape.board {
            // Without the second I/O APIC, a microvm has slots for 8 devices instead of 24.
            MachineType::Microvm => "microvm,pit=on,pic=on,rtc=on,acpi=on,ioapic2=off".to_owned(),
            MachineType::Q35 => {
                let version = host.q35_version.as_deref().unwrap_or("q35");
                format!("{version},graphics=off,sata=off,smbus=off,smm=off,vmport=off")
            }
        };
        self.add("-machine", format!("{machine_type},memory-backend=ram"));
        self.add("-smp", shape.cpus);
        self.jail.devices = vec!["/dev/null", "/dev/urandom"];
        match host.accelerator {
            Accelerator::Kvm => {
                self.jail.devices.push("/dev/kvm");
                self.command.args(["-accel", "kvm", "-cpu", "host,vmx=off,svm=off"]);
            }
            Accelerator::Emulation => {
                self.command.args(["-accel", "tcg,tb-size=96", "-cpu", EMULATED_CPU]);
            }
        }
    }

    fn memory(&mut self, shape: Shape, start: Start<'_>, discards_pages: bool) -> io::Result<()> {
        let size = format!("id=ram,size={}M", shape.ram_mib());
        let (saved, is_writable) = match start {
            Start::Boot => {
                self.add("-object", format!("memory-backend-ram,{size}"));
                return Ok(());
            }
            Start::BootInto(saved) | Start::ReceiveInto(saved, _) => (saved, true),
            Start::Restore(saved) => (saved, false),
        };
        for (jail_path, path) in [("/memory", &saved.memory), ("/devices", &saved.devices)] {
            grant_access(path, is_writable).context(format_args!("use {}", path.display()))?;
            self.jail.files.push((jail_path.into(), path.clone(), is_writable));
        }
        // A restored guest's memory is a file, so huge pages would only inflate QEMU's own memory,
        // with 4 MiB to clear for each copy.
        self.jail.has_small_pages = !is_writable;
        let sharing = if is_writable {
            "share=on"
        } else if shape.has_balloon && discards_pages {
            self.jail.private_memory = Some("/memory");
            "share=off"
        } else {
            "share=off,readonly=on,rom=off"
        };
        self.add("-object", format!("memory-backend-file,{size},mem-path=/memory,{sharing}"));
        if !matches!(start, Start::BootInto(_)) {
            self.command.args(["-S", "-incoming", "defer"]);
        }
        Ok(())
    }

    fn memory_devices(&mut self, shape: Shape, image: Option<&Path>) -> io::Result<()> {
        if shape.has_balloon {
            let bus = if shape.board == MachineType::Q35 { "pci" } else { "device" };
            // A discarded page reverts to the file's content, so the guest must not expect zeros.
            self.add(
                "-device",
                format!("virtio-balloon-{bus},free-page-reporting=on,page-poison=off"),
            );
        }
        let image_mib = shape.mapped_image_mib;
        if image_mib == 0 {
            return Ok(());
        }
        let backend = match image {
            Some(path) => {
                grant_access(path, false).context(format_args!("use {}", path.display()))?;
                self.jail.files.push(("/image".into(), path.to_owned(), false));
                "memory-backend-file,mem-path=/image,share=off,readonly=on,rom=off"
            }
            // A migration does not copy the device's content.
            None => "memory-backend-ram",
        };
        self.add("-m", format!("{}M,maxmem={}M", shape.ram_mib(), shape.ram_mib() + image_mib));
        self.add("-object", format!("{backend},id=pmem,size={image_mib}M"));
        self.add("-device", "virtio-pmem-pci,memdev=pmem");
        Ok(())
    }

    fn kernel(&mut self, host: &Host, machine_type: MachineType) {
        for (option, name) in [("-kernel", KERNEL), ("-initrd", INITRAMFS)] {
            self.jail.files.push((Path::new("/").join(name), host.boot.join(name), false));
            self.add(option, format!("/{name}"));
        }
        let mut arguments = KERNEL_ARGUMENTS.to_owned();
        if host.accelerator == Accelerator::Emulation {
            arguments += &format!(" tsc_early_khz={} {EMULATION_ARGUMENTS}", host.tsc_khz);
        }
        if machine_type == MachineType::Microvm {
            arguments += " pci=off";
        }
        self.add("-append", arguments);
        self.command.arg("-no-reboot");
    }

    fn tenant_kernel(&mut self, host: &Host, boot: &KernelBoot) {
        let initramfs = boot.initramfs.iter().map(|path| ("-initrd", INITRAMFS, path));
        for (option, name, path) in initramfs.chain([("-kernel", KERNEL, &boot.kernel)]) {
            self.jail.files.push((Path::new("/").join(name), path.clone(), false));
            self.add(option, format!("/{name}"));
        }
        let timers = match host.accelerator {
            Accelerator::Emulation => format!(" no_timer_check tsc_early_khz={}", host.tsc_khz),
            Accelerator::Kvm => String::new(),
        };
        self.add("-append", format!("console=ttyS0{timers} {}", boot.args));
    }

    fn devices(&mut self, machine_type: MachineType, devices: &'a Devices) {
        let (bus, no_rom) = match machine_type {
            MachineType::Microvm => ("device", ""),
            MachineType::Q35 => ("pci", ",romfile="),
        };
        self.chardev("console", &devices.console);
        self.add("-serial", "chardev:console");
        for (serial, disk, is_read_only) in
            [(WRITABLE_DISK, &devices.writable, false), (IMAGE_DISK, &devices.read_only, true)]
        {
            let mut node = self.disk(disk, is_read_only);
            node["node-name"] = serial.into();
            self.add("-blockdev", node);
            let has_kernel = devices.has_agent || devices.kernel.is_some();
            let boot_index = if is_read_only || has_kernel { "" } else { ",bootindex=0" };
            self.add(
                "-device",
                format!("virtio-blk-{bus},drive={serial},serial={serial}{boot_index}"),
            );
        }
        let tap = self.descriptor(&devices.tap);
        self.add("-netdev", format!("tap,id=net,fd={tap}"));
        let mac = devices.mac.map(|byte| format!("{byte:02x}")).join(":");
        self.add("-device", format!("virtio-net-{bus},netdev=net,mac={mac}{no_rom}"));
        if !devices.has_agent {
            return self.add("-device", format!("virtio-rng-{bus}"));
        }
        self.add("-device", format!("virtio-serial-{bus},max_ports=3"));
        for (name, socket) in [(AGENT_PORT, &devices.agent), (VOLUMES_PORT, &devices.volumes)] {
            self.chardev(name, socket);
            self.add("-device", format!("virtserialport,chardev={name},name={name}"));
        }
    }

    /// Returns the block device definition. Every format and backing file is explicit, so QEMU
    /// never probes or opens anything itself.
    fn disk(&mut self, disk: &'a Disk, is_read_only: bool) -> Value {
        let mut node = match disk {
            Disk::Empty => {
                json!({"driver": "null-co", "size": disk::BYTES_MAX, "read-zeroes": true})
            }
            Disk::Raw(file) => self.file(file),
            Disk::Overlay { top, base, format } => {
                let mut base =
                    json!({"driver": format, "file": self.file(base), "read-only": true});
                if *format == Format::Qcow2 {
                    base["backing"] = Value::Null;
                }
                json!({"driver": "qcow2", "file": self.file(top), "backing": base})
            }
            Disk::Seed(files) => {
                let seed_files = files
                    .iter()
                    .map(|(name, text)| (PathBuf::from("/seed").join(name), text.clone()));
                self.jail.memory_files.extend(seed_files);
                json!({"driver": "vvfat", "dir": "/seed", "label": "cidata", "floppy": true})
            }
        };
        node["read-only"] = is_read_only.into();
        node["discard"] = "unmap".into();
        node
    }

    fn file(&mut self, file: &'a File) -> Value {
        let fd = self.descriptor(file);
        self.add("-add-fd", format!("fd={fd},set={fd}"));
        json!({"driver": "file", "filename": format!("/dev/fdset/{fd}"), "locking": "off"})
    }
}

/// Makes a file accessible to QEMU, which opens it by name. Its parent directories keep other host
/// users out.
fn grant_access(path: &Path, is_writable: bool) -> io::Result<()> {
    if is_writable {
        let file = File::options().write(true).create_new(true).mode(0o644).open(path)?;
        return fchown(&file, Some(jail::user()), None);
    }
    match fs::metadata(path)?.permissions().mode() {
        mode if mode & 0o004 == 0 => fs::set_permissions(path, Permissions::from_mode(0o444)),
        _ => Ok(()),
    }
}
