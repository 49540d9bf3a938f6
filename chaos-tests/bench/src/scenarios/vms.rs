//! Benchmarks microVMs from creation to the first command, with cold boots and warm starts, against
//! the same kernel in plain QEMU. Also measures forks.

use std::{
    fmt, fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    inspect,
    manifests::NAMESPACE,
    proc,
    process::Process,
    vms,
};
use boss_client::{
    Client, Sandbox,
    sandbox::{self, Command},
};
use bossctl_bootstrap::dev::shell_image;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    net::unix::pipe,
    time::Instant,
};

use super::{Environment, Latencies};

const READY_TIMEOUT: Duration = Duration::from_secs(120);
const MARKER: &str = "the command has run";
/// A script that builds `root.erofs` with busybox, and an initramfs that mounts it and runs `true`
/// there. `$0` is the kernel's directory.
const PLAIN_QEMU_SETUP: &str = r#"mkdir -p image/bin initramfs/modules initramfs/dev initramfs/root
cp /bin/busybox image/bin; cp /bin/busybox initramfs
mkfs.erofs --quiet root.erofs image
for name in virtio virtio_ring virtio_mmio virtio_blk libcrc32c erofs; do find "$0" -name "$name.ko*" -exec cp {} initramfs/modules \;; done
echo '#!/busybox sh
/busybox mkdir -p /lib/modules; /busybox mv /modules /lib/modules/$(/busybox uname -r); /busybox depmod
/busybox modprobe -a virtio_mmio virtio_blk erofs; /busybox mount -t devtmpfs dev /dev; /busybox mount -t erofs /dev/vda /root
/busybox chroot /root /bin/busybox true && echo the command has run; /busybox sleep 100' >initramfs/init
chmod +x initramfs/init
(cd initramfs; find . | busybox cpio -o -H newc 2>/dev/null) >initrd; truncate -s %4096 initrd"#;
const ROWS: [&str; 7] = [
    "plain QEMU: start to `true`",
    "booted: create to `true`",
    "warm start: create to `true`",
    "booted: CPU time",
    "warm start: CPU time",
    "fork: CPU time until Running",
    "fork: CPU time with `true`",
];

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The report of the microVM benchmark.
pub struct VmsReport {
    environment: Environment,
    has_kvm: bool,
    /// The samples for each of [`ROWS`].
    times: [Vec<Duration>; 7],
    /// The time from the fork request until all copies run, and the source's CPU time for the
    /// snapshot.
    fork: (Duration, Duration),
    /// The mean proportional set size of a copy, once it is running and after `true`.
    copy_bytes: [u64; 2],
}

/// Measures `runs` starts of each kind alternately, and one fork into `copies`.
pub async fn measure_vms(spec: Spec, runs: usize, copies: usize) -> Result<VmsReport, String> {
    measure(spec, runs, copies).await.map_err(|error| error.to_string())
}

async fn measure(spec: Spec, runs: usize, copies: usize) -> Result<VmsReport, BoxError> {
    let environment = Environment::capture(spec);
    let work = tempfile::tempdir()?;
    let cache = work.path().join("cache");
    let mut clusters = Vec::new();
    let mut has_kvm = false;
    for is_warm in [false, true] {
        let cluster = Cluster::prepare(spec);
        cluster.configure_nodes(&format!(
            "[providers.microvm]\ncache_dir = {cache:?}\nwarm_starts = {is_warm}"
        ));
        shell_image::preload(cluster.layout())?;
        let cluster = cluster.bring_up().await;
        let provider =
            vms::wait_for_provider(&cluster, "microvm", |provider| provider.healthy).await;
        has_kvm = provider.isolation_levels.iter().any(|level| level == "hardwareVirtualized");
        let client = cluster.client_at(cluster.leader().await).await;
        // Warm up: the first start builds the image's root file system, and the 16th prepares the
        // guest that warm starts use.
        for number in 0..if is_warm { 16 } else { 1 } {
            start(&client, &format!("first-{number}")).await?.remove(Some(0)).await?;
        }
        clusters.push((cluster, client));
    }
    vms::run_script(work.path(), PLAIN_QEMU_SETUP, &[Path::new(vms::KERNEL)]).await;
    let mut entries = fs::read_dir(&cache)?.flatten().map(|entry| entry.path().join("kernel"));
    let kernel: PathBuf = entries.find(|path| path.exists()).ok_or("the cache has no kernel")?;

    let mut times: [Vec<Duration>; 7] = Default::default();
    for run in 0..runs {
        times[0].push(boot_plain_qemu(work.path(), &kernel, has_kvm).await?);
        for (index, (_, client)) in clusters.iter().enumerate() {
            let started_at = Instant::now();
            let sandbox = start(client, &format!("vm-{run}")).await?;
            times[1 + index].push(started_at.elapsed());
            times[3 + index].push(resource_usage(&sandbox).await?.0);
            sandbox.remove(Some(0)).await?;
        }
    }

    let source = start(&clusters[1].1, "source").await?;
    let started_at = Instant::now();
    let before = resource_usage(&source).await?.0;
    let forks = source.fork(copies).await?;
    for copy in &forks {
        copy.wait_ready(READY_TIMEOUT).await?;
    }
    // A slow start is reported as running before the guest responds.
    for copy in &forks {
        let _ = copy.dial(1).await;
    }
    let fork = (started_at.elapsed(), resource_usage(&source).await?.0.saturating_sub(before));
    let mut copy_bytes = [0; 2];
    for (index, mean) in copy_bytes.iter_mut().enumerate() {
        for copy in &forks {
            if index == 1 {
                run_true(copy).await?;
            }
            let (time, bytes) = resource_usage(copy).await?;
            times[5 + index].push(time);
            *mean += bytes / copies as u64;
        }
    }
    for sandbox in forks.iter().chain([&source]) {
        sandbox.remove(Some(0)).await?;
    }
    Ok(VmsReport { environment, has_kvm, times, fork, copy_bytes })
}

async fn start(client: &Client, name: &str) -> Result<Sandbox, BoxError> {
    let mut pod =
        sandbox::pod(NAMESPACE, name, shell_image::NAME, ["sleep", "3000"].map(str::to_owned));
    let spec = pod.spec.get_or_insert_default();
    "microvm".clone_into(&mut spec.sandbox_class);
    "Never".clone_into(&mut spec.containers[0].image_pull_policy);
    // Plain QEMU has no network either.
    spec.network = Some(boss_proto::v1::Network { mode: "none".to_owned(), ..Default::default() });
    let sandbox = Sandbox::create(client, pod).await?;
    sandbox.wait_ready(READY_TIMEOUT).await?;
    run_true(&sandbox).await?;
    Ok(sandbox)
}

async fn run_true(sandbox: &Sandbox) -> Result<(), BoxError> {
    let output = sandbox.run(Command::new(["true"]), 1_024).await?;
    if output.status.success() { Ok(()) } else { Err(format!("{output:?}").into()) }
}

/// The CPU time of the shim and all its children so far, and their proportional set size.
async fn resource_usage(sandbox: &Sandbox) -> Result<(Duration, u64), BoxError> {
    let shim = inspect::process_of(&sandbox.pod().await?).ok_or("the pod is not running")?;
    let children = proc::descendants(&[shim.pid]).into_iter().map(|stat| stat.id.pid);
    let all: Vec<i32> = children.chain([shim.pid]).collect();
    let time = all.iter().copied().map(proc::cpu_time).sum();
    Ok((time, all.into_iter().map(proc::proportional_bytes).sum()))
}

/// Boots the kernel in plain QEMU, with the same boot optimizations that Boss uses.
async fn boot_plain_qemu(dir: &Path, kernel: &Path, has_kvm: bool) -> Result<Duration, BoxError> {
    let cpu = fs::read_to_string("/proc/cpuinfo")?;
    let mhz = cpu
        .lines()
        .find_map(|line| line.strip_prefix("cpu MHz")?.rsplit(' ').next()?.parse::<f64>().ok());
    let mut arguments =
        "console=ttyS0 quiet panic=-1 reboot=t cryptomgr.notests no_timer_check pci=off".to_owned();
    if !has_kvm {
        arguments += &format!(
            " tsc_early_khz={:.0} tsc=reliable mitigations=off lsm=landlock,lockdown,yama,bpf audit=0 psi=0 nowatchdog",
            mhz.unwrap_or_default() * 1_000.0
        );
    }
    // Boss masks the PIC. With the PIC enabled, a PIT tick occasionally crashes the kernel.
    let options = "-nodefaults -no-user-config -display none -no-reboot -m 512 -serial stdio -initrd initrd \
                   -machine microvm,pit=on,pic=off,rtc=on,acpi=on,ioapic2=off \
                   -drive file=root.erofs,format=raw,id=root,if=none,readonly=on -device virtio-blk-device,drive=root";
    let mut command = std::process::Command::new("qemu-system-x86_64");
    command
        .args(options.split_ascii_whitespace())
        .args(["-accel", if has_kvm { "kvm" } else { "tcg" }])
        .args(["-cpu", if has_kvm { "max,la57=off" } else { "max,la57=off,erms=off,fsrm=off" }]);
    command.args(["-append", &arguments, "-kernel"]).arg(kernel).current_dir(dir);
    let (console, output) = std::io::pipe()?;
    let started_at = Instant::now();
    let _qemu = Process::spawn(command.stdin(Stdio::null()).stdout(output))?;
    drop(command);
    let mut lines = BufReader::new(pipe::Receiver::from_owned_fd(console.into())?).lines();
    let mut printed = Vec::new();
    while let Some(line) = tokio::time::timeout(READY_TIMEOUT, lines.next_line()).await?? {
        if line.contains(MARKER) {
            return Ok(started_at.elapsed());
        }
        printed.push(line);
    }
    Err(format!("plain QEMU exited before running its command:\n{}", printed.join("\n")).into())
}

impl fmt::Display for VmsReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let accelerator = if self.has_kvm { "KVM" } else { "software emulation" };
        write!(f, "microVMs of 512 MiB, with {accelerator}\n{}", self.environment)?;
        let latencies_by_row = self.times.clone().map(Latencies::new);
        for (row, row_latencies) in ROWS.iter().zip(&latencies_by_row) {
            write!(f, "\n{row:<34}{row_latencies}")?;
        }
        let [plain_qemu, booted, warm, boot_cpu, _, fork_cpu, _] =
            latencies_by_row.map(|latencies| latencies.percentile(50).as_secs_f64());
        write!(
            f,
            "\nbooted takes {:.2} x plain QEMU; a warm start is {:.1} x faster than plain QEMU",
            booted / plain_qemu,
            plain_qemu / warm
        )?;
        write!(f, " and {:.1} x faster than booted", booted / warm)?;
        let [running, used] = self.copy_bytes.map(|bytes| bytes >> 20);
        let (elapsed, source) = self.fork;
        write!(
            f,
            "\nfork of {} copies: {elapsed:.2?} until all run, {source:.2?} of CPU for the snapshot",
            self.times[5].len()
        )?;
        write!(
            f,
            "\neach copy: 1/{:.1} of a boot's CPU time, {running} MiB, {used} MiB after `true`",
            boot_cpu / fork_cpu
        )
    }
}
