//! Benchmarks `bossctl build` against `docker build` with BuildKit in alternating runs, and measures
//! the memory that a large build context needs.

use std::{
    env,
    fmt::Write as _,
    fs::{self, File},
    io::{self, Read},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use boss_chaos_tests::{
    cluster::{Cluster, Spec, WAIT_TIMEOUT},
    manifests::NAMESPACE,
    proc,
    process::{Exit, Process},
    wait,
};
use boss_proto::v1;
use bossctl_bootstrap::dev::shell_image;
use futures_util::future::try_join_all;
use nix::sys::signal::Signal;
use tempfile::TempDir;
use tokio::time::Instant;

use super::{
    Environment, Latencies,
    whole_command::{bossctl, time_to_exit, wait_for_cleanup},
};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.ci");
const ROWS: [&str; 3] = ["ten steps, nothing cached", "ten steps, all cached", "50 builds at once"];
const CONCURRENT_BUILDS: usize = 50;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
const SMALL_FILES: u64 = 10_000;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Measures each comparison `runs` times, and then one build of a context of `context_mib`.
pub async fn measure_builds(spec: Spec, runs: usize, context_mib: u64) -> Result<String, String> {
    measure(spec, runs, context_mib).await.map_err(|error| error.to_string())
}

async fn measure(spec: Spec, runs: usize, context_mib: u64) -> Result<String, BoxError> {
    let mut report = format!("Image builds, without a network\n{}", Environment::capture(spec));
    let cluster = Cluster::prepare(spec);
    shell_image::preload(cluster.layout())?;
    let cluster = cluster.bring_up().await;
    let buildkit = BuildKit::start().await?;
    let mut times: [[Vec<Duration>; 2]; 3] = Default::default();
    let warm_up = [write_context(&cluster, "warm-up", 0, 0)?];
    compare(&cluster, &buildkit, &warm_up).await?;
    for run in 0..runs {
        let single = [write_context(&cluster, &format!("single-{run}"), 0, 7)?];
        let many = (0..CONCURRENT_BUILDS)
            .map(|index| write_context(&cluster, &format!("many-{run}"), index, 4));
        let many = many.collect::<io::Result<Vec<_>>>()?;
        for (row, contexts) in times.iter_mut().zip([&single[..], &single[..], &many[..]]) {
            let (boss, docker) = compare(&cluster, &buildkit, contexts).await?;
            row[0].push(boss);
            row[1].push(docker);
        }
    }
    for (name, row) in ROWS.iter().zip(times) {
        let [boss, docker] = row.map(Latencies::new);
        let ratio = docker.percentile(50).div_duration_f64(boss.percentile(50));
        write!(
            report,
            "\n{name}: BuildKit p50 / Boss p50: {ratio:.1}\n  Boss      {boss}\n  BuildKit  {docker}"
        )?;
    }
    let executions = count_executions(&cluster, "echo many-0 0 ").await?;
    writeln!(report, "\nexecutions of a step that {CONCURRENT_BUILDS} builds share: {executions}")?;
    Ok(report + &measure_large_context(&cluster, context_mib).await?)
}

/// Writes a Dockerfile with a `WORKDIR` and `shared_runs` commands that all builds of `group` share,
/// and then a `COPY` and a `RUN` of its own.
fn write_context(
    cluster: &Cluster,
    group: &str,
    index: usize,
    shared_runs: usize,
) -> io::Result<PathBuf> {
    let dir = cluster.dir().join(format!("contexts/{group}-{index}"));
    fs::create_dir_all(&dir)?;
    let mut lines = vec![format!("FROM {}\nWORKDIR /{group}", shell_image::NAME)];
    lines.extend((0..shared_runs).map(|step| format!("RUN echo {group} {step} > {step}")));
    lines.push("COPY task .\nRUN cat task > result\n".to_owned());
    fs::write(dir.join("Dockerfile"), lines.join("\n"))?;
    fs::write(dir.join("task"), index.to_string())?;
    Ok(dir)
}

/// Builds all contexts at once with Boss, and then with BuildKit.
async fn compare(
    cluster: &Cluster,
    buildkit: &BuildKit,
    contexts: &[PathBuf],
) -> Result<(Duration, Duration), BoxError> {
    let boss = build_all(contexts, || bossctl(cluster, &[])).await?;
    wait_for_cleanup(cluster).await?;
    Ok((boss, build_all(contexts, || Ok(buildkit.docker())).await?))
}

async fn build_all(
    contexts: &[PathBuf],
    cli: impl Fn() -> Result<Command, String>,
) -> Result<Duration, BoxError> {
    let mut builds = Vec::new();
    for context in contexts {
        builds.push(time_to_exit(build_command(cli()?, context)));
    }
    let start = Instant::now();
    try_join_all(builds).await?;
    Ok(start.elapsed())
}

fn build_command(mut cli: Command, context: &Path) -> Command {
    cli.args(["build", "--network", "none", "--tag"]).args(context.file_name()).arg(context);
    cli
}

/// Counts the pods that have run the steps with this text.
async fn count_executions(cluster: &Cluster, text: &str) -> Result<usize, BoxError> {
    let (builds, _) = cluster.admin().list::<v1::Build>(NAMESPACE).await?;
    let steps = builds.iter().flat_map(|build| &build.status).flat_map(|status| &status.steps);
    let steps = steps.filter(|step| step.text.contains(text) && !step.pod_uid.is_empty());
    Ok(steps.map(|step| &step.pod_uid).collect::<std::collections::BTreeSet<_>>().len())
}

/// Copies a context that is half one file and half small files, and samples resident memory.
async fn measure_large_context(cluster: &Cluster, mib: u64) -> Result<String, BoxError> {
    let dir = write_context(cluster, "large", 0, 0)?;
    fs::write(dir.join("Dockerfile"), "FROM scratch\nCOPY . /")?;
    let random = File::open("/dev/urandom")?;
    for index in 0..=SMALL_FILES {
        let bytes = (mib << 19) / if index == 0 { 1 } else { SMALL_FILES };
        io::copy(&mut (&random).take(bytes), &mut File::create(dir.join(index.to_string()))?)?;
    }
    let resident =
        |process: &Process| proc::usage(process.id().pid).map_or(0, |usage| usage.resident_bytes);
    let sample = |cli: Option<&Process>| {
        let servers = cluster.server_ids().filter_map(|id| cluster.server(id));
        [cli.map_or(0, resident), servers.map(resident).sum(), cluster.node(0).map_or(0, resident)]
    };
    let before = sample(None);
    let mut growth = [0; 3];
    let start = Instant::now();
    let cli = Process::spawn(
        build_command(bossctl(cluster, &[])?, &dir).arg("--quiet").stdout(Stdio::null()),
    )?;
    while cli.is_running() {
        let now = sample(Some(&cli));
        growth = std::array::from_fn(|index| {
            now[index].saturating_sub(before[index]).max(growth[index])
        });
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
    wait::holds(cli.exit() == Some(Exit::Code(0)), "the build of the large context failed")?;
    let [cli, servers, agent] = growth.map(|bytes| bytes >> 20);
    Ok(format!(
        "context of {mib} MiB: {:.1?}; peak memory: bossctl {cli} MiB, servers +{servers} MiB, agent +{agent} MiB",
        start.elapsed()
    ))
}

/// A private Docker daemon with BuildKit.
struct BuildKit {
    daemon: Process,
    programs: PathBuf,
    dir: TempDir,
}

impl BuildKit {
    async fn start() -> Result<Self, BoxError> {
        let dir = tempfile::tempdir()?;
        let printed = dir.path().join("programs");
        let mut install = Command::new(format!("{SCRIPTS}/install"));
        install.arg("buildkit");
        let exit = Process::spawn(install.stdout(File::create(&printed)?))?.wait_blocking();
        wait::holds(exit == Exit::Code(0), "cannot install BuildKit")?;
        let programs = fs::read_to_string(printed)?.trim().to_owned();
        let config = serde_json::json!({ "cliPluginsExtraDirs": [programs] });
        fs::write(dir.path().join("config.json"), config.to_string())?;
        let mut daemon = Command::new(format!("{SCRIPTS}/container-daemon"));
        daemon
            .arg("docker")
            .arg(dir.path())
            .env("PATH", format!("{programs}:{}", env::var("PATH")?));
        let (socket, archive) = (dir.path().join("socket"), dir.path().join("image.tar"));
        let buildkit =
            Self { daemon: Process::spawn(&mut daemon)?, programs: programs.into(), dir };
        let listening =
            wait::until("Docker listens", WAIT_TIMEOUT, async || UnixStream::connect(&socket));
        listening.await.map_err(|error| error.to_string())?;
        fs::write(&archive, shell_image::build()?)?;
        let mut load = buildkit.docker();
        load.args(["load", "--input"]).arg(archive);
        time_to_exit(load).await?;
        Ok(buildkit)
    }

    fn docker(&self) -> Command {
        let dir = self.dir.path();
        let mut command = Command::new(self.programs.join("docker"));
        command.env("DOCKER_HOST", format!("unix://{}/socket", dir.display()));
        command.env("DOCKER_CONFIG", dir).env("DOCKER_BUILDKIT", "1");
        command
    }
}

impl Drop for BuildKit {
    fn drop(&mut self) {
        self.daemon.signal(Signal::SIGTERM);
        let _ = self.daemon.wait_blocking();
    }
}
