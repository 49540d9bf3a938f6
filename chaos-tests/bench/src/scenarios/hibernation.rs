//! Benchmarks hibernating, waking and moving a Python process, against the same steps with CRIU by
//! hand, and the memory that hibernated pods use in the agent.

use std::{fmt, fs, path::Path, time::Duration};

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    criu,
    manifests::NAMESPACE,
    moves::{configure_criu, wait_for_hibernation},
    proc,
    snapshots::{shell, sleeper},
    vms::run_script,
};
use boss_client::{Sandbox, sandbox};
use boss_proto::v1;
use bossctl_bootstrap::dev::shell_image;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use super::{Environment, Latencies};

/// Fills its heap, writes its files, and then records the longest time for which it did not run.
const PROGRAM: &str = "import os, time
heap = os.urandom(256 << 20)
for number in range(100): open(f'file-{number}', 'wb').write(os.urandom(1 << 20))
open('pause', 'w').write('0')
last = time.time()
while True:
    time.sleep(0.01)
    now = time.time()
    if now - last > 0.2: open('next', 'w').write(str(now - last)); os.rename('next', 'pause')
    last = now";
const READ_PAUSE: &str = "until test -s pause; do sleep 0.01; done; cat pause; rm pause";
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const CONCURRENT_PODS: usize = 4;
const ROWS: [&str; 7] = [
    "hibernate",
    "`criu dump`",
    "`criu dump`, then `sync`",
    "wake, `true`",
    "`criu restore`",
    "move: pause",
    "`criu dump`, `cp`, `criu restore`",
];

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The report of the hibernation benchmark.
pub struct HibernationReport {
    environment: Environment,
    /// The samples for each of [`ROWS`].
    times: [Vec<Duration>; 7],
    pods: u64,
    agent_bytes_per_pod: u64,
}

/// Measures `runs` of each kind alternately, and then hibernates `pods` small containers.
pub async fn measure_hibernation(
    spec: Spec,
    runs: usize,
    pods: u64,
) -> Result<HibernationReport, String> {
    measure(Spec { nodes: 2, ..spec }, runs, pods).await.map_err(|error| error.to_string())
}

async fn measure(spec: Spec, runs: usize, pods: u64) -> Result<HibernationReport, BoxError> {
    let environment = Environment::capture(spec);
    let criu = criu::program().ok_or("CRIU is not installed: run `make deps` as root")?;
    let cluster = Cluster::prepare(spec);
    shell_image::preload(cluster.layout())?;
    configure_criu(&cluster, &criu);
    let cluster = cluster.bring_up().await;
    wait_for_hibernation(&cluster, spec.nodes).await;
    let image = binaries::find_tool("tools/python.tar").display().to_string();
    Bossctl::of(&cluster).succeed(&["--timeout", "5m", "image", "import", &image]).await;
    let mut pod = sandbox::pod(NAMESPACE, "python", "localhost/python", ["python3", "-c", PROGRAM]);
    let pod_spec = pod.spec.get_or_insert_default();
    "Never".clone_into(&mut pod_spec.containers[0].image_pull_policy);
    pod_spec.network = Some(v1::Network { mode: "none".to_owned(), ..Default::default() });
    let python = Sandbox::create(&cluster.client_at(cluster.leader().await).await, pod).await?;
    python.wait_ready(READY_TIMEOUT).await?;
    shell(&python, READ_PAUSE).await?;

    let mut times: [Vec<Duration>; 7] = Default::default();
    for _ in 0..runs {
        let [dump, sync, copy, restore] = by_hand(&cluster.dir().join("by-hand"), &criu).await?;
        let start = Instant::now();
        python.hibernate(None).await?;
        let hibernate = start.elapsed();
        shell(&python, "true").await?;
        let wake = start.elapsed().saturating_sub(hibernate);
        shell(&python, READ_PAUSE).await?;
        python.move_to(None).await?;
        let pause = Duration::try_from_secs_f64(shell(&python, READ_PAUSE).await?.parse()?)?;
        let run = [hibernate, dump, dump + sync, wake, restore, pause, dump + copy + restore];
        times.iter_mut().zip(run).for_each(|(times, time)| times.push(time));
    }
    python.remove(Some(0)).await?;
    let agent_bytes_per_pod = agent_bytes_per_pod(&cluster, pods).await?;
    Ok(HibernationReport { environment, times, pods, agent_bytes_per_pod })
}

/// Runs the program on the host, and returns the times to dump, sync, copy and restore it.
async fn by_hand(dir: &Path, criu: &Path) -> Result<[Duration; 4], BoxError> {
    fs::create_dir_all(dir.join("images"))?;
    fs::write(dir.join("program.py"), PROGRAM)?;
    // In a PID namespace of its own, the process can be restored with its PID.
    let start = format!(
        "unshare --pid --fork setsid python3 program.py < /dev/null > /dev/null 2>&1 &
         ({READ_PAUSE}) > /dev/null; tr -d ' ' < /proc/$!/task/$!/children > pid; sync"
    );
    let steps = [
        "$0 dump --images-dir images --tree $(cat pid)",
        "sync --file-system images",
        "cp -r images copy",
        "$0 restore --images-dir copy --restore-detached --pidfile $PWD/restored",
    ];
    run_script(dir, &start, &[criu]).await;
    let mut times = [Duration::ZERO; 4];
    for (step, time) in steps.iter().zip(&mut times) {
        let start = Instant::now();
        run_script(dir, step, &[criu]).await;
        *time = start.elapsed();
    }
    run_script(dir, "kill -KILL $(cat restored); rm -r $PWD; sync", &[criu]).await;
    Ok(times)
}

/// Returns the growth of the agent's memory for each pod of the second half. The first half fills
/// its caches.
async fn agent_bytes_per_pod(cluster: &Cluster, pods: u64) -> Result<u64, BoxError> {
    let client = cluster.client(1);
    let agent = cluster.node(0).ok_or("the agent has exited")?.id().pid;
    let hibernate = async |number| {
        let pod = sleeper(&format!("pod-{number}"), shell_image::NAME, cluster.node_name(0));
        let sandbox = Sandbox::create(&client, pod).await?;
        sandbox.wait_ready(READY_TIMEOUT).await?;
        sandbox.hibernate(None).await.map(drop)
    };
    let mut bytes = Vec::new();
    for half in [0..pods / 2, pods / 2..pods] {
        stream::iter(half)
            .map(hibernate)
            .buffer_unordered(CONCURRENT_PODS)
            .try_collect::<()>()
            .await?;
        bytes.push(proc::proportional_bytes(agent));
    }
    Ok(bytes[1].saturating_sub(bytes[0]) / pods.div_ceil(2).max(1))
}

impl fmt::Display for HibernationReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "a Python process with a 256 MiB heap and 100 MiB of files\n{}",
            self.environment
        )?;
        for (row, times) in ROWS.iter().zip(&self.times) {
            write!(f, "\n{row:<36}{}", Latencies::new(times.clone()))?;
        }
        let (pods, bytes) = (self.pods, self.agent_bytes_per_pod);
        write!(f, "\nwith {pods} hibernated pods, the agent grows by {bytes} bytes for each")
    }
}
